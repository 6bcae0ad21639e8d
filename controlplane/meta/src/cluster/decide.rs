//! Decides commands about brokers and shards, and adds assignments to the events that need them.

use felix_model::{NodeId, Remedy, ShardIndex, TimeMs};

use super::planner::{Demand, plan};
use super::{
    Assigned, Assignment, BrokerId, BrokerMode, BrokerRecord, BrokerState, Cluster, Observed,
    PlacementStatus, Position, Registration, ResourceId, ShardRequest,
};
use crate::catalogue::Catalogue;
use crate::check::{self, Invalid};
use crate::decide::{Conflict, Decision, Refused};
use crate::event::Event;
use crate::limits::SHARD_REQUESTS_MAX;
use crate::lookup::{Kind, Missing};

/// A command about brokers and assignments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Add a broker, update its addresses, or mark it live again.
    Register(Registration),
    /// Stop waiting for a standalone broker's data, and give all existing shards to this broker.
    Adopt(NodeId),
    /// Mark a broker down and move its shards.
    MarkDown(BrokerId),
    /// Stop waiting for a broker that is down, so that spare brokers take over its replicas.
    MarkLost(BrokerId),
    /// Drain a broker, put it back into service, or remove it.
    SetMode(NodeId, BrokerMode),
    /// Carry out a broker's requests.
    ChangeShards(BrokerId, Vec<ShardRequest>),
    /// Drop the shard's replicas that are not live, losing any records that only they hold. The last field is the
    /// current time.
    Promote(ResourceId, ShardIndex, TimeMs),
    /// Make the assignments that earlier events could not make, and advance running moves.
    Repair,
    /// Raise the number of copies of one stream or cache whose creator chose none, because brokers have joined.
    AddCopies,
    /// Make a broker the leader of a shard, copying the shard to it if needed.
    Move(ResourceId, ShardIndex, NodeId),
    /// Move a shard to these brokers. The first is to lead it.
    Reassign(ResourceId, ShardIndex, Vec<NodeId>),
    /// Cancel a move, and the rest of a reassignment.
    CancelMove(ResourceId, ShardIndex),
    /// Start the moves that drains, lost brokers and a rebalance call for.
    StartMoves {
        /// How many moves may copy a shard at once. As many more may rebuild lost copies.
        copies_max: usize,
    },
    /// Start no more moves, except those that an operator asks for.
    Pause,
    /// Undo a pause.
    Resume,
    /// Move shards until leaders and bytes are spread evenly.
    Rebalance,
    /// Enable each listed feature that all brokers support.
    Finalize(std::collections::BTreeSet<String>),
    /// Start a new epoch if the ledger is behind what a broker has seen.
    Restored {
        /// The latest position that the broker has seen.
        seen: Position,
        /// The current time, which becomes the new epoch.
        now: TimeMs,
    },
    /// End the recovery that follows a restore, and resume assigning shards.
    EndRecovery,
    /// Forget all brokers and assignments, because the whole cluster was restored from a backup. The broker that has
    /// the restored data then founds the cluster again.
    Restore,
    /// After [`Self::Restore`], wait for the brokers on which the shares of the backup were restored.
    AwaitShares(super::Shares),
    /// Decide the inner command, using the data from heartbeats.
    Observing(Observed, Box<Self>),
}

impl ClusterCommand {
    /// Wraps the command in [`ClusterCommand::Observing`].
    #[must_use]
    pub fn observing(self, observed: Observed) -> Self {
        Self::Observing(observed, Box::new(self))
    }
}

