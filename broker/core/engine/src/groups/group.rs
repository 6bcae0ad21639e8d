//! One running group: its durable state, and the state that lives only in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::added::Inheritance;
use super::core::{Core, GroupId, LeaseId, PendingDeadLetter, Reading, Timer, WaitingPoll};
use super::feed::Feed;
use super::fold::{Fold, Phase};
use super::io::Effect;
use super::limits;
use super::log::Change;
use super::ranges::Run;
use super::request::{Description, GroupName, GroupReply, Holder, Settle, SettleRefused, Ticket};
use super::reservations::ParkedClaim;
use super::sharing::Sharing;
use super::suspects::{Isolation, Suspects};

/// A placeholder for a claim's worker after a restart, when its name is no longer known. Any worker may settle these
/// claims.
pub(super) const UNKNOWN_HOLDER: Holder = Holder {
    connection: 0,
    member: None,
};

/// One group of a shard.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) name: GroupName,
    pub(super) fold: Fold,
    /// Unfinished records that can be delivered at once.
    pub(super) owed: BTreeSet<u64>,
    /// Unfinished records that wait for an earlier record with the same key.
    pub(super) blocked: BTreeSet<u64>,
    /// Whether records of the backlog are being read.
    pub(super) is_refilling: bool,
    pub(super) suspects: Suspects,
    /// How many records are claimed by workers or reserved by transactions.
    pub(super) claimed: usize,
    /// For each record that a transaction has reserved, the claim that a worker had on it.
    pub(super) parked: BTreeMap<u64, ParkedClaim>,
    /// Requests that would settle a reserved record. They wait until its transaction ends.
    pub(super) deferred: Vec<(Ticket, Settle)>,
    /// Acks below this offset are accepted even for records not handed out yet, because they may have been handed out
    /// before a restart.
    pub(super) inherited: u64,
    /// How many unfinished records retention removed.
    pub(super) trimmed: u64,
    /// How many offsets retention removed before they were delivered. The next new record that is delivered reports
    /// this count.
    pub(super) skipped: u64,
    /// The stream's start when the group was last trimmed.
    trimmed_below: u64,
    /// The stream's tail when the group last had no new record to take.
    caught_up_to: u64,
    pub(super) waiting: VecDeque<WaitingPoll>,
    pub(super) feed: Option<Feed>,
    /// For each member, the newest connection that has reclaimed the member's earlier claims.
    pub(super) reclaimed: BTreeMap<Arc<[u8]>, u64>,
    /// The time of the last request.
    pub(super) used: TimeMs,
    /// Whether a worker that keeps the order of keys has polled since the shard was opened.
    pub(super) has_ordered_claims: bool,
    pub(super) sharing: Sharing,
    pub(super) inheritance: Inheritance,
}

impl Group {
    pub(super) fn new(id: GroupId, name: GroupName, fold: Fold, core: &Core) -> Self {
        let has_ordered_claims = fold.order.iter().len() > 0 || !fold.backlog.is_empty();
        Self {
            id,
            name,
            fold,
            has_ordered_claims,
            owed: BTreeSet::new(),
            blocked: BTreeSet::new(),
            is_refilling: false,
            suspects: Suspects::default(),
            claimed: 0,
            parked: BTreeMap::new(),
            deferred: Vec::new(),
            inherited: core.moment.tail.0,
            trimmed: 0,
            skipped: 0,
            trimmed_below: 0,
            caught_up_to: 0,
            waiting: VecDeque::new(),
            feed: None,
            reclaimed: BTreeMap::new(),
            used: core.now(),
            sharing: Sharing::default(),
            inheritance: Inheritance::default(),
        }
    }

