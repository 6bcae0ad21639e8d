//! Simplified brokers: disks that hold copies, and leaders that carry out their assignments.

use std::collections::BTreeMap;

use felix_meta::{Assignment, BrokerId, BrokerSpec, ShardChange, ShardRequest};

use super::world::{Shard, World};

/// How much of a shard a broker receives in one tick.
const COPIED_MIB: u32 = 120;

pub(super) struct Broker {
    pub(super) spec: BrokerSpec,
    /// Ticks since it died; `None` while it runs.
    pub(super) dead_for: Option<u32>,
    /// The space for copies. Other files may shrink it below the size of the existing copies.
    pub(super) capacity_mib: u64,
    pub(super) copies_mib: BTreeMap<Shard, u32>,
}

impl Broker {
    pub(super) fn room_mib(&self) -> u64 {
        self.capacity_mib.saturating_sub(self.used_mib())
    }

    pub(super) fn used_mib(&self) -> u64 {
        self.copies_mib.values().copied().map(u64::from).sum()
    }
}

impl World {
    pub(super) fn run_brokers(&mut self) {
        let cluster = self.catalogue.cluster().clone();
        for (id, broker) in &mut self.brokers {
            broker.copies_mib.retain(|(resource, index), _| {
                let shard = cluster.assignment(resource, *index);
                broker.dead_for.is_some()
                    || shard.is_some_and(|shard| shard.members().any(|it| it == *id))
            });
        }
        for (shard, assignment) in self.assignments() {
            if !self.runs(assignment.leader) {
                continue;
            }
            self.copy(&shard, &assignment);
            let (resource, index) = &shard;
            if let Some(change) = self.next_request(&shard, &assignment)
                && let Some(placement) = cluster.placement(resource)
            {
                let request = ShardRequest {
                    resource: resource.clone(),
                    incarnation: placement.incarnation,
                    shard: *index,
                    generation: assignment.generation,
                    change,
                };
                self.requests.push((assignment.leader, request));
            }
        }
    }

    /// Brings each running member's copy closer to the shard's size, as far as its disk allows.
    fn copy(&mut self, shard: &Shard, assignment: &Assignment) {
        let size = self.size_mib(shard);
        for id in assignment.members() {
            let Some(broker) = self.brokers.get_mut(&id) else {
                continue;
            };
            let held = broker.copies_mib.get(shard).copied().unwrap_or_default();
            if held < size && broker.dead_for.is_none() && broker.room_mib() > 0 {
                let room = u32::try_from(broker.room_mib()).unwrap_or(u32::MAX);
                let held = size.min(held + COPIED_MIB.min(room));
                broker.copies_mib.insert(shard.clone(), held);
                self.quiet = 0;
            }
        }
    }

    fn next_request(&self, shard: &Shard, assignment: &Assignment) -> Option<ShardChange> {
        let Assignment {
            leader,
            replicas,
            joining,
            ..
        } = assignment;
        let mib = self.size_mib(shard);
        if mib > assignment.mib + assignment.mib / 4 {
            return Some(ShardChange::Measured { mib });
        }
        // A shard with one copy can cancel its move without the other replica.
        if replicas.len() == 2 && joining.as_slice() == [*leader] {
            return Some(ShardChange::Seated);
        }
        if !self.has_majority(replicas) {
            return None;
        }
        let is_ready = |id: &BrokerId| self.runs(*id) && self.held_mib(*id, shard) >= mib;
        if let Some(to) = assignment.successor.filter(is_ready) {
            return Some(ShardChange::HandOver { to });
        }
        // No copy is dropped before its replacement holds the log.
        let only_grows = replicas.iter().all(|id| joining.contains(id));
        let mut newcomers = joining.iter().filter(|id| !replicas.contains(id));
        let have_arrived = newcomers.all(|id| is_ready(id) || (only_grows && !self.runs(*id)));
        if self.has_majority(joining) && have_arrived {
            return Some(ShardChange::Seated);
        }
        // A leader hands over if its disk is the only full one.
        let mut followers = replicas.iter().filter(|id| *id != leader);
        if self.is_full(*leader) && followers.clone().all(|id| !self.is_full(*id)) {
            let to = *followers.find(|id| is_ready(id))?;
            return Some(ShardChange::HandOver { to });
        }
        None
    }

    pub(super) fn runs(&self, id: BrokerId) -> bool {
        (self.brokers.get(&id)).is_some_and(|broker| broker.dead_for.is_none())
    }

    fn is_full(&self, id: BrokerId) -> bool {
        (self.brokers.get(&id)).is_some_and(|broker| broker.room_mib() == 0)
    }

    fn has_majority(&self, set: &[BrokerId]) -> bool {
        set.iter().filter(|id| self.runs(**id)).count() * 2 > set.len()
    }

    fn size_mib(&self, shard: &Shard) -> u32 {
        self.sizes_mib.get(shard).copied().unwrap_or_default()
    }

    fn held_mib(&self, id: BrokerId, shard: &Shard) -> u32 {
        let copy = self
            .brokers
            .get(&id)
            .and_then(|it| it.copies_mib.get(shard));
        copy.copied().unwrap_or_default()
    }
}
