//! Tracks which shards this broker leads or follows, and connects its replicas to the control plane.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use felix_controlplane_client::Follower;
use felix_meta::{Assignment, BrokerId, Catalogue, ResourceId, ShardChange, ShardRequest};
use felix_model::{Generation, Incarnation, ShardIndex};
use felix_replication::{Cause, Event, LogId, MemberId, Peer, Replicas, Storage};
use felix_wire::ack::Owner;
use tokio::sync::{Notify, mpsc};

use super::lock;

/// How often a held request looks at the links to other brokers, which announce no change.
pub(crate) const RECHECK: Duration = Duration::from_millis(20);

/// Names a shard in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ShardKey {
    pub(crate) resource: ResourceId,
    pub(crate) incarnation: Incarnation,
    pub(crate) shard: ShardIndex,
}

impl ShardKey {
    /// The id of the shard's `data` or `groups` log.
    pub(crate) fn log(&self, kind: &str) -> LogId {
        format!(
            "{}/{}/{}/{kind}",
            self.resource, self.incarnation.0, self.shard.0
        )
        .into()
    }

    pub(crate) fn assignment<'a>(&self, catalogue: &'a Catalogue) -> Option<&'a Assignment> {
        let placement = catalogue.cluster().placement(&self.resource)?;
        placement
            .shards
            .get(self.shard.0 as usize)
            .filter(|_| placement.incarnation == self.incarnation)
    }
}

/// How this broker serves a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It holds the only copy.
    Alone,
    /// It leads the shard's replicas.
    Leader(Generation),
}

/// Why this broker does not serve a shard now.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NotServed {
    #[error("broker {} leads this shard", .1.node_id)]
    Elsewhere(BrokerId, Owner),
    #[error("the shard is not assigned to a broker yet; see `felixctl broker ls`")]
    Unassigned,
    #[error("broker {0} leads this shard and is down; start it again")]
    LeaderDown(String),
    #[error(
        "the shard is waiting for a majority of its replicas; see `felixctl broker ls` and start those that are down"
    )]
    TakingOver,
}

impl NotServed {
    /// The reason that goes with `shard_unavailable`.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Unassigned => "not_assigned",
            Self::Elsewhere(..) => "not_assigned_here",
            Self::LeaderDown(_) => "owner_unavailable",
            Self::TakingOver => "not_ready",
        }
    }
}

/// This broker's view of its cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) replicas: Replicas,
    pub(crate) me: BrokerId,
    pub(crate) catalogue: Follower,
    /// How long requests wait for a leader.
    hold: Duration,
    /// Each replica asks at most a few times per generation, which bounds this queue.
    requests: mpsc::UnboundedSender<ShardRequest>,
    state: Mutex<State>,
    started_leading: Notify,
}

#[derive(Debug, Default)]
struct State {
    shards: HashMap<ShardKey, Replicated>,
    by_log: HashMap<LogId, ShardKey>,
    /// Shards whose replicas were closed since [`Cluster::take_changed`].
    stopped: Vec<ShardKey>,
    /// When requests first and last found a shard without a leader.
    leaderless: HashMap<ShardKey, (Instant, Instant)>,
}

/// A shard of which this broker holds a replica. Its logs are replicated separately under one assignment.
#[derive(Debug, Default)]
struct Replicated {
    generation: Generation,
    logs: HashMap<LogId, Reached>,
}

/// The generations in which a log last reported each step.
#[derive(Debug, Default)]
struct Reached {
    leading: Option<Generation>,
    seated: Option<Generation>,
}

impl Cluster {
    pub(crate) fn new(
        replicas: Replicas,
        me: BrokerId,
        catalogue: Follower,
        hold: Duration,
        requests: mpsc::UnboundedSender<ShardRequest>,
    ) -> Self {
        Self {
            replicas,
            me,
            catalogue,
            hold,
            requests,
            state: Mutex::default(),
            started_leading: Notify::new(),
        }
    }

    /// The live broker that the catalogue names as a shard's leader.
    pub(crate) fn leader(
        catalogue: &Catalogue,
        key: &ShardKey,
    ) -> Result<(BrokerId, Owner), NotServed> {
        let assignment = key.assignment(catalogue).ok_or(NotServed::Unassigned)?;
        let broker = catalogue
            .cluster()
            .broker(assignment.leader)
            .ok_or(NotServed::Unassigned)?;
        let node_id = broker.spec.node_id.to_string();
        if !broker.is_live() {
            return Err(NotServed::LeaderDown(node_id));
        }
        Ok((
            broker.id,
            Owner {
                node_id,
                addr: Some(broker.spec.client_addr.clone()),
                generation: assignment.generation.0.into(),
            },
        ))
    }

    pub(crate) fn role(&self, key: &ShardKey) -> Result<Role, NotServed> {
        let catalogue = self.catalogue.current();
        let assignment = key.assignment(&catalogue).ok_or(NotServed::Unassigned)?;
        if assignment.leader != self.me {
            let (id, owner) = Self::leader(&catalogue, key)?;
            return Err(NotServed::Elsewhere(id, owner));
        }
        let leads = |log: &Reached| log.leading == Some(assignment.generation);
        match (lock(&self.state).shards.get(key), is_replicated(assignment)) {
            (None, false) => Ok(Role::Alone),
            (Some(shard), true) if shard.logs.values().all(leads) => {
                Ok(Role::Leader(assignment.generation))
            }
            _ => Err(NotServed::TakingOver),
        }
    }