    /// Restores the unfinished records after a restart. Each is queued for redelivery, keeps its delay, or stays
    /// claimed for the worker that may still be processing it.
    pub(super) fn restore(&mut self, core: &mut Core) {
        core.open += self.fold.open.len();
        core.error_bytes += self.fold.notes.error_bytes;
        core.reason_bytes += self.fold.reason_bytes;
        let settings = self.settings();
        let keeps_claims = settings.shared || settings.max_running.is_some();
        let mut owed = Vec::new();
        let mut running = Vec::new();
        // Cap the delay. If it was stored while the clock ran ahead, it could exceed the longest delay allowed.
        let latest = core.now().plus(limits::DELAY_MS_MAX);
        for (&offset, open) in &mut self.fold.open {
            match &mut open.state {
                Phase::Resting(due) => {
                    *due = (*due).min(latest);
                    core.set_timer(*due, Timer::Rest(self.id, offset));
                }
                Phase::Reserved(_) => {
                    let ms = u64::from(keeps_claims) * limits::RESTORED_CLAIM_MS;
                    let claim = ParkedClaim::of_unknown_holder(core.now().plus(ms));
                    self.parked.insert(offset, claim);
                    self.claimed += 1;
                }
                Phase::Owed if keeps_claims && open.attempts > 0 => running.push(offset),
                Phase::Owed | Phase::Fetching(_) | Phase::Claimed(_) | Phase::Burying => {
                    open.unanswered = open.attempts.min(1);
                    owed.push(offset);
                }
            }
        }
        self.owe(core, owed);
        if !running.is_empty() {
            self.claim(core, UNKNOWN_HOLDER, limits::RESTORED_CLAIM_MS, &running);
        }
    }

    /// Claims records for `holder` under one lease that lasts `ms` milliseconds.
    pub(super) fn claim(
        &mut self,
        core: &mut Core,
        holder: Holder,
        ms: u64,
        offsets: &[u64],
    ) -> LeaseId {
        self.claimed += offsets.len();
        let lease = core.lease(self.id, holder, ms, offsets.to_vec());
        for offset in offsets {
            if let Some(open) = self.fold.open.get_mut(offset) {
                open.state = Phase::Claimed(lease);
                open.claimed_at.get_or_insert(core.moment.wall);
            }
        }
        lease
    }

    /// Writes a change to the group log and applies it. First call [`Self::leave`] for every open record that the
    /// change removes.
    pub(super) fn commit(&mut self, core: &mut Core, change: &Change) {
        if core.queue.is_unused() {
            self.write(core, change);
        } else {
            self.commit_to_queue(core, change);
        }
    }

    /// Like [`Self::commit`], but notes no job's end. Returns the change's offset in the group log.
    pub(super) fn write(&mut self, core: &mut Core, change: &Change) -> u64 {
        let before = self.fold.open.len();
        let error_bytes = self.fold.notes.error_bytes;
        let reason_bytes = self.fold.reason_bytes;
        let now = core.wall();
        let key = self.name.as_str().as_bytes();
        let at = core
            .group_log
            .push_change(now, key, change, &mut core.effects);
        self.fold.apply(change, at, now);
        let has_passed = |offset| self.fold.has_passed(offset);
        (core.queue.table).apply_change(&self.name, change, at, has_passed);
        for offset in &self.fold.order.unblocked {
            if self.blocked.remove(offset) {
                self.owed.insert(*offset);
            }
        }
        core.open = (core.open + self.fold.open.len()).saturating_sub(before);
        core.error_bytes =
            (core.error_bytes + self.fold.notes.error_bytes).saturating_sub(error_bytes);
        core.reason_bytes =
            (core.reason_bytes + self.fold.reason_bytes).saturating_sub(reason_bytes);
        at
    }

    /// Removes an open record from the redelivery queue, its delay timer, its claim or its reservation.
    pub(super) fn leave(&mut self, core: &mut Core, offset: u64) {
        let Some(open) = self.fold.open.get_mut(&offset) else {
            return;
        };
        match std::mem::replace(&mut open.state, Phase::Owed) {
            Phase::Owed => {
                self.owed.remove(&offset);
                self.blocked.remove(&offset);
            }
            Phase::Resting(due) => core.clear_timer(due, Timer::Rest(self.id, offset)),
            Phase::Claimed(lease) => self.unclaim(core, lease),
            Phase::Reserved(_) => {
                self.parked.remove(&offset);
                self.claimed = self.claimed.saturating_sub(1);
            }
            Phase::Fetching(_) | Phase::Burying => {}
        }
    }

    fn unclaim(&mut self, core: &mut Core, lease: LeaseId) {
        self.claimed = self.claimed.saturating_sub(1);
        core.release(lease);
    }

