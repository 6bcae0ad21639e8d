//! The consumer groups of one shard, and the records scheduled for it, as a state machine.
//!
//! A group is a position that several workers share. It hands out records, tracks their claims, and advances as they
//! are finished. Deliveries, attempts, acks and dead letters are written to the *group log*, a second log beside the
//! stream's, before the client is answered. Claims live only in memory. After a restart, claimed records are
//! redelivered at once and keep their attempt counts. The exceptions are shared groups (whose workers all take jobs
//! from every shard) and groups with a limit on running jobs. Their workers first get time to renew their claims.
//!
//! [`Groups::handle`] takes one [`Input`] and pushes the resulting [`Effect`]s. [`Groups::finish`] ends a turn and
//! writes its changes to the group log as one batch. An answer is sent once every earlier change is committed.
//!
//! `fold.rs` holds the durable state, and `log.rs` defines its format. The other main modules handle polls
//! (`serve.rs`), acks (`settle.rs`), retries (`retry.rs`, `suspects.rs`), ordering by key (`select.rs`, `backlog.rs`), a
//! group's limits (`settings.rs`, `sharing.rs`), transactions (`reservations.rs`), operations on single jobs
//! (`jobs.rs`), scheduled records (`schedule.rs`) and the ids and results of a queue (`queue/`).
//!
//! The guarantees:
//!
//! - An acknowledged or cancelled record is never handed out again.
//! - Any other record is redelivered until it runs out of attempts, and then becomes a dead letter.
//! - First deliveries come in offset order (for claims, within each key).
//! - A record that no worker can process does not block later ones.
//! - Only records that retention removed are skipped, and they are counted.

mod added;
mod backlog;
mod core;
mod counts;
mod cron;
mod dead_letters;
mod deletion;
mod dispatch;
mod feed;
mod fold;
mod group;
mod io;
mod job_notes;
mod jobs;
mod key_order;
pub mod limits;
mod log;
mod page;
mod permits;
mod queue;
mod ranges;
mod refill;
mod replay;
mod request;
mod reservations;
mod retained;
mod retry;
mod schedule;
mod seek_plan;
mod select;
mod serve;
mod settings;
mod settle;
mod sharing;
mod suspects;

use std::collections::BTreeMap;
use std::ops::Range;

use felix_model::{Generation, Offset, TimeMs};

pub use added::InheritedSettings;
pub use counts::JobCounts;
pub use cron::{BadRecurrence, Cron};
pub use io::{Effect, FeedEnd, FeedId, Input, LogKind, Moment, ReadId, RecordRead, RecordToRead};
pub use jobs::{JobAction, JobState, JobView};
pub use log::GroupLogRefused;
pub use permits::Permits;
pub use queue::{
    Added, AdoptedJob, EndedAttempt, FoundJob, JobId, JobName, JobPart, JobWrite, JobWriteAction,
    NewJob, Pointer, QueueCall, QueueCounts, QueueReply, QueueRequest, QueueSettings, RequestId,
};
pub use replay::{LiveRecords, Replay};
pub use request::{
    BadGroupName, DeadLetterSelection, DeadLetterView, Delivery, Description, GroupName,
    GroupRefused, GroupReply, GroupRequest, Holder, Item, Outcome, Poll, ScheduleId, ScheduleView,
    SeekTo, Settle, SettleRefused, Ticket, Verb,
};
pub use reservations::{Acks, ControlRefused};
pub use retained::{RETAINED_KEYS_MAX, Retained};
pub use schedule::{InDoubt, NewSchedule, RecurringRun, SCHEDULE_HEADER, owner_of, schedule_of};
pub use seek_plan::SeekPlan;
pub use serve::carried_bytes;
pub use settings::ShardSettings;
pub use sharing::{ShareKind, ShareMessage};

use self::core::{Core, GroupId, Reading, Timer};
use self::deletion::Deletion;
use self::group::Group;
use self::reservations::Reservations;
use self::schedule::Schedules;
use crate::options::CommitWhen;
use crate::refused::WriteFailure;

/// The options of a shard's groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    /// When a batch of the group log is committed. It matches the stream's setting.
    pub commit: CommitWhen,
    /// Before a scheduled record is appended to the stream, a `firing` mark in the group log announces the append. This
    /// option sets how durable that mark must be first. Only `Flushed` prevents a duplicate after a power cut, so use
    /// it unless the stream never flushes.
    pub fire: CommitWhen,
    /// The leader's generation, which is written into every batch of the group log.
    pub generation: Generation,
    /// How many times a record is handed out before it becomes a dead letter.
    pub attempts_max: u32,
    /// The default duration of a claim, in milliseconds.
    pub visibility_ms: u64,
    /// How many records of a group may wait for their keys as open records. Further ones go to the group's backlog.
    pub blocked_max: usize,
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
            blocked_max: limits::BLOCKED_MAX,
        }
    }
}

