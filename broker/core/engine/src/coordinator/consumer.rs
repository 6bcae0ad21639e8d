//! Assigns partitions to the members of a KIP-848 or native group.
//!
//! There are three epochs. The group epoch grows when the members or their subscriptions change. The target epoch is
//! the group epoch at which the assignment was last computed. A member reaches the target epoch once it has given up
//! every partition outside its target. A partition goes to a new member only after its previous owner has given it up,
//! so it never has two owners. A heartbeat with a wrong epoch is refused.
//!
//! Every change to a member is stored as a [`MemberRecord`], because a member that does not notice a broker's restart
//! keeps working on its partitions. The caller must write the members that [`Consumer::touched`] returns to the log
//! before it answers them.

mod classic;
mod member;
mod native;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use felix_model::TimeMs;

pub use self::classic::ClassicSession;
use self::member::Member;
pub use self::member::MemberRecord;
pub use self::native::{
    NativeAssignment, NativeCall, NativeMember, NativeRequest, NativeSession, Origin,
};
pub use self::types::{
    Beat, ConsumerMemberView, ConsumerOptions, ConsumerState, HeartbeatRefused, MemberAssignment,
    NotCommitted, Pattern, Topic, TopicName,
};
use super::assign::{Assignor, MemberInterest, Partition, share_out};
use crate::membership::{MemberId, MemberIdentity, MembershipRefused};

/// A group whose partitions the broker assigns.
#[derive(Debug)]
pub struct Consumer {
    options: ConsumerOptions,
    epoch: u32,
    target_epoch: u32,
    members: BTreeMap<MemberId, Member>,
    instances: BTreeMap<MemberId, MemberId>,
    /// Members that changed since the last call of [`Self::touched`].
    touched: BTreeSet<MemberId>,
    /// Native members get no shards before this time, because others may be about to join.
    assign_from: TimeMs,
}

impl Consumer {
    /// Creates an empty group at `epoch`.
    pub fn new(options: ConsumerOptions, epoch: u32) -> Self {
        Self {
            options,
            epoch,
            target_epoch: epoch,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            touched: BTreeSet::new(),
            assign_from: TimeMs::ZERO,
        }
    }

    /// The group's epoch.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// The epoch of the target assignment.
    pub fn target_epoch(&self) -> u32 {
        self.target_epoch
    }

    /// Whether the group has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The group's state.
    pub fn state(&self) -> ConsumerState {
        let settled = |member: &Member| {
            member.kept.epoch == self.target_epoch && member.kept.assigned == member.kept.target
        };
        if self.members.is_empty() {
            ConsumerState::Empty
        } else if self.epoch == self.target_epoch && self.members.values().all(settled) {
            ConsumerState::Stable
        } else {
            ConsumerState::Reconciling
        }
    }

    /// The assignor that most members ask for.
    pub fn assignor(&self) -> Assignor {
        let wanted = self.members.values();
        let wanted = wanted.filter_map(|member| member.kept.assignor);
        let mut votes: BTreeMap<Assignor, u32> = BTreeMap::new();
        for assignor in wanted {
            *votes.entry(assignor).or_default() += 1;
        }
        let most = votes.into_iter().rev().max_by_key(|(_, count)| *count);
        most.map(|(assignor, _)| assignor).unwrap_or_default()
    }