    /// Like [`Cluster::role`], but holds the request while the shard has no leader that this broker can reach.
    pub(crate) async fn wait_for_leader(&self, key: &ShardKey) -> Result<Role, NotServed> {
        let mut held = false;
        loop {
            let started = self.started_leading.notified();
            let role = self.role(key);
            let settled = match &role {
                Ok(_) => true,
                Err(NotServed::Elsewhere(leader, _)) => self.reaches(*leader),
                Err(_) => false,
            };
            if settled && held {
                lock(&self.state).leaderless.remove(key);
            }
            if settled || !self.may_hold(key) {
                return role;
            }
            held = true;
            let _ = tokio::time::timeout(RECHECK, started).await;
        }
    }

    /// The hold counts from the start of the outage, so that pipelined requests do not each wait it out in turn.
    pub(crate) fn may_hold(&self, key: &ShardKey) -> bool {
        let (now, mut state) = (Instant::now(), lock(&self.state));
        let (first, last) = state.leaderless.entry(key.clone()).or_insert((now, now));
        if now - std::mem::replace(last, now) > self.hold {
            *first = now;
        }
        now - *first < self.hold
    }

    pub(crate) fn reaches(&self, broker: BrokerId) -> bool {
        self.replicas.is_connected(MemberId(broker.0))
    }

    /// The shards whose replicas were opened, written or closed since the last call.
    pub(crate) fn take_changed(&self) -> HashSet<ShardKey> {
        let logs = self.replicas.take_changed();
        let State {
            by_log, stopped, ..
        } = &mut *lock(&self.state);
        let changed = logs.iter().filter_map(|log| by_log.get(log).cloned());
        changed.chain(stopped.drain(..)).collect()
    }

    /// Trusts exactly the brokers that are registered.
    pub(crate) fn set_peers(&self, catalogue: &Catalogue) {
        let peers = catalogue.cluster().brokers().map(|broker| {
            (
                MemberId(broker.id.0),
                Peer {
                    address: broker.spec.peer_addr.clone(),
                    fingerprint: broker.spec.fingerprint.clone(),
                },
            )
        });
        self.replicas.set_peers(peers.collect());
    }

    /// Starts or updates the replicas of a shard's logs.
    pub(super) fn replicate(
        &self,
        key: &ShardKey,
        logs: Vec<(LogId, Storage)>,
        assignment: &Assignment,
    ) {
        let members = |ids: &[BrokerId]| ids.iter().map(|id| MemberId(id.0)).collect();
        let assignment = felix_replication::Assignment {
            generation: assignment.generation,
            leader: MemberId(assignment.leader.0),
            replicas: members(&assignment.replicas),
            joining: members(&assignment.joining),
        };
        let State { shards, by_log, .. } = &mut *lock(&self.state);
        let shard = shards.entry(key.clone()).or_default();
        shard.generation = shard.generation.max(assignment.generation);
        for (log, storage) in logs {
            self.replicas
                .assign(&log, MemberId(self.me.0), storage, assignment.clone());
            by_log.insert(Arc::clone(&log), key.clone());
            shard.logs.entry(log).or_default();
        }
    }

    /// The newest generation in which this broker was a replica of the shard.
    pub(super) fn generation(&self, key: &ShardKey) -> Option<Generation> {
        lock(&self.state)
            .shards
            .get(key)
            .map(|shard| shard.generation)
    }

    /// Closes the replicas of a shard's logs and returns their ids. Their promises stay.
    pub(super) async fn stop_replicating(&self, key: &ShardKey) -> Vec<LogId> {
        let logs = lock(&self.state)
            .shards
            .get(key)
            .map(|shard| shard.logs.keys().cloned().collect());
        let logs: Vec<LogId> = logs.unwrap_or_default();
        for log in &logs {
            self.replicas.remove(log).await;
            lock(&self.state).by_log.remove(log);
        }
        let mut state = lock(&self.state);
        state.shards.remove(key);
        state.stopped.push(key.clone());
        state.leaderless.remove(key);
        logs
    }

    /// Acts on a replica's event. Returns the shard if this broker's role in it may have changed.
    pub(crate) fn on_event(&self, log: &LogId, event: Event) -> Option<ShardKey> {
        let State { shards, by_log, .. } = &mut *lock(&self.state);
        let key = by_log.get(log)?;
        let shard = shards.get_mut(key)?;
        let current = shard.generation;
        let ask = |change| {
            // The receiver is gone only during shutdown.
            let _ = self.requests.send(ShardRequest {
                resource: key.resource.clone(),
                incarnation: key.incarnation,
                shard: key.shard,
                generation: current,
                change,
            });
        };
        tracing::debug!(%log, ?event, "replica event");
        match event {
            Event::Leading { generation } => {
                shard.logs.get_mut(log)?.leading = Some(generation);
                self.started_leading.notify_waiters();
                return Some(key.clone());
            }
            Event::Deposed { .. } => {
                shard.logs.get_mut(log)?.leading = None;
                return Some(key.clone());
            }
            Event::Seated { generation } => {
                shard.logs.get_mut(log)?.seated = Some(generation);
                if shard.logs.values().all(|log| log.seated == Some(current)) {
                    ask(ShardChange::Seated);
                }
            }
            Event::NeedsGeneration { above, cause } if above >= current => {
                if cause != Cause::Used {
                    tracing::warn!(%log, ?cause, "this broker stepped down as leader");
                    ask(ShardChange::Resign);
                }
                // Ignored if another broker took over.
                ask(ShardChange::NewGeneration { above });
            }
            Event::Stalled { generation } if generation == current => ask(ShardChange::Resign),
            Event::NeedsGeneration { .. } | Event::Stalled { .. } => {}
        }
        None
    }
}

/// A shard with one copy skips replication: its offsets have no gaps and it restarts without the control plane's help.
pub(super) fn is_replicated(assignment: &Assignment) -> bool {
    assignment.replicas.len() > 1 || !assignment.joining.is_empty()
}