/// Sums over the groups of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of groups.
    pub groups: u64,
    /// The number of unfinished records up to the tail, summed over all groups.
    pub lag: u64,
    /// The number of records that a worker has claimed or a transaction has reserved.
    pub in_flight: u64,
    /// Records waiting to be handed out again.
    pub owed: u64,
    pub dead_letters: u64,
    /// The number of waiting polls.
    pub waiting: u64,
    /// Unfinished records that retention removed.
    pub trimmed: u64,
    /// The number of scheduled records.
    pub schedules: u64,
}

/// The groups of one shard.
#[derive(Debug)]
pub struct Groups {
    core: Core,
    groups: BTreeMap<GroupId, Group>,
    names: BTreeMap<GroupName, GroupId>,
    /// The groups that were deleted, and that no new worker has polled since.
    deletions: BTreeMap<GroupName, Deletion>,
    schedules: Schedules,
    retained: Retained,
    reservations: Reservations,
    /// The offset of the newest checkpoint in the group log.
    checkpoint: u64,
    /// When to check for idle cursors next.
    idle_at: TimeMs,
    stopped: Option<GroupRefused>,
}

impl Groups {
    /// Handles one input and adds the resulting effects. Call [`Self::finish`] before carrying them out.
    pub fn handle(&mut self, moment: Moment, input: Input, effects: &mut Vec<Effect>) {
        // Effects left over from recovery must come before those of this input.
        effects.append(&mut self.core.effects);
        self.core.effects = std::mem::take(effects);
        self.core.observe(moment);
        if self.stopped.is_none() {
            self.prepare_queue();
        }
        self.advance(input);
        if self.stopped.is_none() {
            self.resume_queue();
        }
        if self.core.crowded && self.stopped.is_none() {
            self.share();
            self.resume_queue();
        }
        *effects = std::mem::take(&mut self.core.effects);
    }

    /// Ends a series of [`Self::handle`] calls, and writes their changes to the group log as one batch.
    pub fn finish(&mut self, effects: &mut Vec<Effect>) {
        if self.stopped.is_none() {
            self.core.group_log.finish(effects);
            if self.core.group_log.bytes_since_checkpoint >= limits::CHECKPOINT_BYTES {
                self.write_checkpoint();
                effects.append(&mut self.core.effects);
            }
        }
    }

    /// Makes new shelves hold `size` jobs instead of [`limits::SHELF_JOBS`], so that tests can fill them quickly.
    pub fn set_shelf_size(&mut self, size: usize) {
        self.schedules.set_shelf_size(size);
    }

    /// When to pass in the next [`Input::Timeout`], by the monotonic clock ([`Moment::now`]).
    pub fn next_timeout(&self) -> Option<TimeMs> {
        if self.stopped.is_some() {
            return None;
        }
        let idle = (!self.core.feeds.is_empty()).then_some(self.idle_at);
        let times = [self.core.next_timer(), idle, self.core.queue.tend_at];
        times.into_iter().flatten().min()
    }

    /// When to pass in an [`Input::Timeout`] for the next schedule or expiry, by the wall clock ([`Moment::wall`]).
    pub fn next_schedule(&self) -> Option<TimeMs> {
        if self.stopped.is_some() {
            return None;
        }
        let due = self.schedules.next_due();
        let due = due.filter(|_| !self.schedules.awaits_cancellation(&self.core));
        due.into_iter().chain(self.next_expiry()).min()
    }

    /// The run that an [`Effect::Append`] carries, if its schedule recurs.
    #[must_use]
    pub fn recurring_run(&self, id: &ScheduleId) -> Option<&RecurringRun> {
        self.schedules.recurring_run(id)
    }

    /// Pauses or resumes the appending of scheduled records. Pause it while the stream is full, because each failed
    /// attempt would make the group log grow.
    pub fn pause_schedules(&mut self, is_paused: bool) {
        self.schedules.is_paused = is_paused;
    }

    /// Sets whether scheduled records wait for an operator. Unlike a pause, it lets transactions add schedules.
    pub fn hold_schedules(&mut self, is_held: bool) {
        self.schedules.is_held = is_held;
    }

    /// Sets whether new dead letters are postponed. Postponing them leaves the remaining disk space for acks.
    pub fn pause_dead_letters(&mut self, is_paused: bool) {
        self.core.are_dead_letters_paused = is_paused;
    }

    /// Lets groups keep a backlog. Call it only once every broker can read the group log's record of one.
    pub fn allow_backlogs(&mut self) {
        self.core.are_backlogs_allowed = true;
    }

    /// Sets the ranges of the stream's offsets that hold no record, so that they do not count towards a group's lag.
    pub fn set_skipped(&mut self, skipped: Vec<Range<Offset>>) {
        self.core.skipped = skipped;
    }