/// Why the cluster cannot do what an operator or a broker asks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterConflict {
    /// Some shards would lose their majority without the broker. The second field names those shards.
    #[error(
        "without broker `{0}` these shards would have no majority: {1}. {remedy}", remedy = Remedy::KeepMajority
    )]
    NoMajority(NodeId, String),
    /// Removing the broker now would leave some shards without a majority. Draining it first would move its copies to
    /// spare brokers.
    #[error(
        "broker `{0}` is needed by these shards: {1}; {remedy}", remedy = drain(.0)
    )]
    NotDrained(NodeId, String),
    /// A removed broker cannot register again with the same disk.
    #[error("broker `{0}` was removed; start it with an empty data directory to join again")]
    Removed(NodeId),
    /// The destination is down or draining.
    #[error("broker `{0}` is down or draining; choose another destination")]
    DestinationNotLive(NodeId),
    /// The destination's disk is too full.
    #[error(
        "broker `{0}` has no room for this shard; {remedy}", remedy = Remedy::ChooseDestination
    )]
    NoRoom(NodeId),
    /// A replicated stream cannot become in-memory. An in-memory shard has one copy, so the others would be deleted.
    #[error(
        "a replicated stream cannot become an in-memory one, because its copies would be deleted; remove it, and create it again with `--durable false`"
    )]
    WouldDeleteCopies,
    /// The destination leads the shard.
    #[error("broker `{0}` leads the shard already")]
    AlreadyLeader(NodeId),
    /// The shard already has a change in progress.
    #[error("the shard is moving or changing its replicas; {}", Remedy::ListMoves)]
    AlreadyMoving,
    /// The shard has no live leader or no live majority to copy from.
    #[error(
        "the shard needs a live leader and a live majority to move; {}",
        Remedy::ListBrokers
    )]
    LeaderUnavailable,
    /// There is nothing to cancel.
    #[error("the shard is not moving, or has reached its destination; move it back instead")]
    NotMoving,
    /// The ledger was just restored, so its assignments may be outdated.
    #[error(
        "the control plane was restored and is learning assignments from the brokers; try again in ten seconds"
    )]
    Recovering,
    /// A broker sent a `ShardChange::Recall`, but the ledger was never restored.
    #[error(
        "the control plane was not restored from a backup, so it takes no assignments from brokers"
    )]
    NotRestored,
    /// The feature is not enabled.
    #[error(
        "feature `{0}` is not enabled; {remedy}", remedy = Remedy::Finalize
    )]
    NotFinalized(&'static str),
    /// The broker lacks an enabled feature.
    #[error("the cluster uses feature `{0}`, which this broker lacks; upgrade the broker")]
    BrokerTooOld(String),
    #[error(
        "this broker's release cannot run beside the control plane's; {}",
        Remedy::UpgradeStopped
    )]
    ReleaseTooOld,
    /// The broker has a share of a backup that the cluster does not wait for.
    #[error(
        "this broker's share {0} does not match the cluster's restore, or has joined already; restore each share once, from the same backup, with the same count in --share and the same --history-store"
    )]
    WrongShare(u32),
    /// The brokers with these shares of a backup have not registered.
    #[error("the cluster waits for the shares {0:?} of its backup; restore and start them")]
    AwaitsShares(Vec<u32>),
    /// A new broker has logs that it wrote before it joined.
    #[error(
        "broker `{0}` holds records from its time as a standalone broker, but another broker founded this cluster; move its data directory away and keep it, then start the broker with an empty one"
    )]
    ForeignData(NodeId),
    #[error(
        "other machines cannot reach broker `{0}`; restart it with `peer_listen` set to an address that they can reach"
    )]
    OnlyLocal(NodeId),
    /// The target of a restore exists.
    #[error(
        "{0} exists, and a restore replaces nothing; give another name with --as, or remove it first"
    )]
    TargetExists(ResourceId),
    /// The stream or cache cannot change or move until its restore ends.
    #[error(
        "{0} is being restored; wait for that to end. If the restore was interrupted, repeat it"
    )]
    Restoring(ResourceId),
    /// The uploaded shards of a restore can no longer be used.
    #[error(
        "{0} was removed, lost a shard or was taken over by another restore; repeat the restore if it is still missing"
    )]
    RestoreOvertaken(ResourceId),
}

