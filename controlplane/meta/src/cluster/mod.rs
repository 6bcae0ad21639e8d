//! Registered brokers and the shards assigned to them.
//!
//! `decide`, `planner` and `balance` compute assignments, events list them, and this module only stores them. Placement
//! rules can therefore change without changing replayed history.

mod assignment;
mod balance;
mod broker;
mod copies;
mod decide;
mod deleted;
mod drain;
mod features;
mod grant;
mod moves;
mod observed;
mod planner;
mod reassign;
mod register;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_model::{Incarnation, NodeId, ShardIndex};
use serde::{Deserialize, Serialize};

pub use self::assignment::{
    Assigned, Assignment, Placement, ResourceId, ShardChange, ShardRequest,
};
pub use self::balance::ProposedMove;
pub use self::broker::{
    BrokerId, BrokerMode, BrokerRecord, BrokerSpec, BrokerState, Load, Registration,
};
pub(crate) use self::copies::Copies;
pub use self::decide::{ClusterCommand, ClusterConflict};
use self::deleted::Deleted;
pub use self::features::{SAFE_DEFAULTS, features};
pub use self::moves::{Move, MoveReason};
use self::observed::HeartbeatView;
pub use self::observed::{Impairment, Observed};
pub use self::shares::{Share, Shares};
use crate::catalogue::Revision;
use crate::event::Event;
use crate::limits::BROKER_IDS_SKIPPED;
use crate::shared::SharedMap;

/// The brokers and assignments at one revision of the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    brokers: SharedMap<BrokerId, BrokerRecord>,
    /// The broker that founded the cluster, and the revision at which it did, plus the epoch. Streams and caches whose
    /// incarnation is at most that number start on this broker.
    founder: Option<(BrokerId, Revision)>,
    #[serde(default, skip_serializing_if = "is_default")]
    id: Option<String>,
    /// Whether it was restored from a backup, and no broker has founded it since.
    #[serde(default, skip_serializing_if = "is_default")]
    awaits_restored_data: bool,
    placements: SharedMap<ResourceId, Arc<Placement>>,
    loads: Loads,
    #[serde(default, skip_serializing_if = "is_default")]
    status: PlacementStatus,
    /// The features that every broker must have.
    #[serde(default, skip_serializing_if = "is_default")]
    features: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    epoch: u64,
    /// Ids up to this one are not given to new brokers. They may belong to brokers that joined after the backup from
    /// which the ledger was restored.
    #[serde(default, skip_serializing_if = "is_default")]
    reserved_ids: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    deleted: Deleted,
    /// See [`Cluster::progress`].
    #[serde(default, skip_serializing_if = "is_default")]
    progress: SharedMap<BrokerId, u64>,
    /// Where the shards of a divided backup were restored, until they are assigned.
    #[serde(default, skip_serializing_if = "is_default")]
    shares: Option<Shares>,
    /// Empty, except in the copy that [`crate::Catalogue::observing`] returns.
    #[serde(skip)]
    observing: HeartbeatView,
}

/// Whether shard placement is paused, rebalancing or recovering.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PlacementStatus {
    /// The control plane starts no moves by itself.
    pub paused: bool,
    /// The control plane starts moves until the load is even.
    pub rebalancing: bool,
    /// The ledger was restored. Existing shards are left alone while brokers report their assignments.
    pub recovering: bool,
}