    /// The members, by id.
    pub fn members(&self) -> impl Iterator<Item = ConsumerMemberView> + '_ {
        self.members.iter().map(|(id, member)| member.view(id))
    }

    /// A member's pattern, and the version of the lookup that last resolved it.
    pub fn pattern_of(&self, id: &MemberId) -> Option<(&str, Option<u64>)> {
        let member = self.members.get(id)?;
        Some((
            member.kept.pattern.as_ref()?.text.as_str(),
            member.looked_up,
        ))
    }

    /// Whether any member subscribes to the stream with this number.
    pub fn reads(&self, number: u64) -> bool {
        self.topics().any(|topic| topic.number == number)
    }

    fn topics(&self) -> impl Iterator<Item = &Topic> {
        let members = self.members.values();
        members.flat_map(|member| member.kept.reads.values().flatten())
    }

    /// When [`Self::pass`] must next be called to handle timeouts.
    pub fn next_deadline(&self) -> Option<TimeMs> {
        let members = self.members.values();
        members
            .flat_map(|member| [Some(member.expires), member.revoke_until])
            .flatten()
            .min()
    }

    /// Removes members whose session has expired or that are late in giving up partitions.
    pub fn pass(&mut self, now: TimeMs) {
        self.end_native_revocations(now);
        let late = |member: &Member| {
            member.expires <= now || member.revoke_until.is_some_and(|until| until <= now)
        };
        let lost: Vec<MemberId> = self
            .members
            .iter()
            .filter(|(_, member)| late(member))
            .map(|(id, _)| id.clone())
            .collect();
        for id in &lost {
            self.remove(id);
        }
        if !lost.is_empty() {
            self.share_out();
        }
    }

    /// Handles a heartbeat. `find` resolves stream names.
    ///
    /// # Errors
    /// Why the heartbeat is refused.
    pub fn beat(
        &mut self,
        now: TimeMs,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
    ) -> Result<MemberAssignment, HeartbeatRefused> {
        self.pass(now);
        if beat.epoch < 0 {
            return self.leave(now, &beat);
        }
        let id = beat.who.member.clone();
        let before = self.kept(&id).cloned();
        let is_full = beat.epoch == 0;
        let changed = if is_full {
            self.join(now, beat, find)?
        } else {
            self.renew(now, beat, find)?
        };
        if changed {
            self.epoch += 1;
            self.share_out();
        }
        let held = self.reconcile(now, &id, is_full);
        if self.kept(&id) != before.as_ref() {
            self.touched.insert(id);
        }
        held
    }

    /// Checks that a member may commit offsets. The member's previous epoch is accepted too. A member commits just
    /// before it gives up partitions, and at that point it may not know its new epoch yet.
    pub fn may_commit(&self, who: &MemberIdentity, epoch: i64) -> Result<(), NotCommitted> {
        if epoch < 0 && who.member.is_empty() {
            return match self.members.is_empty() {
                true => Ok(()),
                false => Err(MembershipRefused::UnknownMember.into()),
            };
        }
        let member = self
            .members
            .get(&who.member)
            .ok_or(MembershipRefused::UnknownMember)?;
        if member.kept.classic.is_some() && epoch != i64::from(member.kept.epoch) {
            let current = member.kept.epoch;
            let named = u32::try_from(epoch).unwrap_or(u32::MAX);
            return Err(MembershipRefused::IllegalGeneration { current, named }.into());
        }
        let known = [member.kept.epoch, member.kept.epoch_before].map(i64::from);
        if known.contains(&epoch) {
            return Ok(());
        }
        let current = member.kept.epoch.into();
        Err(NotCommitted::StaleEpoch { current })
    }

    /// Adds a new or restarted member. Returns whether the assignment must be recomputed.
    fn join(
        &mut self,
        now: TimeMs,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
    ) -> Result<bool, HeartbeatRefused> {
        let rebalance_ms = beat.rebalance_ms.filter(|_| beat.is_complete_join());
        let rebalance_ms = rebalance_ms.ok_or(HeartbeatRefused::Incomplete)?;
        let who = &beat.who;
        let (pattern, looked_up) = beat.pattern.unzip();
        let mut subscribed = MemberRecord::default();
        subscribed.subscribe(beat.reads, pattern, find);
        let MemberRecord { reads, pattern, .. } = subscribed;
        let before = who
            .instance
            .as_ref()
            .and_then(|instance| self.instances.get(instance))
            .cloned();
        let away = before.filter(|before| *before != who.member);
        // A static member of the classic protocol sends no leave request when it stops, so its instance id can always
        // be taken over.
        let is_released = |member: &MemberRecord| member.is_away || member.classic.is_some();
        if let Some(before) = &away
            && !self.kept(before).is_some_and(is_released)
        {
            return Err(HeartbeatRefused::Unreleased);
        }
        let own = self.members.remove(&who.member);
        if away.is_none() && own.is_none() && self.members.len() >= self.options.members_max {
            let limit = self.options.members_max;
            return Err(MembershipRefused::Full { limit }.into());
        }
        if let Some(own) = &own {
            self.release_instance(&who.member, &own.kept, who.instance.as_ref());
        }
        // The member id and the instance id may each have an assignment. If so, keep the instance's assignment and
        // redistribute the member's partitions.
        let gives_up = away.is_some() && own.is_some();
        let known = match away {
            Some(before) => {
                // The instance gets its assignment back under its new member id, without a rebalance.
                self.touched.insert(before.clone());
                self.members.remove(&before)
            }
            None => own,
        };
        let same = !gives_up
            && known.as_ref().is_some_and(|known| {
                known.kept.reads == reads && known.kept.assignor == beat.assignor
            });
        let target = known.map(|known| known.kept.target);
        if let Some(instance) = &who.instance {
            self.instances.insert(instance.clone(), who.member.clone());
        }
        self.members.insert(
            who.member.clone(),
            Member {
                kept: MemberRecord {
                    instance: who.instance.clone(),
                    rack: beat.rack,
                    rebalance_ms,
                    reads,
                    pattern,
                    assignor: beat.assignor,
                    client: beat.client,
                    host: beat.host,
                    epoch: 0,
                    epoch_before: 0,
                    is_away: false,
                    native: None,
                    classic: None,
                    // A joining member owns nothing, so its earlier partitions are free.
                    assigned: BTreeSet::new(),
                    revoking: BTreeSet::new(),
                    target: target.unwrap_or_default(),
                },
                needs_assignment: true,
                knows_epoch: false,
                expires: now.plus(self.options.session_ms),
                revoke_until: None,
                origin: None,
                looked_up,
            },
        );
        Ok(!same)
    }

    /// Handles the heartbeat of a current member. Returns whether the assignment must be recomputed.
    fn renew(
        &mut self,
        now: TimeMs,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
    ) -> Result<bool, HeartbeatRefused> {
        if let Some(instance) = &beat.who.instance {
            match self.instances.get(instance) {
                None => return Err(MembershipRefused::UnknownMember.into()),
                Some(id) if *id != beat.who.member => return Err(MembershipRefused::Fenced.into()),
                Some(_) => {}
            }
        }
        let session_ms = self.options.session_ms;
        let member = self
            .members
            .get_mut(&beat.who.member)
            .filter(|member| member.kept.classic.is_none())
            .ok_or(MembershipRefused::UnknownMember)?;
        member.check_epoch(beat.epoch, beat.held.as_ref())?;
        member.expires = now.plus(session_ms);
        if let Some(held) = beat.held {
            member.update_owned(&held);
        }
        let (pattern, looked_up) = beat.pattern.unzip();
        member.looked_up = looked_up.or(member.looked_up);
        let kept = &mut member.kept;
        kept.rebalance_ms = beat.rebalance_ms.unwrap_or(kept.rebalance_ms);
        kept.rack = beat.rack.or_else(|| kept.rack.take());
        let mut changed = kept.subscribe(beat.reads, pattern, find);
        if beat.assignor.is_some() {
            changed |= kept.assignor != beat.assignor;
            kept.assignor = beat.assignor;
        }
        Ok(changed)
    }

    fn leave(&mut self, now: TimeMs, beat: &Beat) -> Result<MemberAssignment, HeartbeatRefused> {
        let id = &beat.who.member;
        let session_ms = self.options.session_ms;
        let member = self
            .members
            .get_mut(id)
            .ok_or(MembershipRefused::UnknownMember)?;
        if beat.epoch == -2 && member.kept.instance.is_some() {
            member.kept.is_away = true;
            self.touched.insert(id.clone());
            member.revoke_until = None;
            member.expires = now.plus(session_ms);
        } else {
            self.remove(id);
            self.share_out();
        }
        Ok(MemberAssignment {
            epoch: beat.epoch,
            assigned: None,
        })
    }

    fn remove(&mut self, id: &MemberId) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        self.touched.insert(id.clone());
        self.release_instance(id, &member.kept, None);
        self.epoch += 1;
    }

    /// Frees the member's old instance id, unless its new instance id, `next`, is the same.
    fn release_instance(&mut self, id: &MemberId, old: &MemberRecord, next: Option<&MemberId>) {
        if let Some(instance) = &old.instance
            && next != Some(instance)
            && self.instances.get(instance) == Some(id)
        {
            self.instances.remove(instance);
        }
    }

    /// Recomputes the target assignment. Returns whether it changed.
    fn share_out(&mut self) -> bool {
        // Members may have seen different shard counts for the same stream. Use the largest.
        let mut widths: BTreeMap<u64, u32> = BTreeMap::new();
        for topic in self.topics() {
            let width = widths.entry(topic.number).or_default();
            *width = topic.width.max(*width);
        }
        let wishes: Vec<MemberInterest> = self.members.values().map(Member::wish).collect();
        let shares = share_out(self.assignor(), &widths, &wishes);
        let mut changed = false;
        for ((id, member), share) in self.members.iter_mut().zip(shares) {
            if member.kept.target != share {
                member.kept.target = share;
                self.touched.insert(id.clone());
                changed = true;
            }
        }
        self.target_epoch = self.epoch;
        changed
    }

    /// Moves a member towards its target assignment, and returns the partitions that it may own now.
    fn reconcile(
        &mut self,
        now: TimeMs,
        id: &MemberId,
        is_full: bool,
    ) -> Result<MemberAssignment, HeartbeatRefused> {
        // Only a member that lacks some of its target needs to know what the others own.
        let taken = match self.kept(id) {
            Some(kept) if !kept.target.is_subset(&kept.assigned) => self.held_by_others(id),
            Some(_) | None => BTreeSet::new(),
        };
        let target_epoch = self.target_epoch;
        let member = self
            .members
            .get_mut(id)
            .ok_or(MembershipRefused::UnknownMember)?;
        let mut news = is_full || std::mem::take(&mut member.needs_assignment);
        news |= member.approach(now, target_epoch, &taken);
        Ok(MemberAssignment {
            epoch: member.kept.epoch.into(),
            assigned: news.then(|| member.kept.assigned.clone()),
        })
    }

    fn held_by_others(&self, id: &MemberId) -> BTreeSet<Partition> {
        self.owners()
            .filter(|(owner, _)| *owner != id)
            .map(|(_, partition)| partition)
            .collect()
    }

    /// The record to store for a member, or `None` if it is not in the group.
    pub(super) fn kept(&self, id: &MemberId) -> Option<&MemberRecord> {
        self.members.get(id).map(|member| &member.kept)
    }

    /// Takes the ids of the members that changed or left since the last call.
    pub fn touched(&mut self) -> BTreeSet<MemberId> {
        std::mem::take(&mut self.touched)
    }

    /// Replays a member's record. `None` removes the member.
    ///
    /// If two members' records claim a partition or an instance id, the later record wins. Such a conflict means that
    /// the earlier owner gave it up, but the record of that change never reached the log.
    pub(super) fn restore(&mut self, id: &MemberId, kept: Option<MemberRecord>) {
        let Some(kept) = kept else {
            if let Some(gone) = self.members.remove(id) {
                self.release_instance(id, &gone.kept, None);
            }
            return;
        };
        for (_, other) in self.members.iter_mut().filter(|(other, _)| *other != id) {
            other.lose(&kept.assigned);
            other.lose(&kept.revoking);
        }
        if let Some(old) = self.members.remove(id) {
            self.release_instance(id, &old.kept, kept.instance.as_ref());
        }
        if let Some(instance) = &kept.instance
            && let Some(before) = self.instances.insert(instance.clone(), id.clone())
            && before != *id
        {
            self.members.remove(&before);
            self.touched.insert(before);
        }
        self.members.insert(id.clone(), Member::restored(kept));
    }

    /// Restores the group's epoch from the log, so that no epoch is given out twice.
    pub(super) fn restore_epoch(&mut self, epoch: u32) {
        self.epoch = self.epoch.max(epoch);
        self.target_epoch = self.epoch;
    }

    /// Starts serving the group. Restarts every member's session, because members could not send
    /// heartbeats while the group was not served.
    pub(super) fn resume(&mut self, now: TimeMs) {
        for member in self.members.values_mut() {
            member.resume(now, self.options.session_ms);
        }
        // If any member records never reached the log, the restored assignment may be incomplete. Otherwise recomputing
        // it changes nothing.
        if self.share_out() {
            self.epoch += 1;
            self.target_epoch = self.epoch;
        }
    }

    /// Each owned partition with its owner, so that tests can check that no partition has two owners.
    pub fn owners(&self) -> impl Iterator<Item = (&MemberId, Partition)> {
        self.members.iter().flat_map(|(id, member)| {
            let held = member.kept.assigned.union(&member.kept.revoking);
            held.map(move |partition| (id, *partition))
        })
    }
}
