//! The rules for each event, and for a cluster that has settled.

use felix_meta::{
    Assignment, BrokerId, BrokerMode, BrokerState, Cluster, Event, Move, MoveReason, ResourceId,
};

use super::world::World;

/// A rule of the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A broker gets a copy only if its reported free space fits all its incoming copies. A rebalance never makes a
    /// full broker a leader.
    Room,
    /// No planned step reduces a shard's copies, or its live copies, below the desired number.
    Copies,
    /// The control plane starts no copy beyond its limit.
    Limit,
    /// The control plane starts no move during a pause.
    Pause,
    /// Once the faults stop, assignments stop changing, and no automatic move waits for a full disk.
    Converges,
    /// Once everything is mended, every shard has its copies and every drain is done.
    Complete,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check:?}: {details}")]
pub struct Violation {
    /// The rule.
    pub check: Check,
    /// How it was broken.
    pub details: String,
}

impl Check {
    pub(super) const fn broken(self, details: String) -> Violation {
        Violation {
            check: self,
            details,
        }
    }
}

impl World {
    /// Checks an event that has just been applied.
    pub(super) fn check_event(&mut self, before: &Cluster, event: &Event) -> Result<(), Violation> {
        for assigned in event.assigned() {
            for (index, new) in &assigned.shards {
                let Some(old) = before.assignment(&assigned.resource, *index) else {
                    continue;
                };
                let started = new.moving.filter(|_| old.moving.is_none());
                self.tally.moves += u64::from(started.is_some());
                let checked = self
                    .check_room(old, new)
                    .and_then(|()| self.check_copies(&assigned.resource, old, new))
                    .and_then(|()| started.map_or(Ok(()), |step| self.check_start(step)));
                checked.map_err(|Violation { check, details }| {
                    check.broken(format!(
                        "{}/{index}: {details}\n{old:?} became\n{new:?}",
                        assigned.resource
                    ))
                })?;
            }
        }
        Ok(())
    }

    fn check_room(&self, old: &Assignment, new: &Assignment) -> Result<(), Violation> {
        let cluster = self.catalogue.cluster();
        let is_new = |id: &BrokerId| old.members().all(|member| member != *id);
        for id in new.joining.iter().copied().filter(is_new) {
            let incoming: u64 = cluster
                .shards()
                .filter(|(_, _, shard)| {
                    shard.joining.contains(&id) && !shard.replicas.contains(&id)
                })
                .map(|(_, _, shard)| u64::from(shard.mib))
                .sum();
            if let Some(room) = self
                .observed
                .room_mib
                .get(&id)
                .filter(|room| **room <= incoming)
            {
                return Err(
                    Check::Room.broken(format!("broker {id} has {room} MiB for {incoming} MiB"))
                );
            }
        }
        Ok(())
    }

    fn check_copies(
        &self,
        resource: &ResourceId,
        old: &Assignment,
        new: &Assignment,
    ) -> Result<(), Violation> {
        let cluster = self.catalogue.cluster();
        if new.joining.is_empty()
            || new.joining == old.joining
            || !cluster.has_majority(&new.replicas)
        {
            return Ok(());
        }
        let mut desired = self.catalogue.desired_replicas(resource) as usize;
        // A finishing move drops its extra copy, even if the replication factor has risen meanwhile.
        if old
            .moving
            .is_some_and(|step| step.replaces.is_some() && old.replicas.contains(&step.to))
        {
            desired = desired.min(old.replicas.len() - 1);
        }
        let count = |set: &[BrokerId], must_be_live: bool| {
            let brokers = set.iter().filter_map(|id| cluster.broker(*id));
            brokers
                .filter(|it| it.mode != BrokerMode::Removed && it.state != BrokerState::Replaced)
                .filter(|it| it.is_live() || !must_be_live)
                .count()
        };
        for must_be_live in [false, true] {
            let (now, next) = (
                count(&new.replicas, must_be_live),
                count(&new.joining, must_be_live),
            );
            if next < now.min(desired) {
                let kind = if must_be_live {
                    "live copies"
                } else {
                    "copies"
                };
                return Err(Check::Copies.broken(format!(
                    "{now} {kind} drop to {next}, but the shard should have {desired}"
                )));
            }
        }
        Ok(())
    }

    fn check_start(&self, step: Move) -> Result<(), Violation> {
        if step.reason == MoveReason::Operator {
            return Ok(());
        }
        if self.is_paused {
            return Err(Check::Pause.broken("a move started during a pause".into()));
        }
        if step.reason == MoveReason::Balance && self.is_reported_full(step.to) {
            return Err(Check::Room.broken(format!("broker {} is full", step.to)));
        }
        let moves = self
            .catalogue
            .cluster()
            .shards()
            .filter_map(|(_, _, shard)| shard.moving);
        // Rebuilds of lost copies have a limit of their own.
        let is_rebuild = |it: Move| it.reason == MoveReason::Restore;
        let alike = moves.filter(|other| is_rebuild(*other) == is_rebuild(step));
        let copying = alike.filter(|other| other.replaces.is_some()).count();
        if step.replaces.is_some() && copying > self.copies_max {
            return Err(Check::Limit.broken(format!(
                "{copying} moves are copying, but the limit is {}",
                self.copies_max
            )));
        }
        Ok(())
    }

    /// Checks that no automatic move is stuck. A move may wait for a majority, or for a drain's only possible
    /// successor. Operators must cancel their own moves.
    pub(super) fn check_nothing_is_stuck(&self) -> Result<(), Violation> {
        let cluster = self.catalogue.cluster();
        for (resource, index, shard) in cluster.shards() {
            let Some(step) = shard
                .moving
                .filter(|step| step.reason != MoveReason::Operator)
            else {
                continue;
            };
            let could_lead =
                |id: &BrokerId| cluster.is_eligible(*id) && !self.is_reported_full(*id);
            let has_no_choice = step.reason == MoveReason::Drain
                && shard.successor.is_some()
                && !shard.replicas.iter().any(could_lead);
            if cluster.has_majority(&shard.replicas) && !has_no_choice {
                return Err(
                    Check::Converges.broken(format!("{resource}/{index} is stuck: {shard:?}"))
                );
            }
        }
        Ok(())
    }

    pub(super) fn check_complete(&self) -> Result<(), Violation> {
        let cluster = self.catalogue.cluster();
        let mut is_whole = true;
        for (resource, index, shard) in cluster.shards() {
            // A shard whose majority was on replaced or removed disks needs an operator.
            if !cluster.has_majority(&shard.replicas) {
                is_whole = false;
                continue;
            }
            let is_done = shard.moving.is_none()
                && shard.joining.is_empty()
                && shard.replicas.len() == self.catalogue.desired_replicas(resource) as usize
                && shard.replicas.iter().all(|id| cluster.is_eligible(*id));
            if !is_done {
                return Err(Check::Complete.broken(format!("{resource}/{index} ends as {shard:?}")));
            }
        }
        if is_whole && cluster.status().rebalancing {
            return Err(Check::Complete.broken("the rebalance never ends".into()));
        }
        Ok(())
    }

    fn is_reported_full(&self, id: BrokerId) -> bool {
        self.observed.room_mib.get(&id) == Some(&0)
    }
}
