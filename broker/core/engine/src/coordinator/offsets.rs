//! Commits, reads, deletes and expires the offsets of Kafka groups.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::assign::Partition;
use super::change::Change;
use super::consumer::NotCommitted;
use super::core::Coordinator;
use super::group::{Group, GroupId, Members, Position};
use crate::membership::{MemberIdentity, MembershipRefused};

/// The largest metadata of a committed offset, in bytes.
pub const METADATA_BYTES_MAX: usize = 4096;

/// How long a group without members and offsets is kept. Kafka removes such groups at this interval.
const UNUSED_GROUP_MS: u64 = 10 * 60_000;

/// A request to commit offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetCommit {
    /// The member. Its id is empty for a client that commits without joining the group.
    pub who: MemberIdentity,
    /// The classic generation or the member's epoch. Negative for a client that has not joined.
    pub generation: i64,
    /// The offsets to commit.
    pub positions: Vec<(Partition, Position)>,
}

impl OffsetCommit {
    pub(super) fn changes(&self, id: &GroupId) -> Vec<Change> {
        let change = |(partition, position): &(Partition, Position)| Change::Position {
            group_id: id.clone(),
            partition: *partition,
            position: Some(position.clone()),
        };
        self.positions.iter().map(change).collect()
    }
}

impl Coordinator {
    /// Checks a commit and returns the changes to write. They take effect in [`Self::apply`].
    ///
    /// # Errors
    /// Why the commit is refused. Nothing changed.
    pub fn commit(
        &self,
        id: &GroupId,
        request: &OffsetCommit,
    ) -> Result<Vec<Change>, NotCommitted> {
        self.check_commit(id, request)?;
        Ok(request.changes(id))
    }

    pub(super) fn check_commit(
        &self,
        id: &GroupId,
        request: &OffsetCommit,
    ) -> Result<(), NotCommitted> {
        match self.groups.get(id).map(|group| &group.members) {
            None if request.generation < 0 => self.may_create(id)?,
            None => {
                let named = u32::try_from(request.generation).unwrap_or(u32::MAX);
                return Err(MembershipRefused::IllegalGeneration { current: 0, named }.into());
            }
            Some(Members::Classic(classic)) => {
                let outside =
                    request.generation < 0 && (classic.is_empty() || request.who.member.is_empty());
                let generation = (!outside).then(|| u32::try_from(request.generation).unwrap_or(0));
                classic.may_commit(&request.who, generation)?;
            }
            Some(Members::Consumer(consumer)) => {
                consumer.may_commit(&request.who, request.generation)?;
            }
        }
        Ok(())
    }

    /// The positions of a group, or `None` if it does not exist.
    pub fn positions(&self, id: &GroupId) -> Option<&BTreeMap<Partition, Position>> {
        self.groups.get(id).map(|group| &group.positions)
    }

    /// Checks the member and epoch of a request to fetch offsets.
    pub fn may_ask(
        &self,
        id: &GroupId,
        who: &MemberIdentity,
        epoch: i64,
    ) -> Result<(), NotCommitted> {
        match self.groups.get(id).map(|group| &group.members) {
            Some(Members::Consumer(consumer)) if epoch >= 0 => consumer.may_commit(who, epoch),
            Some(_) | None => Ok(()),
        }
    }

    /// The changes that delete a group's positions in `partitions`.
    pub fn forget_positions(
        &self,
        id: &GroupId,
        partitions: &[Partition],
    ) -> Result<Vec<Change>, NotCommitted> {
        let known = self.groups.get(id).ok_or(NotCommitted::NoGroup)?;
        let there = partitions
            .iter()
            .filter(|partition| known.positions.contains_key(partition));
        Ok(there.map(|partition| deleted(id, *partition)).collect())
    }

    /// The changes that delete a group. Offsets that open transactions hold for the group never take effect.
    ///
    /// # Errors
    /// [`NotCommitted::NoGroup`], or the group still has members.
    pub fn delete(&self, id: &GroupId) -> Result<Vec<Change>, NotCommitted> {
        let known = self.groups.get(id).ok_or(NotCommitted::NoGroup)?;
        if !known.members.is_empty() {
            return Err(MembershipRefused::RebalanceInProgress.into());
        }
        let pending = self.unstable(id).into_iter().map(|it| deleted(id, it));
        Ok(pending.chain(delete_group(id, known)).collect())
    }

    /// The changes that delete unused groups, and positions in streams that no longer exist. A group with positions is
    /// deleted only to make room for new groups.
    pub fn sweep(&self, now: TimeMs, exists: &dyn Fn(&str, u64) -> bool) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut expired = Vec::new();
        let mut of_tenants = BTreeMap::<&str, usize>::new();
        for (id, known) in &self.groups {
            let mut keep_ms = self.options().retention_ms;
            if known.positions.is_empty() {
                keep_ms = keep_ms.min(UNUSED_GROUP_MS);
            }
            let is_unused = known.members.is_empty() && !self.pending.has(id);
            if is_unused && known.empty_since.0.saturating_add(keep_ms) <= now.0 {
                if known.positions.is_empty() {
                    changes.extend(delete_group(id, known));
                    continue;
                }
                expired.push((id, known));
            }
            *of_tenants.entry(id.tenant.as_str()).or_default() += 1;
            let gone = known.positions.keys();
            let gone = gone.filter(|partition| !exists(&id.tenant, partition.number));
            changes.extend(gone.map(|partition| deleted(id, *partition)));
        }
        let mut all: usize = of_tenants.values().sum();
        expired.sort_by_key(|(_, known)| known.empty_since.0);
        for (id, known) in expired {
            let of_tenant = of_tenants.entry(id.tenant.as_str()).or_default();
            if self.options().is_crowded(*of_tenant, all) {
                changes.extend(delete_group(id, known));
                *of_tenant = of_tenant.saturating_sub(1);
                all = all.saturating_sub(1);
            }
        }
        changes
    }
}

fn deleted(group_id: &GroupId, partition: Partition) -> Change {
    Change::Position {
        group_id: group_id.clone(),
        partition,
        position: None,
    }
}

/// The changes that delete a group. The group's own record is deleted last, so that no offset or member outlives the
/// group. The changes also delete former members whose removal may not have reached the log.
fn delete_group(id: &GroupId, known: &Group) -> Vec<Change> {
    let positions = known.positions.keys();
    let mut changes: Vec<Change> = positions.map(|partition| deleted(id, *partition)).collect();
    let members = known.unsure.iter().cloned();
    changes.extend(members.map(|member| Change::Member {
        group_id: id.clone(),
        member,
        kept: None,
    }));
    changes.push(Change::Group {
        group_id: id.clone(),
        kept: None,
    });
    changes
}