    /// Queues open records for redelivery. Those without attempts left become dead letters.
    pub(super) fn owe(&mut self, core: &mut Core, offsets: impl IntoIterator<Item = u64>) {
        let limit = self.attempts_max(core);
        let is_full = self.no_room_for_letter(core).is_some();
        let mut burials = Vec::new();
        let mut later = Vec::new();
        for offset in offsets {
            let Some(open) = self.fold.open.get_mut(&offset) else {
                continue;
            };
            if open.attempts >= limit && is_full {
                later.push(offset);
            } else if open.attempts >= limit {
                burials.push(PendingDeadLetter {
                    offset,
                    reason: attempts_reason(open.attempts),
                    waiter: None,
                });
            } else {
                open.state = Phase::Owed;
                self.suspects.set_rule(offset, Isolation::of(open, limit));
                match self.fold.order.previous(offset) {
                    Some(_) => self.blocked.insert(offset),
                    None => self.owed.insert(offset),
                };
            }
        }
        self.bury(core, burials);
        // There is no room for more dead letters. Try again later, and do not read the records until then.
        let due = core.now().plus(limits::BURY_AGAIN_MS);
        for offset in later {
            self.rest(core, offset, due);
        }
    }

    /// Delays a record's redelivery until `due`.
    pub(super) fn rest(&mut self, core: &mut Core, offset: u64, due: TimeMs) {
        if let Some(open) = self.fold.open.get_mut(&offset) {
            open.state = Phase::Resting(due);
            core.set_timer(due, Timer::Rest(self.id, offset));
        }
    }

    /// Queues a record whose delay has ended.
    pub(super) fn rested(&mut self, core: &mut Core, offset: u64) {
        let open = self.fold.open.get(&offset);
        if open.is_some_and(|open| matches!(open.state, Phase::Resting(_))) {
            self.owe(core, [offset]);
            self.serve(core);
        }
    }

    /// Queues the records of an expired lease for redelivery.
    pub(super) fn lapse(&mut self, core: &mut Core, lease: LeaseId, mut offsets: Vec<u64>) {
        let claimed = Some(Phase::Claimed(lease));
        offsets.retain(|offset| self.fold.open.get(offset).map(|open| open.state) == claimed);
        self.suspect(core, &offsets);
        self.serve(core);
    }

    /// Marks records as finished. The ranges in `runs` must be in ascending order.
    pub(super) fn finish(&mut self, core: &mut Core, runs: Vec<Run>) {
        if runs.is_empty() {
            return;
        }
        for offset in runs.iter().copied().flat_map(Run::offsets) {
            self.leave(core, offset);
        }
        self.commit(core, &Change::Finished(runs));
    }

    /// Drops the records that retention removed, and counts them.
    pub(super) fn trim(&mut self, core: &mut Core) {
        let below = core.moment.start.0;
        if self.fold.next >= core.moment.visible_end.0.max(below) {
            self.caught_up_to = core.moment.tail.0;
        }
        if below <= self.trimmed_below {
            return;
        }
        self.trimmed_below = below;
        let lost: Vec<u64> = self.fold.lost_below(below).collect();
        let lost_count = lost.len() as u64 + self.fold.backlog.count_below(below);
        if lost_count == 0 && self.fold.next >= below {
            return;
        }
        self.trimmed += lost_count;
        for offset in lost {
            self.leave(core, offset);
        }
        // A group without a stored position begins at the stream's start, so it has lost nothing.
        if self.fold.persisted {
            // The offsets below `caught_up_to` that were never handed out hold only markers and aborted batches, so
            // they do not count as trimmed.
            let never = self.never_handed_out(below);
            let caught_up_to = below.min(self.caught_up_to);
            let empty = core.skipped_in(self.fold.next.max(caught_up_to)..below);
            self.trimmed += (never - self.never_handed_out(caught_up_to)).saturating_sub(empty);
            self.skipped += never;
            self.commit(core, &Change::Skipped { below });
        } else {
            self.fold.next = self.fold.next.max(below);
        }
        if self.feed.as_ref().is_some_and(|feed| feed.position < below) {
            self.drop_feed(core);
        }
    }

