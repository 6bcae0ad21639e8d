//! Tracks which shards this broker leads or follows, and connects its replicas to the control plane.

mod assign;
pub(super) mod commit_wait;
mod handover;
mod health;
pub(crate) mod leadership;
pub(super) mod lease;
pub(crate) mod reachability;
pub(crate) mod report;
mod stalled;
pub(super) mod standby;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use felix_controlplane_client::{Follower, FollowerState};
use felix_engine::routing::Outage;
use felix_meta::health::ports::Ports;
use felix_meta::{
    Assignment, BrokerId, BrokerRecord, Catalogue, ResourceId, ShardChange, ShardRequest,
};
use felix_model::{Generation, Incarnation, Remedy, ShardIndex, TimeMs};
use felix_replication::{Cause, Event, LogId, Loss, MemberId, Peer, Replicas, Sets, Storage};
use felix_wire::ack::Owner;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_util::task::TaskTracker;

use self::lease::Lease;
use self::reachability::Reachability;
use self::report::Followers;
use crate::clock::steady;

/// How often a request that waits for a leader checks the links to other brokers. The links do not signal changes.
pub(crate) const RECHECK: Duration = Duration::from_millis(20);

/// The logs that a shard can have.
pub(super) const LOG_KINDS: [&str; 2] = ["data", "groups"];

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

    /// Parses an id from [`ShardKey::log`] back into the shard and the kind of log.
    pub(super) fn of_log(log: &str) -> Option<(Self, &str)> {
        let mut parts = log.rsplitn(4, '/');
        let kind = parts.next()?;
        let key = Self {
            shard: ShardIndex(parts.next()?.parse().ok()?),
            incarnation: Incarnation(parts.next()?.parse().ok()?),
            resource: parts.next()?.to_owned().try_into().ok()?,
        };
        Some((key, kind))
    }

    pub(crate) fn assignment<'a>(&self, catalogue: &'a Catalogue) -> Option<&'a Assignment> {
        let placement = catalogue.cluster().placement(&self.resource)?;
        placement
            .shards
            .get(self.shard.0 as usize)
            .filter(|_| placement.incarnation == self.incarnation)
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kind, tenant, namespace, name] = self.resource.parts();
        let shard = self.shard.0;
        write!(out, "shard {shard} of {kind} {tenant}/{namespace}/{name}")
    }
}

/// A shard whose take-over makes no progress, and the generation of that take-over.
pub(crate) type Stalled = (ShardKey, Generation);

/// How this broker serves a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// This broker holds the shard's only copy.
    Alone,
    /// This broker leads the shard's replicas.
    Leader(Generation),
}

/// Why this broker does not serve a shard now.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NotServed {
    #[error("broker {} leads this shard", .1.node_id)]
    Elsewhere(BrokerId, Owner),
    #[error("the shard is not assigned to a broker yet; {}", Remedy::ListBrokers)]
    Unassigned,
    #[error("broker {0} leads this shard and is down or has lost its disk; {remedy}", remedy = Remedy::RunDoctor)]
    LeaderDown(String),
    #[error(
        "the shard is waiting for a majority of its replicas; {}",
        Remedy::RunDoctor
    )]
    TakingOver,
    #[error(
        "the control plane was restored from a backup and does not know this shard's replicas yet; {}",
        Remedy::ListShards
    )]
    Outdated,
    #[error(
        "this broker is cut off from its cluster, and the in-memory shard may have moved; connect to another broker"
    )]
    CutOff,
}

impl NotServed {
    /// The reason that goes with `shard_unavailable`.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Unassigned => "not_assigned",
            Self::Elsewhere(..) => "not_assigned_here",
            Self::LeaderDown(_) => "owner_unavailable",
            Self::TakingOver => "not_ready",
            Self::Outdated => "stale",
            Self::CutOff => "fenced",
        }
    }
}

/// This broker's view of its cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) replicas: Replicas,
    pub(crate) me: BrokerId,
    pub(crate) catalogue: Follower,
    /// The catalogue as it was when this broker joined.
    first_catalogue: Arc<Catalogue>,
    /// How long requests wait for a leader.
    pub(super) hold: Duration,
    pub(super) lease: Lease,
    pub(super) started: TimeMs,
    /// Tracks the requests that wait for a leader, or were forwarded and are not answered yet.
    pub(crate) forwarded: TaskTracker,
    pub(super) takeovers: AtomicU64,
    pub(super) handovers: AtomicU64,
    /// Requests for the control plane. Each replica sends at most a few per assignment, which bounds this queue.
    requests: mpsc::UnboundedSender<ShardRequest>,
    /// The queue of stalled take-overs, which this broker will resign from. Each replica adds at most a few entries per
    /// generation.
    stalled: mpsc::UnboundedSender<Stalled>,
    pub(super) state: Mutex<ReplicatedShards>,
    pub(super) followers: Mutex<Followers>,
    pub(crate) reachability: Mutex<Reachability>,
    pub(crate) ports: Mutex<Ports>,
    /// Whether the brokers run in `felix-host`, and so have all the ports of a host.
    pub(crate) is_on_hosts: AtomicBool,
    /// Whether no interface of this machine has the broker's peer address.
    pub(crate) lacks_address: AtomicBool,
    /// Whether this broker cannot learn the changes that the rest of its cluster makes.
    pub(crate) is_cut_off: AtomicBool,
    started_leading: Notify,
}

