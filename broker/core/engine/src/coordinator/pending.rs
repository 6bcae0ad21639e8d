//! Holds the offsets that clients commit within a transaction, until the transaction's commit or abort marker arrives.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{Offset, ProducerId, TimeMs};

use super::assign::Partition;
use super::change::Change;
use super::consumer::NotCommitted;
use super::core::Coordinator;
use super::group::{GroupId, Position};
use super::offsets::OffsetCommit;
use crate::membership::MembershipRefused;
use crate::transactions::{Gate, Writer};

/// The pending offsets of one shard of `_groups`.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The open transactions. A producer's pending offsets belong to that producer's open transaction.
    gate: Gate,
    by_group: BTreeMap<GroupId, BTreeMap<ProducerId, Offsets>>,
    groups_of: BTreeMap<ProducerId, BTreeSet<GroupId>>,
    /// How many pending offsets have been added so far. Each offset is numbered from this count, which gives its order
    /// in the log.
    held: u64,
}

/// One transaction's offsets for one group.
#[derive(Debug, Default)]
struct Offsets {
    /// Identifies the connection that sent them.
    tag: u64,
    positions: BTreeMap<Partition, PendingOffset>,
}

#[derive(Debug)]
struct PendingOffset {
    position: Position,
    order: u64,
    /// Whether a later change to this position has already taken effect. If so, this offset is
    /// discarded.
    is_replaced: bool,
}

impl Pending {
    pub(super) fn has(&self, id: &GroupId) -> bool {
        self.by_group.contains_key(id)
    }

    /// Marks the partition's pending offsets from before `order` as replaced, because a later
    /// change has taken effect.
    pub(super) fn replace(&mut self, id: &GroupId, partition: Partition, order: u64) {
        for (_, offsets) in self.by_group.get_mut(id).into_iter().flatten() {
            if let Some(held) = offsets.positions.get_mut(&partition) {
                held.is_replaced |= held.order < order;
            }
        }
    }
}

impl Offsets {
    fn equal(&self, positions: &[(Partition, Position)]) -> bool {
        let asked: BTreeMap<_, _> = positions.iter().map(|(at, it)| (at, it)).collect();
        let is_same = |(partition, held): (&Partition, &PendingOffset)| {
            asked.get(partition).is_some_and(|position| {
                (position.offset, &position.metadata)
                    == (held.position.offset, &held.position.metadata)
            })
        };
        asked.len() == self.positions.len() && self.positions.iter().all(is_same)
    }
}

impl Coordinator {
    /// Checks a transaction's commit of offsets. Returns the changes to write, and the tag to store with them. Pass
    /// both to [`Self::hold`] once they are in the log.
    ///
    /// A transaction accepts a group's offsets from only one connection, which the tag identifies.
    /// A call with another tag may be a delayed request from an earlier transaction. It is accepted
    /// only if it repeats the pending offsets.
    ///
    /// # Errors
    /// Why the commit is refused. Nothing changed.
    pub fn commit_in_transaction(
        &self,
        id: &GroupId,
        request: &OffsetCommit,
        producer: ProducerId,
        tag: u64,
    ) -> Result<(Vec<Change>, u64), MembershipRefused> {
        let named = u32::try_from(request.generation).unwrap_or(u32::MAX);
        let stale = MembershipRefused::IllegalGeneration { current: 0, named };
        let names_member = request.generation >= 0 || !request.who.member.is_empty();
        if names_member || !self.has(id) {
            match self.check_commit(id, request) {
                Ok(()) | Err(NotCommitted::Membership(MembershipRefused::RebalanceInProgress)) => {}
                Err(NotCommitted::Membership(refused)) => return Err(refused),
                // Report an illegal generation, because the Java producer treats `STALE_MEMBER_EPOCH` as fatal.
                Err(NotCommitted::StaleEpoch { .. } | NotCommitted::NoGroup) => return Err(stale),
            }
        }
        let pending = self.pending.by_group.get(id);
        match pending.and_then(|pending| pending.get(&producer)) {
            Some(held) if held.tag != tag && !held.equal(&request.positions) => Err(stale),
            held => Ok((request.changes(id), held.map_or(tag, |held| held.tag))),
        }
    }

    /// Whether the log has the `Begin` of a writer's transaction but no marker yet.
    pub fn has_transaction(&self, writer: &Writer) -> bool {
        self.pending.gate.admit(writer).is_ok()
    }

    /// Stores a transaction's offset as pending once it has reached the log, and creates its group if necessary. Call
    /// it in log order.
    pub fn hold(&mut self, producer: ProducerId, tag: u64, change: Change) {
        let Change::Position {
            group_id,
            partition,
            position: Some(position),
        } = change
        else {
            return;
        };
        let group = self.group(&group_id);
        group.empty_since = group.empty_since.max(position.committed_at);
        group.had_pending = true;
        let pending = &mut self.pending;
        pending.held += 1;
        let held = PendingOffset {
            position,
            order: pending.held,
            is_replaced: false,
        };
        let groups = pending.groups_of.entry(producer).or_default();
        groups.insert(group_id.clone());
        let of_group = pending.by_group.entry(group_id).or_default();
        let offsets = of_group.entry(producer).or_default();
        offsets.tag = tag;
        offsets.positions.insert(partition, held);
    }

    /// Applies a `Begin` or a marker that has reached the log. Call it in log order.
    pub fn apply_control(&mut self, control: Control) {
        let applies = self.pending.gate.apply(control, Offset::ZERO, TimeMs::ZERO);
        if applies && let Step::Marker(outcome) = control.step {
            self.end_transaction(control.producer.id, outcome);
        }
    }

    fn end_transaction(&mut self, producer: ProducerId, outcome: Outcome) {
        for id in self.pending.groups_of.remove(&producer).unwrap_or_default() {
            let Some(of_group) = self.pending.by_group.get_mut(&id) else {
                continue;
            };
            let offsets = of_group.remove(&producer).unwrap_or_default();
            if of_group.is_empty() {
                self.pending.by_group.remove(&id);
            }
            for (partition, held) in offsets.positions {
                if outcome == Outcome::Commit && !held.is_replaced {
                    self.pending.replace(&id, partition, held.order);
                    self.set_position(&id, partition, held.position);
                }
            }
        }
    }

    /// The partitions for which an open transaction holds a pending offset of this group.
    pub fn unstable(&self, id: &GroupId) -> BTreeSet<Partition> {
        let pending = self.pending.by_group.get(id).into_iter().flatten();
        let partitions = pending.flat_map(|(_, offsets)| offsets.positions.keys());
        partitions.copied().collect()
    }
}