    /// How many offsets below `below` were neither delivered nor finished.
    fn never_handed_out(&self, below: u64) -> u64 {
        let next = self.fold.next;
        let ahead = self.fold.ahead.iter().map(|run| {
            let end = run.start.saturating_add(run.count).min(below);
            end.saturating_sub(run.start.max(next))
        });
        below.saturating_sub(next).saturating_sub(ahead.sum())
    }

    /// Drops every claim, reservation and pending redelivery. Polls that were being served return to the front of the
    /// queue.
    pub(super) fn void(&mut self, core: &mut Core) {
        let open: Vec<u64> = self.fold.open.keys().copied().collect();
        for offset in open {
            self.leave(core, offset);
        }
        self.owed.clear();
        self.is_refilling = false;
        self.suspects = Suspects::default();
        self.claimed = 0;
        self.inherited = 0;
        self.caught_up_to = 0;
        self.skipped = 0;
        self.drop_feed(core);
        let reads: Vec<_> = core
            .reads
            .iter()
            .filter(|(_, reading)| reading.group() == Some(self.id))
            .map(|(&read, _)| read)
            .collect();
        for read in reads.into_iter().rev() {
            match core.reads.remove(&read) {
                // The poll timed out during the read, and its timer may already have fired, so answer it now.
                Some(Reading::Poll { waiting, .. }) if waiting.deadline <= core.now() => {
                    self.answer_empty(core, &waiting);
                }
                Some(Reading::Poll { waiting, .. }) => self.waiting.push_front(waiting),
                Some(Reading::Bury { burials, .. }) => {
                    for burial in burials {
                        core.tell(burial.waiter, Err(SettleRefused::NotHandedOut));
                    }
                }
                Some(
                    Reading::Backlog { .. }
                    | Reading::DeadLetters { .. }
                    | Reading::Schedules { .. }
                    | Reading::Owner(_)
                    | Reading::Job(_)
                    | Reading::Copies(_)
                    | Reading::Schedule(_),
                )
                | None => {}
            }
        }
    }

    pub(super) fn drop_feed(&mut self, core: &mut Core) {
        if let Some(feed) = self.feed.take() {
            core.feeds.remove(&feed.id);
            core.effects.push(Effect::Unfeed { feed: feed.id });
        }
    }

    /// Answers a poll with nothing.
    pub(super) fn answer_empty(&mut self, core: &mut Core, waiting: &WaitingPoll) {
        core.polls.remove(&waiting.ticket);
        core.clear_timer(waiting.deadline, Timer::Wait(self.id, waiting.ticket));
        core.answer(waiting.ticket, GroupReply::Records(Vec::new()));
    }

    pub(super) fn describe(&self, core: &Core) -> Description {
        let tail = core.moment.tail;
        let open = self.fold.open.len();
        let ahead: u64 = self.fold.ahead.iter().map(|run| run.count).sum();
        let first_new = self.fold.next.max(core.moment.start.0);
        let end = core.moment.visible_end.0;
        let never = end.saturating_sub(first_new + core.skipped_in(first_new..end));
        Description {
            group: self.name.clone(),
            committed: self.fold.persisted.then(|| Offset(self.fold.position())),
            next: Offset(self.fold.next),
            tail,
            in_flight: self.claimed as u64,
            owed: open.saturating_sub(self.claimed + self.blocked.len()) as u64,
            dead_letters: self.fold.dead_letters.len() as u64,
            lag: open as u64 + self.fold.backlog.len() + never.saturating_sub(ahead),
            trimmed: self.trimmed,
            waiting: self.waiting.len() as u64,
            is_paused: self.fold.notes.is_paused,
        }
    }

    /// Whether the group can be dropped from memory without loss.
    pub(super) fn is_empty(&self) -> bool {
        !self.fold.persisted && self.fold.open.is_empty() && self.waiting.is_empty()
    }
}

impl Reading {
    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Poll { group, .. } | Self::Bury { group, .. } | Self::Backlog { group, .. } => {
                Some(*group)
            }
            Self::DeadLetters { .. }
            | Self::Schedules { .. }
            | Self::Owner(_)
            | Self::Job(_)
            | Self::Copies(_)
            | Self::Schedule(_) => None,
        }
    }
}

pub(super) fn attempts_reason(attempts: u32) -> Arc<str> {
    format!("handed out {attempts} times and never finished").into()
}