#[derive(Debug, Default)]
pub(super) struct ReplicatedShards {
    pub(super) shards: HashMap<ShardKey, Replicated>,
    pub(super) by_log: HashMap<LogId, ShardKey>,
    /// Shards whose replicas were closed since [`Cluster::take_changed`].
    stopped: Vec<ShardKey>,
    leaderless: HashMap<ShardKey, Outage>,
}

/// A shard of which this broker holds a replica. Its logs are replicated separately under one assignment.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// The generation of the replicas' latest assignment. It can decrease when the control plane is restored from a
    /// backup.
    pub(super) generation: Generation,
    leader: Option<BrokerId>,
    pub(super) logs: HashMap<LogId, TakeoverProgress>,
    /// Whether a task is waiting for the shard's next leader to catch up, in order to hand the shard over.
    pub(super) is_handing_over: bool,
}

impl Replicated {
    fn leads(&self, generation: Generation) -> bool {
        self.logs
            .values()
            .all(|log| log.leading == Some(generation))
    }
}

/// The latest generation in which a log's replica reported `Leading`, and the same for `Seated`.
/// `Leading` means that the replica serves as leader. `Seated` means that the joining replicas have
/// caught up.
#[derive(Debug, Default)]
pub(super) struct TakeoverProgress {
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
        stalled: mpsc::UnboundedSender<Stalled>,
    ) -> Self {
        Self {
            replicas,
            me,
            first_catalogue: catalogue.current(),
            catalogue,
            hold,
            lease: Lease::default(),
            started: steady(),
            forwarded: super::tracker(),
            takeovers: AtomicU64::default(),
            handovers: AtomicU64::default(),
            requests,
            stalled,
            state: Mutex::default(),
            followers: Mutex::default(),
            reachability: Mutex::default(),
            ports: Mutex::default(),
            is_on_hosts: AtomicBool::default(),
            lacks_address: AtomicBool::default(),
            is_cut_off: AtomicBool::default(),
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
        match (self.state.lock().shards.get(key), is_replicated(assignment)) {
            (None, false) if self.newer_sets(key, assignment).is_some() => Err(NotServed::Outdated),
            (None, false) => Ok(Role::Alone),
            (Some(shard), true) if shard.leads(assignment.generation) => {
                Ok(Role::Leader(assignment.generation))
            }
            _ => Err(NotServed::TakingOver),
        }
    }

    /// Whether this broker held a copy of the shard at startup, and its disk had been restored to an older state.
    pub(super) fn is_restored(&self, key: &ShardKey) -> bool {
        let assignment = key.assignment(&self.first_catalogue);
        assignment.is_some_and(|it| it.replicas.contains(&self.me)) && self.replicas.went_back()
    }

    /// If this broker's disk was restored to an older state, returns its unreplicated shards. That includes shards with
    /// no files on the disk.
    pub(super) fn restored_single_copies(&self) -> Vec<ShardKey> {
        if !self.replicas.went_back() {
            return Vec::new();
        }
        let catalogue = &self.first_catalogue;
        let shards = catalogue.cluster().shards();
        let held = shards.filter(|(resource, _, assignment)| {
            assignment.leader == self.me
                && !is_replicated(assignment)
                && catalogue.is_durable(resource)
        });
        held.filter_map(|(resource, shard, _)| {
            Some(ShardKey {
                incarnation: catalogue.cluster().placement(resource)?.incarnation,
                resource: resource.clone(),
                shard,
            })
        })
        .collect()
    }

    /// Returns the shard's replica sets as stored on this broker, if they are newer than `assignment`.
    pub(crate) fn newer_sets(&self, key: &ShardKey, assignment: &Assignment) -> Option<Sets> {
        let known = self.replicas.sets(&key.log("data"));
        known.filter(|known| known.supersedes(&sets_of(assignment)))
    }

    /// Sends a shard's current replica sets to a control plane that was restored from a backup.
    pub(super) fn recall(&self, key: &ShardKey, sets: &Sets) {
        tracing::warn!(resource = %key.resource, shard = key.shard.0, "the control plane has an outdated replica set for a shard; sending it the current one");
        let brokers = |ids: &[MemberId]| ids.iter().map(|id| BrokerId(id.0)).collect();
        let recall = ShardChange::Recall {
            leader: BrokerId(sets.leader.0),
            replicas: brokers(&sets.replicas),
            joining: brokers(&sets.joining),
        };
        self.ask(key, sets.generation, recall);
    }

    pub(super) fn ask(&self, key: &ShardKey, generation: Generation, change: ShardChange) {
        // The receiver is gone only during shutdown.
        let _ = self.requests.send(ShardRequest {
            resource: key.resource.clone(),
            incarnation: key.incarnation,
            shard: key.shard,
            generation,
            change,
        });
    }

    /// Refreshes the catalogue, and returns whether that succeeded in time.
    pub(crate) async fn refresh(&self) -> bool {
        let refreshed = tokio::time::timeout(self.hold, Box::pin(self.catalogue.refresh()));
        matches!(refreshed.await, Ok(Ok(_)))
    }

    /// Waits a limited time for the shard to have a reachable leader, and returns the last result
    /// of `role`.
    pub(super) async fn wait_for_leader(
        &self,
        key: &ShardKey,
        role: impl Fn() -> Result<Role, NotServed>,
    ) -> Result<Role, NotServed> {
        let mut held = false;
        loop {
            let started = self.started_leading.notified();
            let role = role();
            let settled = match &role {
                Ok(_) => true,
                Err(NotServed::Elsewhere(leader, _)) => self.reaches(*leader),
                Err(_) => false,
            };
            if settled && held {
                self.state.lock().leaderless.remove(key);
            }
            if settled || !self.may_hold(key) {
                return role;
            }
            held = true;
            let _ = tokio::time::timeout(RECHECK, started).await;
        }
    }

    /// Whether a request may wait longer for the shard's leader.
    pub(crate) fn may_hold(&self, key: &ShardKey) -> bool {
        let now = steady();
        let mut state = self.state.lock();
        let outage = state.leaderless.entry(key.clone());
        let outage = outage.or_insert_with(|| Outage::new(now));
        outage.may_hold(now, self.hold.as_millis() as u64)
    }

    pub(crate) fn has_one_broker(&self) -> bool {
        self.catalogue.current().cluster().has_one_broker()
    }

    pub(crate) fn reaches(&self, broker: BrokerId) -> bool {
        self.replicas.is_connected(MemberId(broker.0))
    }

    pub(super) fn reaches_control_plane(&self) -> bool {
        *self.catalogue.state().borrow() == FollowerState::Following
    }

    /// Whether the rest of the cluster goes on without this broker, as far as it can tell.
    pub(crate) fn is_left_out(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
            || !self.catalogue.current().cluster().is_live(self.me)
    }

    /// Whether this broker has peers, but can reach neither them nor the control plane.
    pub(crate) async fn is_isolated(&self) -> bool {
        let is_alone = || {
            let catalogue = self.catalogue.current();
            let mut peers = catalogue
                .cluster()
                .brokers()
                .filter(|broker| broker.id != self.me)
                .peekable();
            peers.peek().is_some() && peers.all(|broker| !self.reaches(broker.id))
        };
        is_alone() && !self.refresh().await && is_alone()
    }

    /// The shards whose replicas were opened, written or closed since the last call.
    pub(crate) fn take_changed(&self) -> HashSet<ShardKey> {
        let logs = self.replicas.take_changed();
        let ReplicatedShards {
            by_log, stopped, ..
        } = &mut *self.state.lock();
        let changed = logs.iter().filter_map(|log| by_log.get(log).cloned());
        changed.chain(stopped.drain(..)).collect()
    }

    /// Sets the trusted peers to exactly the brokers that are registered in the catalogue.
    pub(crate) fn set_peers(&self, catalogue: &Catalogue) {
        let brokers = catalogue.cluster().brokers();
        let peers = brokers.map(|broker| (MemberId(broker.id.0), peer_of(broker)));
        self.replicas.set_peers(peers.collect());
        self.announce();
    }

    /// Starts or updates the replicas of a shard's logs.
    pub(super) fn replicate(
        &self,
        key: &ShardKey,
        logs: Vec<(LogId, Storage)>,
        assignment: &Assignment,
    ) {
        let leader = assignment.leader;
        let catalogue = self.catalogue.current();
        let assignment = for_replicas(assignment);
        let ReplicatedShards { shards, by_log, .. } = &mut *self.state.lock();
        let shard = shards.entry(key.clone()).or_default();
        let previous = shard.leader.replace(leader);
        if previous == Some(self.me) && leader != self.me && shard.leads(shard.generation) {
            self.handovers.fetch_add(1, Ordering::Relaxed);
        }
        shard.generation = assignment.generation;
        let is_alive = |id: BrokerId| catalogue.cluster().is_live(id) && self.reaches(id);
        let assign = if previous.is_some_and(is_alive) {
            Replicas::hand_over
        } else {
            Replicas::assign
        };
        // Clients count on the offsets of their streams only.
        let is_dense = matches!(&key.resource, ResourceId::Stream(id) if !id.is_internal());
        for (log, mut storage) in logs {
            storage.starts_bare = is_dense && log == key.log("data");
            assign(
                &self.replicas,
                &log,
                MemberId(self.me.0),
                storage,
                assignment.clone(),
            );
            by_log.insert(Arc::clone(&log), key.clone());
            shard.logs.entry(log).or_default();
        }
    }

    /// Passes a changed replica set to the running replicas of the same generation. It starts no replicas.
    pub(super) fn seat(&self, key: &ShardKey, assignment: &Assignment) {
        if let Some(shard) = self.state.lock().shards.get(key)
            && shard.generation == assignment.generation
        {
            for log in shard.logs.keys() {
                self.replicas.seat(log, for_replicas(assignment));
            }
        }
    }

    /// The generation that was last assigned to this broker's replicas of the shard. `None` if it has no replicas.
    pub(super) fn generation(&self, key: &ShardKey) -> Option<Generation> {
        self.state
            .lock()
            .shards
            .get(key)
            .map(|shard| shard.generation)
    }

    /// Closes the replicas of a shard's logs. Each replica's promise to reject older generations stays on disk.
    pub(super) async fn stop_replicating(&self, key: &ShardKey) {
        let logs = self
            .state
            .lock()
            .shards
            .get(key)
            .map(|shard| shard.logs.keys().cloned().collect());
        let logs: Vec<LogId> = logs.unwrap_or_default();
        for log in &logs {
            self.replicas.remove(log).await;
            self.state.lock().by_log.remove(log);
        }
        let mut state = self.state.lock();
        state.shards.remove(key);
        state.stopped.push(key.clone());
        state.leaderless.remove(key);
        self.started_leading.notify_waiters();
    }

    /// Deletes the stored replication state (the promised generations) of a deleted shard.
    pub(super) async fn forget(&self, key: &ShardKey) {
        for kind in LOG_KINDS {
            self.replicas.delete(&key.log(kind)).await;
        }
    }

    /// Acts on a replica's event. Returns the shard if this broker's role in it may have changed.
    pub(crate) fn on_event(&self, log: &LogId, event: Event) -> Option<ShardKey> {
        let ReplicatedShards { shards, by_log, .. } = &mut *self.state.lock();
        let key = by_log.get(log)?;
        let shard = shards.get_mut(key)?;
        let current = shard.generation;
        let ask = |change| self.ask(key, current, change);
        tracing::debug!(%log, ?event, "replica event");
        match event {
            Event::Leading { generation } => {
                shard.logs.get_mut(log)?.leading = Some(generation);
                if shard.leads(generation) {
                    self.takeovers.fetch_add(1, Ordering::Relaxed);
                    self.started_leading.notify_waiters();
                }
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
                // The control plane ignores this request if another broker has taken over.
                ask(ShardChange::NewGeneration { above });
            }
            Event::Stalled { generation } => drop(self.stalled.send((key.clone(), generation))),
            Event::NeedsGeneration { .. } => {}
        }
        None
    }
}

