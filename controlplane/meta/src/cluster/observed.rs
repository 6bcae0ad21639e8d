//! Lets a decision use data from heartbeats, such as the free space on each disk.

use std::collections::BTreeMap;

use super::{Assignment, BrokerId, Cluster};
use crate::catalogue::Catalogue;

/// Data from the brokers' heartbeats. It is never stored; only the decisions based on it are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// How many MiB of copies each disk can still take. A broker that is not listed is assumed to have room.
    pub room_mib: BTreeMap<BrokerId, u64>,
    /// The highest progress counter that each broker has reported. The counter rises as the broker's logs change, so a
    /// lower value reveals a restored disk.
    pub progress: BTreeMap<BrokerId, u64>,
    /// The brokers that should lead no shard that another can lead.
    pub impaired: BTreeMap<BrokerId, Impairment>,
}

/// How badly a broker that still sends heartbeats serves its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// It is slow, or some clients cannot reach it. It keeps its in-memory shards, which a move would empty.
    Degraded,
    /// Neither clients nor other brokers can reach it.
    Unreachable,
}

/// The heartbeat data that one decision uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HeartbeatView {
    observed: Observed,
    pub(super) incoming: Incoming,
}

/// MiB of the copies that each broker is receiving. Outgoing copies are not subtracted, because their space is freed
/// only when their moves end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Incoming(BTreeMap<BrokerId, u64>);

impl Incoming {
    pub(super) fn add(&mut self, broker: BrokerId, shard: &Assignment) {
        *self.0.entry(broker).or_default() += u64::from(shard.mib);
    }
}

impl Catalogue {
    /// Returns a copy of the catalogue whose decisions take the heartbeat data into account.
    #[must_use]
    pub fn observing(&self, observed: &Observed) -> Self {
        let mut incoming = Incoming::default();
        for (_, _, shard) in self.cluster.shards() {
            for id in shard.members().skip(shard.replicas.len()) {
                incoming.add(id, shard);
            }
        }
        let mut catalogue = self.clone();
        catalogue.cluster.observing = HeartbeatView {
            observed: observed.clone(),
            incoming,
        };
        catalogue
    }
}

impl Cluster {
    /// The progress counter that a broker's disk had when the broker was last marked down, or 0.
    #[must_use]
    pub fn progress(&self, broker: BrokerId) -> u64 {
        self.progress.get(&broker).copied().unwrap_or_default()
    }

    /// The counter to store when a broker is marked down, or 0 to keep the stored one.
    pub(super) fn progress_to_store(&self, broker: BrokerId) -> u64 {
        let observed = self.observing.observed.progress.get(&broker).copied();
        observed
            .filter(|it| *it > self.progress(broker))
            .unwrap_or_default()
    }

    pub(super) fn is_full(&self, broker: BrokerId) -> bool {
        self.observing.observed.room_mib.get(&broker) == Some(&0)
    }

    pub(super) fn impairment(&self, broker: BrokerId) -> Option<Impairment> {
        self.observing.observed.impaired.get(&broker).copied()
    }

    /// Whether the control plane may hand a shard over to the follower `broker`. A follower with a full disk would fall
    /// behind or hand the shard back. It is chosen only if the leader must leave and every live replica is full. An
    /// impaired follower is chosen only if the leader must leave.
    pub(crate) fn may_take_over(&self, broker: BrokerId, shard: &Assignment) -> bool {
        let mut live = shard.replicas.iter().filter(|id| self.is_live(**id));
        let must_leave = !self.is_eligible(shard.leader);
        (must_leave || self.impairment(broker).is_none())
            && (!self.is_full(broker) || (must_leave && live.all(|id| self.is_full(*id))))
    }

    /// Whether a broker has disk space for a copy of the shard, in addition to the copies that it is already receiving.
    pub(super) fn has_room(
        &self,
        broker: BrokerId,
        shard: &Assignment,
        incoming: &Incoming,
    ) -> bool {
        let Some(&room) = self.observing.observed.room_mib.get(&broker) else {
            return true;
        };
        let needed = u64::from(shard.mib) + incoming.0.get(&broker).copied().unwrap_or_default();
        // Add a margin of a quarter, because a leader reports a new size only once the shard has grown by that much.
        needed + needed / 4 < room
    }

    /// Whether there are spare brokers for a shard, but none will have room once the running copies are done.
    pub(crate) fn lacks_room(&self, shard: &Assignment) -> bool {
        let mut spares = self.spares(shard).peekable();
        spares.peek().is_some()
            && spares.all(|id| !self.has_room(id, shard, &self.observing.incoming))
    }
}
