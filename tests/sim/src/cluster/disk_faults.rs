//! Fills, damages and rolls back disks, isolates joining members, and checks the rules for those cases.
//!
//! A real broker refuses records on full disks and fetches damaged batches from its peers. This file imitates both,
//! so that the simulator can check the replica's part.

use felix_engine::replica::{Fault, Input, MemberId};
use felix_model::Offset;

use super::broker::Broker;
use super::check::{Check, Twin};
use super::world::{Cluster, Step};

impl Cluster {
    /// Copies a broker's disk, like a snapshot of its volume.
    pub fn back_up(&mut self, id: MemberId) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.backup = broker.disk.clone();
            broker.backup.flipped = None;
        }
    }

    /// Kills a broker and restores its disk from the backup. The disk shows no sign of the restore.
    pub fn roll_back(&mut self, id: MemberId) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.disk = broker.backup.clone();
            broker.disk.is_rolled_back = true;
            broker.kill();
            self.world.tally.rollbacks += 1;
        }
    }

    /// Makes the peers and the control plane forget a disk's progress, so that a rollback goes unnoticed.
    pub fn forget_progress(&mut self, id: MemberId) {
        self.world.progress.remove(&id);
        self.world.checker.may_have_lost = true;
    }

    /// Kills a broker and damages its log beyond repair.
    pub fn damage(&mut self, id: MemberId) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.kill();
            broker.disk.cut(0);
            broker.disk.fault = Some(Fault::Damaged);
        }
    }

    pub(super) fn fill(&mut self, id: MemberId) {
        if let Some(Broker { disk, .. }) = self.brokers.get_mut(&id) {
            disk.capacity = Some(disk.used().max(10));
            self.world.tally.full_disks += 1;
        }
    }

    pub(super) fn free_disks(&mut self) {
        for broker in self.brokers.values_mut() {
            broker.disk.capacity = None;
        }
    }

    pub(super) fn has_flipped_bits(&self) -> bool {
        let mut brokers = self.brokers.values();
        brokers.any(|broker| broker.disk.flipped.is_some())
    }

    /// Damages a committed batch that is intact on another replica. All replicas can be damaged at once.
    pub(super) fn flip_bit(&mut self, id: MemberId, at: usize) {
        let Some(Broker { disk, .. }) = self.brokers.get(&id).filter(|_| self.forgetful() == 0)
        else {
            return;
        };
        let flushed = disk.log.get(..disk.flushed).unwrap_or_default();
        let Some(index) = at.checked_rem(self.world.checker.committed_prefix(flushed)) else {
            return;
        };
        let is_first = |broker: &Broker| broker.disk.flipped != Some(index);
        if disk.flipped.is_some()
            || !self.brokers.values().all(is_first)
            || self.sources(id, index).next().is_none()
        {
            return;
        }
        self.brokers
            .entry(id)
            .and_modify(|broker| broker.disk.flipped = Some(index));
        self.world
            .soon(id, Step::Input(Input::Failed(Fault::Refused)));
    }

    /// The other replicas that hold the same batch at this index, intact.
    fn sources(&self, id: MemberId, index: usize) -> impl Iterator<Item = (&MemberId, &Broker)> {
        let wanted = self
            .brokers
            .get(&id)
            .and_then(|own| own.disk.log.get(index));
        self.brokers.iter().filter(move |(other, peer)| {
            **other != id
                && self.assignment().replicas.contains(other)
                && peer.disk.flipped != Some(index)
                && peer.disk.log.get(index) == wanted
        })
    }

    /// Tells leaders whether a majority has free space, and repairs damaged batches from reachable peers.
    pub(super) fn share_disks(&mut self) {
        let replicas = &self.assignment().replicas;
        let is_full = |id: &&MemberId| self.brokers.get(id).is_some_and(|it| it.disk.is_full());
        self.world.has_room = 2 * replicas.iter().filter(is_full).count() < replicas.len().max(1);
        if !self.has_flipped_bits() {
            return;
        }
        for id in self.ids() {
            let flipped = self.brokers.get(&id).filter(|broker| broker.is_up);
            let Some(index) = flipped.and_then(|broker| broker.disk.flipped) else {
                continue;
            };
            let is_reached = |(other, peer): (&MemberId, &Broker)| {
                peer.is_up && !self.world.is_cut(id, *other) && !self.world.is_cut(*other, id)
            };
            // Damage can go unnoticed for a while before a read finds it.
            if self.sources(id, index).any(is_reached)
                && (!self.world.is_faulty || self.world.random.percent(3))
                && let Some(broker) = self.brokers.get_mut(&id)
            {
                broker.disk.flipped = None;
                self.world.tally.repairs += 1;
                if self.world.is(Twin::DiscardsDamagedCopy) {
                    broker.kill();
                    broker.disk.cut(0);
                    broker.disk.fault = Some(Fault::Damaged);
                }
            }
        }
    }

    pub(super) fn cut_newcomers_off(&mut self) {
        for id in self.assignment().joining.clone() {
            if !self.assignment().replicas.contains(&id) {
                self.isolate(id);
            }
        }
    }

    /// Checks that a set change drops a copy only when each new member holds this generation's start. A
    /// member that has since lost records is exempt.
    pub(super) fn check_copies(&mut self) {
        let sets = &self.world.assignment;
        if sets.replicas.iter().all(|id| sets.joining.contains(id)) {
            return;
        }
        let newcomers = sets.joining.iter().filter(|id| !sets.replicas.contains(id));
        for id in newcomers {
            if let Some(Broker { disk, .. }) = self.brokers.get(id)
                && !disk.may_have_forgotten()
                && disk.tip().generation < sets.generation
            {
                let detail = format!("a copy is dropped while {id:?} lacks the log");
                self.world.checker.fail(Check::Copies, detail);
            }
        }
    }

    /// One follower's disk fills and falls behind, then all fill and the leader is replaced. The log must be served, and
    /// retention must free every disk.
    pub(super) fn check_full_disks(&mut self) {
        let (ids, first) = (self.ids(), self.assignment().leader);
        let mut followers = ids.iter().copied().filter(|id| *id != first);
        let Some((behind, next)) = followers.next().zip(followers.next()) else {
            return;
        };
        self.fill(behind);
        for _ in 0..40 {
            self.write(first);
            self.run_for(5);
        }
        ids.iter()
            .filter(|id| **id != behind)
            .for_each(|id| self.fill(*id));
        self.assign(|assignment| assignment.leader = next);
        self.settle();
        let reads = self.tally().reads;
        self.read(next);
        self.run_for(100);
        if self.tally().reads == reads {
            let detail = "the log is not served on full disks".to_owned();
            self.world.checker.fail(Check::Space, detail);
        }
        if let Some(leader) = self.brokers.get_mut(&next).filter(|it| it.is_serving()) {
            let start = leader.disk.offset(leader.committed);
            leader.shrink(&mut self.world, start, Offset::ZERO);
        }
        self.world.schedule(0, next, Step::Wake);
        self.settle();
        if let Some((id, _)) = self.brokers.iter().find(|(_, it)| it.disk.is_full()) {
            let detail = format!("retention did not free {id:?}");
            self.world.checker.fail(Check::Space, detail);
        }
        self.free_disks();
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..4 {
            self.run_for(1_000);
            self.answer_requests();
        }
    }
}