/// A point in the ledger's history that can be compared across restores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// See [`Cluster::epoch`].
    pub epoch: u64,
    /// The revision in that epoch.
    pub revision: Revision,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Cluster {
    /// Whether no broker has ever registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.brokers.is_empty()
    }

    /// Whether the cluster has been founded. Until then no shards are assigned, because their records may be
    /// on a broker that has yet to register: after a restore, or if an earlier release ran it outside a cluster.
    #[must_use]
    pub const fn is_formed(&self) -> bool {
        self.founder.is_some()
    }

    /// Whether the records of its streams are in a restored directory, whose broker has not registered yet.
    #[must_use]
    const fn awaits_restored_data(&self) -> bool {
        self.awaits_restored_data
    }

    /// What tells its backups from those of other clusters: its id, or else its founder's disk.
    #[must_use]
    pub fn origin(&self) -> Option<&str> {
        let founder = self.founder.and_then(|(id, _)| self.broker(id));
        self.id().or_else(|| Some(founder?.spec.disk_id.as_str()))
    }

    /// The live and down brokers, by id. A removed broker stays listed until it stops, so that it can forward its
    /// clients' requests.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers.values().filter(|broker| {
            broker.is_live()
                || (broker.state != BrokerState::Replaced && broker.mode != BrokerMode::Removed)
        })
    }

    #[must_use]
    pub fn has_one_broker(&self) -> bool {
        self.brokers().nth(1).is_none()
    }

    /// The brokers that may hold replicas.
    fn holders(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers()
            .filter(|broker| broker.mode != BrokerMode::Removed)
    }

    /// Whether placement is paused, rebalancing or recovering.
    #[must_use]
    pub const fn status(&self) -> PlacementStatus {
        self.status
    }

    /// The ledger's epoch: the time in Unix milliseconds at which a restore was last detected, or 0 if there was none.
    /// Revisions of different epochs cannot be compared.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether this stream or cache was deleted recently. If it is missing from the catalogue but not known to be
    /// deleted, a ledger restore may have lost it, so its files must be kept.
    #[must_use]
    pub fn was_deleted(&self, resource: &ResourceId, incarnation: Incarnation) -> bool {
        self.deleted.contains(resource, incarnation)
    }

    /// Whether shards may be moved to a broker.
    #[must_use]
    pub fn is_eligible(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(BrokerRecord::is_eligible)
    }

    /// The cluster's unique id, which a restore keeps. It is `None` if the cluster began as a single node, or was formed
    /// by the older release 74363e14.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// Whether a majority of the brokers in `set` is live.
    #[must_use]
    pub fn has_majority(&self, set: &[BrokerId]) -> bool {
        set.iter().filter(|id| self.is_live(**id)).count() * 2 > set.len()
    }

    /// Every assigned shard.
    pub fn shards(&self) -> impl Iterator<Item = (&ResourceId, ShardIndex, &Assignment)> {
        self.placements.iter().flat_map(|(resource, placement)| {
            let shards = (0..).zip(&placement.shards);
            shards.map(move |(index, shard)| (resource, ShardIndex(index), shard))
        })
    }

    /// Every assigned shard, with the internal streams last. Messages name only the first few shards, and those should
    /// be the users' own.
    pub(crate) fn shards_internal_last(
        &self,
    ) -> impl Iterator<Item = (&ResourceId, ShardIndex, &Assignment)> {
        let of_users = self.shards().filter(|(it, ..)| !it.is_internal());
        of_users.chain(self.shards().filter(|(it, ..)| it.is_internal()))
    }

    /// How many other members of `set` share the zone of `broker`.
    fn zone_mates(&self, broker: BrokerId, set: &[BrokerId]) -> usize {
        let zone = |id| self.broker(id).map(|broker| &broker.spec.zone);
        set.iter()
            .filter(|id| **id != broker && zone(**id) == zone(broker))
            .count()
    }

    /// Looks up a broker by id, even if it was replaced.
    #[must_use]
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerRecord> {
        self.brokers.get(&id)
    }

    /// A broker's name for display, marked if the broker was removed or its disk was replaced.
    #[must_use]
    pub fn label(&self, id: BrokerId) -> String {
        match self.broker(id) {
            Some(broker) if broker.state == BrokerState::Replaced => {
                format!("{} (old disk)", broker.spec.node_id)
            }
            Some(broker) if broker.mode == BrokerMode::Removed => {
                format!("{} (removed)", broker.spec.node_id)
            }
            Some(broker) => broker.spec.node_id.to_string(),
            None => id.to_string(),
        }
    }

    /// The broker that has this name now.
    #[must_use]
    pub fn broker_named(&self, name: &str) -> Option<&BrokerRecord> {
        self.brokers().find(|broker| broker.spec.node_id == *name)
    }

    /// Whether the broker of this name was removed, and no other has taken the name since.
    #[must_use]
    pub fn was_removed(&self, name: &NodeId) -> bool {
        let mut named = self.brokers.values().filter(|it| it.spec.node_id == *name);
        named.any(|it| it.mode == BrokerMode::Removed)
            && self.holders().all(|it| it.spec.node_id != *name)
    }

    /// Whether a broker is registered and live.
    #[must_use]
    pub fn is_live(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(BrokerRecord::is_live)
    }

    /// How many shards a broker is assigned.
    #[must_use]
    pub fn load(&self, id: BrokerId) -> Load {
        self.loads.of(id)
    }

    /// The highest replication factor that the current brokers can provide.
    #[must_use]
    pub fn replication_factor_max(&self) -> u32 {
        if self.is_formed() {
            self.holders().count() as u32
        } else {
            1
        }
    }

    /// The assignments of one stream or cache.
    #[must_use]
    pub fn placement(&self, resource: &ResourceId) -> Option<&Arc<Placement>> {
        self.placements.get(resource)
    }

    /// The assignment of one shard.
    #[must_use]
    pub fn assignment(&self, resource: &ResourceId, shard: ShardIndex) -> Option<&Assignment> {
        self.placement(resource)?.shards.get(shard.0 as usize)
    }

    /// The assignments of every stream and cache.
    pub fn placements(&self) -> impl Iterator<Item = (&ResourceId, &Arc<Placement>)> {
        self.placements.iter()
    }

    /// The placements that differ from an earlier state's; `None` for a deleted one.
    #[must_use]
    pub fn changed_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> Vec<(&'a ResourceId, Option<&'a Arc<Placement>>)> {
        self.placements.changed_since(&before.placements)
    }

    /// Applies an event's changes to brokers and assignments. `revision` is the revision that the event creates.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other events change only assignments"
    )]
    pub(crate) fn apply(&mut self, event: &Event, revision: Revision) {
        match event {
            Event::BrokerRegistered {
                broker,
                founder,
                cluster_id,
                ..
            } => {
                self.id = self.id.take().or_else(|| cluster_id.clone());
                self.set_state(&broker.spec.node_id, BrokerState::Replaced);
                self.brokers.insert(broker.id, broker.clone());
                if let (Some(shares), None) = (&mut self.shares, self.founder) {
                    shares.register(broker);
                }
                if *founder {
                    self.founder = Some((broker.id, Revision(revision.0 + self.epoch)));
                    self.awaits_restored_data = false;
                    self.features = self.supported_features();
                }
            }
            Event::BrokerDown {
                node_id, progress, ..
            } => {
                let id = self.broker_named(node_id.as_str()).map(|broker| broker.id);
                if let Some(id) = id.filter(|_| *progress > 0) {
                    self.progress.insert(id, *progress);
                }
                self.set_state(node_id, BrokerState::Down);
            }
            Event::BrokerChanged { broker, .. } => self.brokers.insert(broker.id, broker.clone()),
            Event::PlacementChanged { status } => self.status = *status,
            Event::FeaturesEnabled { features } => self.features.extend(features.iter().cloned()),
            Event::LedgerRestored { epoch } => {
                self.epoch = *epoch;
                self.status.recovering = true;
                self.reserved_ids = self.last_id() + BROKER_IDS_SKIPPED;
            }
            Event::SharesAwaited { shares } => self.shares = Some(shares.clone()),
            Event::ClusterRestored => {
                *self = Self {
                    id: self.id.take(),
                    awaits_restored_data: true,
                    epoch: self.epoch,
                    ..Self::default()
                }
            }
            _ => {}
        }
        event.assigned().iter().for_each(|one| self.store(one));
    }

    /// Drops the assignments of a deleted stream or cache, and remembers the deletion.
    pub(crate) fn delete(&mut self, resource: ResourceId, incarnation: Incarnation) {
        if let Some(placement) = self.placements.get(&resource) {
            placement
                .shards
                .iter()
                .for_each(|old| self.loads.count(old, -1));
            self.placements.remove(&resource);
        }
        self.forget_share_of(&resource);
        self.deleted.insert(resource, incarnation);
    }

    fn last_id(&self) -> u32 {
        self.brokers
            .last()
            .map_or(0, |(id, _)| id.0)
            .max(self.reserved_ids)
    }

    fn set_state(&mut self, name: &NodeId, state: BrokerState) {
        if let Some(broker) = self.broker_named(name.as_str()).cloned() {
            self.brokers
                .insert(broker.id, BrokerRecord { state, ..broker });
        }
    }

    fn store(&mut self, assigned: &Assigned) {
        self.forget_share_of(&assigned.resource);
        let before = self.placements.get(&assigned.resource);
        let mut shards = before.map_or_else(Vec::new, |before| before.shards.clone());
        for (shard, new) in &assigned.shards {
            self.loads.count(new, 1);
            match shards.get_mut(shard.0 as usize) {
                Some(old) => self.loads.count(&std::mem::replace(old, new.clone()), -1),
                None => shards.push(new.clone()),
            }
        }
        let placement = Placement {
            incarnation: assigned.incarnation,
            shards,
        };
        self.placements
            .insert(assigned.resource.clone(), Arc::new(placement));
    }
}

/// Each broker's load, kept as a running total so that placing a stream does not scan all other streams.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Loads(BTreeMap<BrokerId, Load>);

impl Loads {
    fn of(&self, id: BrokerId) -> Load {
        self.0.get(&id).copied().unwrap_or_default()
    }

    fn count(&mut self, assignment: &Assignment, by: i32) {
        for id in assignment.members() {
            let load = self.0.entry(id).or_default();
            load.mib = load
                .mib
                .saturating_add_signed(i64::from(by) * i64::from(assignment.mib));
            load.replicas = load.replicas.saturating_add_signed(by);
            if id == assignment.leader {
                load.leaders = load.leaders.saturating_add_signed(by);
            }
        }
    }
}