    /// Sets the stream's committed mark. It is ahead of [`Moment::tail`] while the stream has an
    /// open transaction.
    pub fn set_stream_committed(&mut self, committed: Offset) {
        self.core.stream_committed = committed;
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
            Input::Ask { ticket, request } => self.ask(ticket, request),
            Input::Control {
                ticket,
                control,
                acks,
                schedules,
                jobs,
            } => self.control(ticket, control, &acks, schedules, jobs),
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
                if let Ok(offset) = outcome
                    && let Some(job) = self.schedules.take_job(&id)
                {
                    self.index(offset.0, job);
                }
                self.schedules.appended(&mut self.core, id, outcome);
            }
            Input::JobsAppended { append, outcome } => self.jobs_appended(append, outcome),
            Input::PointersChecked { needed, unneeded } => self.pointers_checked(needed, &unneeded),
            Input::Share(message) => self.handle_share(&message),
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
            Input::Ask { ticket, .. } | Input::Control { ticket, .. } => {
                let ticket = *ticket;
                let answer = GroupReply::Refused(refused.untouched());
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
            | Input::JobsAppended { .. }
            | Input::PointersChecked { .. }
            | Input::Share(_)
            | Input::Timeout
            | Input::Checkpoint => {}
        }
    }

    /// Serves the waiting groups round robin while the shard is at its limit of claims or unfinished records. Each
    /// round starts after the group that was served last, so that one group cannot keep reusing the capacity that it
    /// frees.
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
            for (ticket, _) in std::mem::take(&mut group.deferred) {
                let answer = GroupReply::Refused(refused.untouched());
                self.core.effects.push(Effect::Answer { ticket, answer });
            }
        }
        // Queued writes may still reach the group log, but they can no longer be confirmed.
        self.core.refuse_held(refused);
        let refused = refused.untouched();
        self.stop_queue(refused);
        let deferred = self.schedules.take_deferred().into_iter();
        let deferred = deferred.map(|(ticket, _)| ticket);
        for ticket in deferred.chain(self.schedules.abandon_checks()) {
            let answer = GroupReply::Refused(refused);
            self.core.effects.push(Effect::Answer { ticket, answer });
        }
        for (ticket, _) in std::mem::take(&mut self.core.polls) {
            // On close, a waiting poll gets an empty answer. The client's next poll finds the shard's new leader.
            let answer = if refused == GroupRefused::Closed {
                GroupReply::Records(Vec::new())
            } else {
                GroupReply::Refused(refused)
            };
            self.core.effects.push(Effect::Answer { ticket, answer });
        }
        for (_, reading) in std::mem::take(&mut self.core.reads) {
            if let Reading::DeadLetters { ticket, .. } | Reading::Schedules { ticket, .. } = reading
            {
                self.core.answer_now(ticket, GroupReply::Refused(refused));
            } else if let Reading::Job(read) = reading {
                self.core
                    .answer_now(read.ticket, GroupReply::Refused(refused));
            }
        }
    }

    fn stop_waiting(&mut self, ticket: Ticket) {
        self.forget_queue_request(ticket);
        if let Some(id) = self.core.polls.get(&ticket)
            && let Some(group) = self.groups.get_mut(id)
        {
            group.stop_waiting(&mut self.core, ticket);
        }
    }

    fn was_read(&mut self, read: ReadId, found: Vec<(RecordToRead, RecordRead)>) {
        // An unknown read id means that the group was deleted, or moved by a seek, during the read.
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
            Some(Reading::Backlog { group, from }) => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.refilled(&mut self.core, from, found);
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
                self.core
                    .answer(ticket, GroupReply::Letters { letters, more });
            }
            Some(Reading::Schedules { ticket, listing }) => {
                self.core.answer(ticket, listing.answer(found));
            }
            Some(Reading::Job(read)) => self.job_was_read(*read, found),
            Some(Reading::Copies(group)) => self.copies_were_read(group, found),
            Some(Reading::Owner(id)) => self.owner_was_read(&id, found),
            Some(Reading::Schedule(read)) => {
                self.schedules.was_read(&mut self.core, read, found);
                if self.schedules.is_loaded() {
                    for (ticket, request) in self.schedules.take_deferred() {
                        self.ask(ticket, request);
                    }
                }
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
                Timer::Share(group) => {
                    if let Some(group) = self.groups.get_mut(&group) {
                        group.share_timer_fired(&mut self.core);
                    }
                }
                Timer::Rest(group, offset) => {
                    if let Some(group) = self.groups.get_mut(&group) {
                        group.rested(&mut self.core, offset);
                    }
                }
                Timer::Job(ticket) => self.end_wait(ticket),
                Timer::Schedules => self.schedules.is_backing_off = false,
            }
        }
        self.schedules.fire(&mut self.core);
        self.tend_queue();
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