fn drain(broker: &NodeId) -> Remedy<'_> {
    let broker = broker.as_str();
    Remedy::Drain { broker }
}

impl ClusterConflict {
    /// The error code in the HTTP response.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoMajority(..) | Self::NotDrained(..) => "no_majority",
            Self::Removed(_) => "removed",
            Self::DestinationNotLive(_) => "destination_not_live",
            Self::NoRoom(_) => "no_room",
            Self::WouldDeleteCopies => "would_delete_copies",
            Self::AlreadyLeader(_) => "already_leader",
            Self::AlreadyMoving => "already_moving",
            Self::LeaderUnavailable => "leader_unavailable",
            Self::NotMoving => "not_moving",
            Self::Recovering => "recovering",
            Self::WrongShare(_) | Self::AwaitsShares(_) => "wrong_share",
            Self::ForeignData(_) => "foreign_data",
            Self::OnlyLocal(_) => "only_local",
            Self::TargetExists(_) => "already_exists",
            Self::Restoring(_) => "restoring",
            Self::RestoreOvertaken(_) => "restore_overtaken",
            Self::NotRestored => "not_restored",
            Self::NotFinalized(_) => "feature_not_enabled",
            Self::BrokerTooOld(_) | Self::ReleaseTooOld => "feature_missing",
        }
    }
}

impl From<ClusterConflict> for Refused {
    fn from(conflict: ClusterConflict) -> Self {
        Self::Conflict(conflict.into())
    }
}

impl Catalogue {
    pub(crate) fn decide_cluster(&self, command: &ClusterCommand) -> Result<Decision, Refused> {
        let cluster = &self.cluster;
        let status = self.cluster.status;
        let event = match command {
            ClusterCommand::Observing(observed, command) => {
                return self.observing(observed).decide_cluster(command);
            }
            ClusterCommand::Register(registration) => self.register(registration)?,
            ClusterCommand::Adopt(name) => cluster.adopt(name)?,
            ClusterCommand::MarkDown(id) => {
                let live = cluster.broker(*id).filter(|broker| broker.is_live());
                live.map(|broker| Event::BrokerDown {
                    node_id: broker.spec.node_id.clone(),
                    progress: cluster.progress_to_store(*id),
                    assigned: Vec::new(),
                })
            }
            ClusterCommand::MarkLost(id) => {
                let down = cluster
                    .broker(*id)
                    .filter(|broker| broker.state == BrokerState::Down);
                down.map(|broker| Event::BrokerChanged {
                    broker: BrokerRecord {
                        state: BrokerState::Lost,
                        ..broker.clone()
                    },
                })
            }
            ClusterCommand::SetMode(name, mode) => self.set_mode(name, *mode)?,
            ClusterCommand::ChangeShards(broker, requests) => {
                check::range(
                    "requests",
                    requests.len() as u64,
                    0,
                    SHARD_REQUESTS_MAX as u64,
                )?;
                listing(cluster.grant_all(*broker, requests)?)
            }
            ClusterCommand::Promote(resource, shard, now) => {
                Some(cluster.promote(resource, *shard, *now)?)
            }
            ClusterCommand::Repair => listing(plan(cluster, self.demands(cluster))),
            ClusterCommand::AddCopies => self.add_copies(),
            ClusterCommand::Move(resource, shard, to) => {
                listing(self.move_shard(resource, *shard, to)?)
            }
            ClusterCommand::Reassign(resource, shard, to) => {
                listing(self.reassign(resource, *shard, to)?)
            }
            ClusterCommand::CancelMove(resource, shard) => {
                listing(cluster.cancel_move(resource, *shard)?)
            }
            ClusterCommand::StartMoves { copies_max } => self.start_moves(*copies_max),
            ClusterCommand::Pause => cluster.set_status(PlacementStatus {
                paused: true,
                ..status
            }),
            ClusterCommand::Resume => cluster.set_status(PlacementStatus {
                paused: false,
                ..status
            }),
            ClusterCommand::Rebalance => {
                cluster.check_may_move()?;
                let rebalancing = status.rebalancing || !self.planned_moves().is_empty();
                cluster.set_status(PlacementStatus {
                    rebalancing,
                    ..status
                })
            }
            ClusterCommand::Finalize(features) => cluster.finalize(features),
            ClusterCommand::Restored { seen, now } => {
                (*seen > self.position() && seen.epoch < EPOCH_MAX).then(|| Event::LedgerRestored {
                    epoch: now.0.max(seen.epoch + 1),
                })
            }
            ClusterCommand::Restore => Some(Event::ClusterRestored),
            ClusterCommand::AwaitShares(shares) => {
                (!cluster.is_formed()).then(|| Event::SharesAwaited {
                    shares: shares.clone(),
                })
            }
            ClusterCommand::EndRecovery => cluster.set_status(PlacementStatus {
                recovering: false,
                ..status
            }),
        };
        Ok(event.map_or(Decision::Unchanged, Decision::Change))
    }

