//! The consumer groups of one shard, and the records scheduled for it, as a state machine.
//!
//! A group is a position that several workers share. It hands out records, tracks their claims, and advances as they
//! are finished. Deliveries, attempts, acks and dead letters are written to the *group log*, a second log beside the
//! stream's, before the client is answered. Claims live only in memory, so after a restart their records are
//! redelivered at once and keep their attempts. Shared groups and those with a limit on running jobs first give their
//! workers time to renew.
//!
//! [`Groups::handle`] takes one [`Input`] and pushes the resulting [`Effect`]s. [`Groups::finish`] ends a turn and
//! writes its changes to the group log as one batch. An answer is sent once every earlier change is committed.
//!
//! `fold.rs` holds the durable state, `log.rs` its format, `serve.rs` polls, `settle.rs` acks, `retry.rs` retries,
//! `select.rs` ordering by key, `settings.rs` a group's limits, and `schedule.rs` scheduled records.
//!
//! The guarantees:
//!
//! - An acknowledged record is never handed out again.
//! - Any other record is redelivered until it runs out of attempts, and then becomes a dead letter.
//! - First deliveries come in offset order (for claims, within each key).
//! - A record that no worker can process does not block later ones.
//! - Only records that retention removed are skipped, and they are counted.

mod core;
mod cron;
mod dead_letters;
mod feed;
mod fold;
mod group;
mod io;
mod key_order;
pub mod limits;
mod log;
mod page;
mod ranges;
mod replay;
mod request;
mod retained;
mod retry;
mod schedule;
mod select;
mod serve;
mod settings;
mod settle;

use std::collections::BTreeMap;
use std::ops::Range;

use felix_model::{Generation, Offset, TimeMs};

pub use crate::deprecated::groups::*;
pub use cron::{BadRecurrence, Cron};
pub use io::{Effect, FeedEnd, FeedId, Found, Input, LogKind, Moment, ReadId, Want};
pub use log::GroupLogRefused;
pub use replay::{Keeping, Replay};
pub use request::{
    Answer, BadGroupName, DeadLetterView, Delivery, Description, GroupName, GroupRefused,
    GroupRequest, Holder, Item, Outcome, Poll, ScheduleId, ScheduleView, SeekTo, Settle,
    SettleRefused, Ticket, Verb, Which,
};
pub use retained::{RETAINED_KEYS_MAX, Retained};
pub use schedule::{InDoubt, SCHEDULE_HEADER, schedule_of};
pub use serve::carried_bytes;
pub use settings::ShardSettings;

use self::core::{Core, GroupId, Mode, Reading, Timer, Waiting};
use self::fold::Fold;
use self::group::Group;
use self::log::{Change, kind};
use self::schedule::Schedules;
use crate::options::CommitWhen;
use crate::refused::WriteFailure;

/// The options of a shard's groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    /// When a batch of the group log is committed. It matches the stream's setting.
    pub commit: CommitWhen,
    /// How durable a schedule's `firing` record in the group log must be before the scheduled record is appended to the
    /// stream. Use `Flushed` unless the stream never flushes, because only that prevents a duplicate after a power cut.
    pub fire: CommitWhen,
    /// Written into every batch of the group log.
    pub generation: Generation,
    /// How often a record is handed out before it becomes a dead letter.
    pub attempts_max: u32,
    /// The default duration of a claim, in milliseconds.
    pub visibility_ms: u64,
}

impl GroupOptions {
    /// The defaults for a stream with this commit mode.
    pub fn new(commit: CommitWhen) -> Self {
        Self {
            commit,
            fire: CommitWhen::Flushed,
            generation: Generation::ZERO,
            attempts_max: limits::ATTEMPTS_MAX,
            visibility_ms: limits::VISIBILITY_MS,
        }
    }
}

/// Sums over the groups of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of groups.
    pub groups: u64,
    /// Offsets up to the tail that are not finished, of all groups together.
    pub lag: u64,
    /// Claimed records.
    pub in_flight: u64,
    /// Records waiting to be handed out again.
    pub owed: u64,
    /// Dead letters.
    pub dead_letters: u64,
    /// Polls that wait.
    pub waiting: u64,
    /// Unfinished records that retention removed.
    pub trimmed: u64,
    /// Records scheduled.
    pub schedules: u64,
}