/// Whether a shard uses replication. A shard with a single copy normally does not, so that
/// it can restart without the control plane. A single copy that has lost records
/// does use replication, because it needs a leader's start record to skip the lost offsets.
pub(super) fn is_replicated(assignment: &Assignment) -> bool {
    assignment.replicas.len() > 1
        || !assignment.joining.is_empty()
        || assignment.loss_generation.is_some()
}

fn for_replicas(assignment: &Assignment) -> felix_replication::Assignment {
    let sets = sets_of(assignment);
    let count = assignment.losses;
    felix_replication::Assignment {
        generation: sets.generation,
        leader: sets.leader,
        replicas: sets.replicas,
        joining: sets.joining,
        loss: assignment
            .loss_generation
            .map(|generation| Loss { generation, count }),
    }
}

pub(crate) fn peer_of(broker: &BrokerRecord) -> Peer {
    Peer {
        address: broker.spec.peer_addr.clone(),
        fingerprint: broker.spec.fingerprint.clone(),
    }
}

pub(crate) fn sets_of(assignment: &Assignment) -> Sets {
    let members = |ids: &[BrokerId]| ids.iter().map(|id| MemberId(id.0)).collect();
    Sets {
        generation: assignment.generation,
        leader: MemberId(assignment.leader.0),
        replicas: members(&assignment.replicas),
        joining: members(&assignment.joining),
    }
}