    /// Adds the assignments that follow from an event, so that both take effect in one revision.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other events move no shard")]
    pub(crate) fn assign(&self, event: &mut Event) -> Result<(), Invalid> {
        let mut cluster = self.cluster.clone();
        if matches!(
            event,
            Event::BrokerRegistered { .. } | Event::BrokerDown { .. }
        ) {
            cluster.apply(event, self.revision.next());
        }
        let (demands, assigned) = match event {
            Event::BrokerRegistered { assigned, .. } | Event::BrokerDown { assigned, .. } => {
                *assigned = plan(&cluster, self.demands(&cluster));
                return Ok(());
            }
            Event::ResourcesCreated {
                streams,
                caches,
                assigned,
            }
            | Event::RoomOpened {
                streams,
                caches,
                assigned,
                ..
            } => {
                let streams = streams.iter().map(|stream| Demand::of_stream(stream));
                let caches = caches.iter().map(|cache| Demand::of_cache(cache));
                (streams.chain(caches).collect(), assigned)
            }
            Event::StreamUpdated { stream, assigned } => {
                (vec![Demand::of_stream(stream)], assigned)
            }
            Event::CacheUpdated { cache, assigned } => (vec![Demand::of_cache(cache)], assigned),
            _ => return Ok(()),
        };
        let brokers = cluster.replication_factor_max();
        // Removing brokers may have left a stream with a replication factor that cannot be met. Its other settings can
        // still be changed.
        let is_unmet = |demand: &&Demand| {
            demand.copies > brokers
                && self
                    .demand(&demand.resource)
                    .is_none_or(|old| demand.copies > old.copies)
        };
        if let Some(demand) = demands.iter().find(is_unmet) {
            return Err(Invalid::TooFewBrokers {
                copies: demand.copies,
                brokers,
            });
        }
        *assigned = plan(&cluster, demands);
        Ok(())
    }

    /// The shards and copies that each stream and cache needs.
    pub(super) fn demands(&self, cluster: &Cluster) -> impl Iterator<Item = Demand> {
        let streams = self.streams().map(|stream| Demand::of_stream(stream));
        let caches = self.caches().map(|cache| Demand::of_cache(cache));
        Demand::of_internal_streams(cluster)
            .chain(streams)
            .chain(caches)
    }

    /// The shards and copies that one stream or cache needs.
    pub(super) fn demand(&self, resource: &ResourceId) -> Option<Demand> {
        let [_, tenant, namespace, name] = resource.parts();
        match resource {
            ResourceId::Stream(id) if id.is_internal() => {
                Demand::of_internal_streams(&self.cluster).find(|it| it.resource == *resource)
            }
            ResourceId::Stream(_) => self
                .stream(tenant, namespace, name)
                .map(|stream| Demand::of_stream(stream)),
            ResourceId::Cache(_) => self
                .cache(tenant, namespace, name)
                .map(|cache| Demand::of_cache(cache)),
        }
    }