/// The groups of one shard.
#[derive(Debug)]
pub struct Groups {
    core: Core,
    groups: BTreeMap<GroupId, Group>,
    names: BTreeMap<GroupName, GroupId>,
    schedules: Schedules,
    retained: Retained,
    /// The offset of the newest checkpoint in the group log.
    checkpoint: u64,
    /// When to check for idle cursors next.
    idle_at: TimeMs,
    stopped: Option<GroupRefused>,
}

impl Groups {
    /// Handles one input and adds the resulting effects. Call [`Self::finish`] before carrying them out.
    pub fn handle(&mut self, moment: Moment, input: Input, effects: &mut Vec<Effect>) {
        // The effects of recovery come first.
        effects.append(&mut self.core.effects);
        self.core.effects = std::mem::take(effects);
        self.core.observe(moment);
        self.advance(input);
        if self.core.crowded && self.stopped.is_none() {
            self.share();
        }
        *effects = std::mem::take(&mut self.core.effects);
    }

    /// Ends a series of [`Self::handle`] calls, and writes their changes to the group log as one batch.
    pub fn finish(&mut self, effects: &mut Vec<Effect>) {
        if self.stopped.is_none() {
            self.core.group_log.finish(effects);
        }
    }

    /// When to pass in the next [`Input::Timeout`], by the monotonic clock ([`Moment::now`]).
    pub fn next_timeout(&self) -> Option<TimeMs> {
        if self.stopped.is_some() {
            return None;
        }
        let idle = (!self.core.feeds.is_empty()).then_some(self.idle_at);
        let times = [self.core.next_timer(), idle];
        times.into_iter().flatten().min()
    }

    /// When to pass in an [`Input::Timeout`] for the next schedule, by the wall clock ([`Moment::wall`]).
    pub fn next_schedule(&self) -> Option<TimeMs> {
        if self.stopped.is_some() {
            return None;
        }
        self.schedules.next_due()
    }

    /// Pauses or resumes the appending of scheduled records. Pause it while the stream is full, because each failed
    /// attempt would make the group log grow.
    pub fn pause_schedules(&mut self, is_paused: bool) {
        self.schedules.is_paused = is_paused;
    }

    /// Postpones new dead letters, so that the remaining disk space is left for acks.
    pub fn pause_dead_letters(&mut self, is_paused: bool) {
        self.core.are_dead_letters_paused = is_paused;
    }

    /// Sets the ranges of the stream's offsets that hold no record, so that they do not count towards a group's lag.
    pub fn set_skipped(&mut self, skipped: Vec<Range<Offset>>) {
        self.core.skipped = skipped;
    }

    /// Whether the groups have closed or their log has failed. They must then be reopened from the log.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// The end of the group log, including records that are not written yet.
    pub fn group_log_end(&self) -> Offset {
        Offset(self.core.group_log.end())
    }

    /// The shard's retention state, including changes that are not committed yet.
    pub fn retained(&self) -> &Retained {
        &self.retained
    }

    /// Sums over all groups.
    pub fn totals(&self) -> Totals {
        let mut totals = Totals {
            groups: self.groups.len() as u64,
            schedules: self.schedules.len() as u64,
            ..Totals::default()
        };
        for group in self.groups.values() {
            let description = group.describe(&self.core);
            totals.lag += description.lag;
            totals.in_flight += description.in_flight;
            totals.owed += description.owed;
            totals.dead_letters += description.dead_letters;
            totals.waiting += description.waiting;
            totals.trimmed += description.trimmed;
        }
        totals
    }

    /// Every group, by name.
    pub fn descriptions(&self) -> impl Iterator<Item = Description> + '_ {
        self.names
            .values()
            .filter_map(|id| self.groups.get(id))
            .map(|group| group.describe(&self.core))
    }

    fn advance(&mut self, input: Input) {
        if let Some(refused) = self.stopped {
            return self.advance_stopped(&input, refused);
        }
        match input {
            Input::Ask { ticket, ask } => self.ask(ticket, ask),
            Input::Forget { ticket } => self.stop_waiting(ticket),
            Input::Fed { feed, batches } => {
                if let Some(group) = self.fed(feed)
                    && let Some(group) = self.groups.get_mut(&group)
                {
                    if let Some(feed) = &mut group.feed {
                        feed.push(batches);
                    }
                    group.serve(&mut self.core);
                }
            }
            Input::FeedParked { feed } => {
                if let Some(group) = self.fed(feed)
                    && let Some(group) = self.groups.get_mut(&group)
                {
                    group.parked(&mut self.core);
                }
            }
            Input::FeedEnded { feed, why } => {
                if let Some(group) = self.fed(feed)
                    && let Some(group) = self.groups.get_mut(&group)
                {
                    group.feed_ended(&mut self.core, why);
                }
            }
            Input::Read { read, found } => self.was_read(read, found),
            Input::LaneWritten { end } => {
                self.core.written(end);
                self.send_due();
            }
            Input::LaneFlushed { end } => {
                self.core.flush(end);
                self.send_due();
            }
            Input::LaneFailed { why } => self.stop(match why {
                WriteFailure::Full => GroupRefused::StorageFull,
                WriteFailure::Io | WriteFailure::Poisoned => GroupRefused::OutcomeUnknown,
            }),
            Input::Appended { id, outcome } => {
                self.schedules.appended(&mut self.core, id, outcome);
            }
            Input::Timeout => self.timeout(),
            Input::Checkpoint => self.write_checkpoint(),
            Input::Close => {
                self.stop(GroupRefused::Closed);
                self.core.effects.push(Effect::Closed);
            }
        }
    }

    /// Handles an input after the groups have stopped. Every request is refused.
    fn advance_stopped(&mut self, input: &Input, refused: GroupRefused) {
        match input {
            Input::Ask { ticket, .. } => {
                let (ticket, answer) = (*ticket, Answer::Refused(refused.untouched()));
                self.core.effects.push(Effect::Answer { ticket, answer });
            }
            Input::Close => self.core.effects.push(Effect::Closed),
            Input::Forget { .. }
            | Input::Fed { .. }
            | Input::FeedParked { .. }
            | Input::FeedEnded { .. }
            | Input::Read { .. }
            | Input::LaneWritten { .. }
            | Input::LaneFlushed { .. }
            | Input::LaneFailed { .. }
            | Input::Appended { .. }
            | Input::Timeout
            | Input::Checkpoint => {}
        }
    }

    /// Serves the waiting groups round robin while the shard is at its limit of claims or unfinished records. It starts
    /// after the group served last, so that one group cannot keep reusing the capacity that it frees.
    fn share(&mut self) {
        self.core.crowded = false;
        let waiting = |(id, group): (&GroupId, &Group)| (!group.waiting.is_empty()).then_some(*id);
        let mut turns: Vec<GroupId> = self.groups.iter().filter_map(waiting).collect();
        let last = self.core.last;
        let after = turns.partition_point(|id| *id <= last);
        turns.rotate_left(after);
        let mut crowded = false;
        for id in turns {
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            group.serve(&mut self.core);
            group.dismiss(&mut self.core);
            crowded |= std::mem::take(&mut self.core.crowded);
        }
        self.core.crowded = crowded;
    }

    fn fed(&self, feed: FeedId) -> Option<GroupId> {
        self.core.feeds.get(&feed).copied()
    }

    fn stop(&mut self, refused: GroupRefused) {
        self.stopped = Some(refused);
        for group in self.groups.values_mut() {
            group.drop_feed(&mut self.core);
        }
        // Queued writes may still reach the group log, but they can no longer be confirmed.
        self.core.refuse_held(refused);
        let refused = refused.untouched();
        for (ticket, _) in std::mem::take(&mut self.core.polls) {
            // On close, a waiting poll gets an empty answer. The client's next poll finds the shard's new leader.
            let answer = if refused == GroupRefused::Closed {
                Answer::Records(Vec::new())
            } else {
                Answer::Refused(refused)
            };
            self.core.effects.push(Effect::Answer { ticket, answer });
        }
        for (_, reading) in std::mem::take(&mut self.core.reads) {
            if let Reading::DeadLetters { ticket, .. } | Reading::Schedules { ticket, .. } = reading
            {
                let answer = Answer::Refused(refused);
                self.core.effects.push(Effect::Answer { ticket, answer });
            }
        }
    }

    fn ask(&mut self, ticket: Ticket, ask: GroupRequest) {
        match ask {
            GroupRequest::Poll(poll) => self.poll(ticket, poll, Mode::Poll),
            GroupRequest::Wait(poll) => self.poll(ticket, poll, Mode::Wait),
            GroupRequest::Claim { poll, sequential } => {
                let mode = if sequential {
                    Mode::ClaimSequence
                } else {
                    Mode::Claim
                };
                self.poll(ticket, poll, mode);
            }
            GroupRequest::Settings { group } => {
                let settings = self
                    .find(&group)
                    .and_then(|(group, _)| Some(group.fold.settings?.group));
                self.core.answer(ticket, Answer::Settings(settings));
            }
            GroupRequest::SetSettings { group, settings } => {
                self.set_settings(ticket, &group, settings)
            }
            GroupRequest::Policy { group } => {
                let policy = self.find(&group).and_then(|(group, _)| group.fold.policy);
                self.core.answer(ticket, Answer::Policy(policy));
            }
            GroupRequest::SetPolicy { group, policy } => self.set_policy(ticket, &group, policy),
            GroupRequest::Settle(settle) => {
                let count = settle.items.len();
                if count > limits::MOVED_MAX {
                    return self.refuse(ticket, too_many(count));
                }
                let name = settle.group.clone();
                self.with_group(ticket, &name, |group, core| {
                    group.settle(core, ticket, settle);
                });
            }
            GroupRequest::Letters {
                group,
                after,
                limit,
                payloads,
            } => match self.find(&group) {
                Some((group, core)) => {
                    group.list_dead_letters(core, ticket, after, limit, payloads)
                }
                None => {
                    let (letters, more) = (Vec::new(), false);
                    self.core.answer(ticket, Answer::Letters { letters, more });
                }
            },
            GroupRequest::Redrive { group, which } | GroupRequest::Discard { group, which }
                if which.len() > limits::MOVED_MAX =>
            {
                let _ = group;
                self.refuse(ticket, too_many(which.len()));
            }
            GroupRequest::Redrive { group, which } => match self.find(&group) {
                Some((group, core)) => group.redrive(core, ticket, &which),
                None => self.no_dead_letters(ticket, &which),
            },
            GroupRequest::Discard { group, which } => match self.find(&group) {
                Some((group, core)) => group.discard(core, ticket, &which),
                None => self.no_dead_letters(ticket, &which),
            },
            GroupRequest::Seek { group, to, if_new } => self.seek(ticket, &group, to, if_new),
            GroupRequest::Describe { group } => {
                let description = match self.find(&group) {
                    Some((group, core)) => group.describe(core),
                    None => self.unknown(group),
                };
                self.core.answer(ticket, Answer::Description(description));
            }
            GroupRequest::Delete { group } => self.delete(ticket, &group),
            GroupRequest::List { after, limit } => self.list(ticket, after.as_ref(), limit),
            GroupRequest::Schedule { id, due, batch } => {
                self.schedules.add(&mut self.core, ticket, id, due, batch);
            }
            GroupRequest::Recur { id, cron, batch } => {
                let answer = self
                    .schedules
                    .add_recurring(&mut self.core, id, cron, batch);
                self.core
                    .answer(ticket, answer.unwrap_or_else(Answer::Refused));
            }
            GroupRequest::Recurrences => self.core.answer(ticket, self.schedules.recurrences()),
            GroupRequest::Retain(change) => self.retain(ticket, *change),
            GroupRequest::Cancel { id } => self.schedules.cancel(&mut self.core, ticket, &id),
            GroupRequest::Schedules {
                after,
                limit,
                records,
            } => {
                self.schedules
                    .list(&mut self.core, ticket, after, limit, records);
            }
        }
    }

    fn retain(&mut self, ticket: Ticket, change: Retained) {
        let (core, before) = (&mut self.core, self.retained.start);
        let (now, record) = (core.now(), change.encode(kind::RETAINED));
        core.group_log.push_shard(now, &record, &mut core.effects);
        self.retained.merge(change);
        let offset = self.retained.start;
        let moved = offset > before;
        core.answer(ticket, Answer::Position { offset, moved });
    }

    fn refuse(&mut self, ticket: Ticket, refused: GroupRefused) {
        self.core.answer(ticket, Answer::Refused(refused));
    }

    fn no_dead_letters(&mut self, ticket: Ticket, which: &Which) {
        let missing = match which {
            Which::These(offsets) => offsets.clone(),
            Which::All => Vec::new(),
        };
        let (count, left) = (0, 0);
        let answer = Answer::Moved {
            count,
            left,
            missing,
        };
        self.core.answer(ticket, answer);
    }

    fn find(&mut self, name: &GroupName) -> Option<(&mut Group, &mut Core)> {
        let group = self.groups.get_mut(self.names.get(name)?)?;
        Some((group, &mut self.core))
    }

    /// Runs `act` on a group, and creates the group if it is new.
    fn with_group(
        &mut self,
        ticket: Ticket,
        name: &GroupName,
        act: impl FnOnce(&mut Group, &mut Core),
    ) {
        match self.make(name) {
            Ok(id) => {
                if let Some(group) = self.groups.get_mut(&id) {
                    act(group, &mut self.core);
                }
            }
            Err(refused) => self.refuse(ticket, refused),
        }
    }

    fn make(&mut self, name: &GroupName) -> Result<GroupId, GroupRefused> {
        if let Some(id) = self.names.get(name) {
            return Ok(*id);
        }
        let limit = limits::GROUPS_MAX;
        if self.groups.len() >= limit {
            self.forget_empty(TimeMs(u64::MAX));
        }
        if self.groups.len() >= limit {
            return Err(GroupRefused::TooManyGroups { limit });
        }
        let id = GroupId(self.core.name());
        let group = Group::new(id, name.clone(), Fold::default(), &self.core);
        self.groups.insert(id, group);
        self.names.insert(name.clone(), id);
        Ok(id)
    }

    fn poll(&mut self, ticket: Ticket, poll: Poll, mode: Mode) {
        let limit = limits::POLLS_MAX;
        if self.core.polls.len() >= limit {
            return self.refuse(ticket, GroupRefused::TooManyPolls { limit });
        }
        let name = poll.group.clone();
        let deadline = self.core.now();
        let waiting = Waiting {
            ticket,
            poll,
            mode,
            deadline,
        };
        self.with_group(ticket, &name, |group, core| group.poll(core, waiting));
    }

    fn seek(&mut self, ticket: Ticket, name: &GroupName, to: SeekTo, if_new: bool) {
        let Moment { start, tail, .. } = self.core.moment;
        let to = match to {
            SeekTo::Earliest => start,
            SeekTo::Latest => tail,
            SeekTo::Offset(offset) if offset < start || offset > tail => {
                let oldest = start;
                return self.refuse(
                    ticket,
                    GroupRefused::OutOfRange {
                        offset,
                        oldest,
                        tail,
                    },
                );
            }
            SeekTo::Offset(offset) => offset,
        };
        self.with_group(ticket, name, |group, core| {
            group.used = core.now();
            if if_new && (group.fold.persisted || !group.fold.open.is_empty()) {
                let offset = Offset(group.fold.position());
                let moved = false;
                return core.answer(ticket, Answer::Position { offset, moved });
            }
            group.void(core);
            group.commit(core, &Change::Moved { to: to.0 });
            let moved = true;
            core.answer(ticket, Answer::Position { offset: to, moved });
            group.serve(core);
        });
    }

    fn delete(&mut self, ticket: Ticket, name: &GroupName) {
        let mut existed = false;
        if let Some(id) = self.names.remove(name)
            && let Some(mut group) = self.groups.remove(&id)
        {
            let core = &mut self.core;
            existed = group.fold.persisted || !group.fold.open.is_empty();
            group.void(core);
            for waiting in std::mem::take(&mut group.waiting) {
                group.answer_empty(core, &waiting);
            }
            if group.fold.persisted {
                group.commit(core, &Change::Deleted);
            }
        }
        self.core.answer(ticket, Answer::Deleted { existed });
    }

    fn list(&mut self, ticket: Ticket, after: Option<&GroupName>, limit: u32) {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut left = self.names.range((from, Bound::Unbounded));
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        let groups = left
            .by_ref()
            .take(limit)
            .filter_map(|(_, id)| self.groups.get(id))
            .map(|group| group.describe(&self.core))
            .collect();
        let more = left.next().is_some();
        self.core.answer(ticket, Answer::Listed { groups, more });
    }

    fn unknown(&self, group: GroupName) -> Description {
        let id = GroupId(0);
        Group::new(id, group, Fold::default(), &self.core).describe(&self.core)
    }

    fn stop_waiting(&mut self, ticket: Ticket) {
        if let Some(id) = self.core.polls.get(&ticket)
            && let Some(group) = self.groups.get_mut(id)
        {
            group.stop_waiting(&mut self.core, ticket);
        }
    }

    fn was_read(&mut self, read: ReadId, found: Vec<(Want, Found)>) {
        // If the read is unknown, its group was deleted or moved by a seek during the read.
        match self.core.reads.remove(&read) {
            Some(Reading::Poll {
                group,
                waiting,
                offsets,
            }) => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.fetched(&mut self.core, read, waiting, &offsets, found);
                }
            }
            Some(Reading::Bury { group, burials }) => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.buried(&mut self.core, burials, found);
                }
            }
            Some(Reading::DeadLetters {
                ticket,
                letters,
                more,
            }) => {
                let (letters, is_cut) =
                    page::fill(letters, found, |it, record| it.record = Some(record));
                let more = more || is_cut;
                self.core.answer(ticket, Answer::Letters { letters, more });
            }
            Some(Reading::Schedules {
                ticket,
                schedules,
                more,
            }) => {
                let (schedules, is_cut) =
                    page::fill(schedules, found, |it, record| it.record = Some(record));
                let more = more || is_cut;
                self.core
                    .answer(ticket, Answer::Schedules { schedules, more });
            }
            Some(Reading::Schedule(id)) => {
                let found = found.into_iter().next().map(|(_, found)| found);
                self.schedules.was_read(&mut self.core, &id, found);
            }
            None => {}
        }
    }

    fn send_due(&mut self) {
        if self.schedules.is_firing() {
            self.schedules.send(&mut self.core);
        }
    }

    fn timeout(&mut self) {
        while let Some(timer) = self.core.take_due() {
            match timer {
                Timer::Lapse(lease) => {
                    if let Some((group, offsets)) = self.core.lapsed(lease)
                        && let Some(group) = self.groups.get_mut(&group)
                    {
                        group.lapse(&mut self.core, lease, offsets);
                    }
                }
                Timer::Wait(group, ticket) => {
                    if let Some(group) = self.groups.get_mut(&group) {
                        group.stop_waiting(&mut self.core, ticket);
                    }
                }
                Timer::Rate(group) => {
                    if let Some(group) = self.groups.get_mut(&group) {
                        group.serve(&mut self.core);
                    }
                }
                Timer::Rest(group, offset) => {
                    if let Some(group) = self.groups.get_mut(&group) {
                        group.rested(&mut self.core, offset);
                    }
                }
            }
        }
        self.schedules.fire(&mut self.core);
        let now = self.core.now();
        if now >= self.idle_at {
            self.idle_at = now.plus(limits::IDLE_MS / 10);
            self.drop_idle(now);
        }
    }

    /// Detaches idle cursors, and drops idle groups that have nothing stored.
    fn drop_idle(&mut self, now: TimeMs) {
        for group in self.groups.values_mut() {
            let idle = now.since(group.used) >= limits::IDLE_MS && group.waiting.is_empty();
            if idle {
                group.drop_feed(&mut self.core);
            }
        }
        self.forget_empty(now);
    }

    fn forget_empty(&mut self, now: TimeMs) {
        let groups = &mut self.groups;
        let core = &mut self.core;
        self.names.retain(|_, id| {
            let Some(group) = groups.get_mut(id) else {
                return false;
            };
            let keep = !group.is_empty() || now.since(group.used) < limits::IDLE_MS;
            if !keep {
                group.drop_feed(core);
                groups.remove(id);
            }
            keep
        });
    }
}

impl Which {
    fn len(&self) -> usize {
        match self {
            Self::These(offsets) => offsets.len(),
            Self::All => 0,
        }
    }
}

fn too_many(count: usize) -> GroupRefused {
    let limit = limits::MOVED_MAX;
    GroupRefused::TooMany { count, limit }
}