    /// Whether a stream or cache exists and is kept on disk.
    #[must_use]
    pub fn is_durable(&self, resource: &ResourceId) -> bool {
        self.demand(resource).is_some_and(|demand| demand.durable)
    }

    /// The copies that each shard of a stream or cache should have.
    #[must_use]
    pub fn desired_replicas(&self, resource: &ResourceId) -> u32 {
        self.demand(resource)
            .filter(|demand| demand.durable)
            .map_or(1, |demand| demand.copies)
    }
}

/// The highest allowed epoch. An incarnation is the epoch plus a revision, and must be small enough for a JavaScript
/// number to represent it exactly.
const EPOCH_MAX: u64 = 1 << 52;

pub(super) fn listing(assigned: Vec<Assigned>) -> Option<Event> {
    (!assigned.is_empty()).then_some(Event::ShardsAssigned { assigned })
}

impl Cluster {
    pub(super) fn set_status(&self, status: PlacementStatus) -> Option<Event> {
        (status != self.status).then_some(Event::PlacementChanged { status })
    }

    pub(super) fn find_broker(&self, name: &NodeId) -> Result<&BrokerRecord, Missing> {
        self.broker_named(name.as_str())
            .ok_or_else(|| Missing::new(Kind::Broker, name.as_str()))
    }

    pub(super) fn find_shard(
        &self,
        resource: &ResourceId,
        shard: ShardIndex,
    ) -> Result<&Assignment, Missing> {
        self.assignment(resource, shard)
            .ok_or_else(|| Missing::new(Kind::Shard, &format!("{resource}/{shard}")))
    }

    /// Lists new assignments for shards of one stream or cache.
    pub(super) fn list(
        &self,
        resource: &ResourceId,
        shards: impl IntoIterator<Item = (ShardIndex, Assignment)>,
    ) -> Vec<Assigned> {
        let shards: Vec<_> = shards.into_iter().collect();
        let placement = self.placement(resource).filter(|_| !shards.is_empty());
        Vec::from_iter(placement.map(|placement| Assigned {
            resource: resource.clone(),
            incarnation: placement.incarnation,
            shards,
        }))
    }

    fn promote(
        &self,
        resource: &ResourceId,
        shard: ShardIndex,
        now: TimeMs,
    ) -> Result<Event, Refused> {
        let old = self.find_shard(resource, shard)?;
        let (mut replicas, lost): (Vec<_>, Vec<_>) = old
            .replicas
            .iter()
            .copied()
            .partition(|id| self.is_live(*id));
        if lost.is_empty() {
            return Err(Conflict::NothingLost.into());
        }
        let lost: Vec<NodeId> = lost
            .iter()
            .filter_map(|id| Some(self.broker(*id)?.spec.node_id.clone()))
            .collect();
        if replicas.is_empty() {
            // No replica is live. Prefer a broker that has registered under a lost broker's name, because its disk may
            // hold the shard, restored from a backup.
            let successors = lost
                .iter()
                .filter_map(|name| self.broker_named(name.as_str()));
            let mut candidates = successors.chain(self.holders()).map(|broker| broker.id);
            replicas.extend(candidates.find(|id| self.is_live(*id)));
        }
        let leader = *replicas.first().ok_or(Conflict::NoLiveBroker)?;
        let generation = old.generation.next().ok_or(Conflict::Full {
            what: "generations",
            limit: old.generation.0 as usize,
        })?;
        let next = Assignment {
            generation,
            replicas,
            loss_generation: Some(generation),
            losses: old.losses.saturating_add(1),
            loss_at_ms: Some(now),
            mib: old.mib,
            ..Assignment::alone(leader)
        };
        let assigned = self.list(resource, [(shard, next)]);
        Ok(Event::PromotedWithLoss {
            resource: resource.clone(),
            shard,
            lost,
            assigned,
        })
    }
}
