//! Requests to the groups of a shard, and their answers.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::{
    BadGroupSettings, BadRetryPolicy, GroupSettings, Offset, Record, Recurrence, RetryPolicy,
    TimeMs,
};

use super::{
    ControlRefused, Cron, JobAction, JobCounts, JobState, JobView, QueueReply, QueueRequest,
    SeekPlan, ShardSettings, limits,
};

/// The name of a consumer group: 1 to [`limits::NAME_BYTES_MAX`] bytes. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(Arc<str>);

/// The id of a scheduled record: 1 to [`limits::NAME_BYTES_MAX`] bytes. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScheduleId(Arc<[u8]>);

/// Identifies a request until it is answered. The driver chooses it, and the groups never interpret it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The worker that holds a claim: a connection, and a member name if the worker gives one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The connection's number. Later connections have larger numbers.
    pub connection: u64,
    /// The consumer's name combined with its principal, as the driver encodes them.
    pub member: Option<Arc<[u8]>>,
}

/// A name that is empty or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a name must have 1 to {limit} bytes, not {bytes}")]
pub struct BadGroupName {
    /// How long it is.
    pub bytes: usize,
    /// [`limits::NAME_BYTES_MAX`].
    pub limit: usize,
}

impl BadGroupName {
    fn check(bytes: usize) -> Result<(), Self> {
        let limit = limits::NAME_BYTES_MAX;
        if (1..=limit).contains(&bytes) {
            Ok(())
        } else {
            Err(Self { bytes, limit })
        }
    }
}

impl GroupName {
    /// Checks the length of a name.
    pub fn new(name: &str) -> Result<Self, BadGroupName> {
        BadGroupName::check(name.len())?;
        Ok(Self(name.into()))
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ScheduleId {
    /// Checks the length of an id.
    pub fn new(id: &[u8]) -> Result<Self, BadGroupName> {
        BadGroupName::check(id.len())?;
        Ok(Self(id.into()))
    }

    /// The id.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A request to the groups of a shard.
#[derive(Clone, Debug)]
pub enum GroupRequest {
    /// Claims records to work on. Answered by [`GroupReply::Records`].
    Poll(Poll),
    /// Waits until this poll would find a record, and claims nothing. Answered by empty [`GroupReply::Records`].
    Wait(Poll),
    /// Like a poll, but takes only records whose keys have no earlier unfinished record. If the group has not been used
    /// before, it becomes a shared group.
    Claim {
        /// The poll's parameters.
        poll: Poll,
        /// Whether the worker processes the records in order. If so, it may hold several records with the same key.
        sequential: bool,
    },
    /// Claims records for a Kafka share consumer: like [`Self::Claim`] in a group that is shared or has native workers,
    /// and like [`Self::Poll`] in any other. A group that it creates is not shared.
    Acquire {
        /// The poll's parameters.
        poll: Poll,
        /// The start position of a new group. An offset is clamped to the retained records.
        start: SeekTo,
        /// The retry policy of a new group.
        policy: Option<RetryPolicy>,
    },
    /// Reads the settings. Answered by [`GroupReply::Settings`].
    Settings { group: GroupName },
    /// Changes the settings. Answered by [`GroupReply::Settings`].
    SetSettings {
        /// The group, which is created if it is new.
        group: GroupName,
        /// The new settings.
        settings: ShardSettings,
    },
    /// Reads the retry policy. Answered by [`GroupReply::Policy`].
    Policy { group: GroupName },
    /// Sets the retry policy. Answered by [`GroupReply::Policy`].
    SetPolicy {
        /// The group, which is created if it is new.
        group: GroupName,
        /// `None` removes the policy.
        policy: Option<RetryPolicy>,
    },
    /// Acks, nacks or otherwise settles delivered records. Answered by [`GroupReply::Settled`], with one result for each
    /// record.
    Settle(Settle),
    /// Lists dead letters. Answered by [`GroupReply::Letters`].
    Letters {
        group: GroupName,
        /// List only dead letters above this offset.
        after: Option<Offset>,
        /// The page size, capped at [`limits::PAGE_MAX`] with payloads and [`limits::DEAD_LETTERS_MAX`] without.
        limit: u32,
        /// Whether to include the stored records.
        payloads: bool,
    },
    /// Queues dead letters for redelivery. Answered by [`GroupReply::Moved`].
    Redrive {
        group: GroupName,
        /// The dead letters.
        which: DeadLetterSelection,
    },
    /// Deletes dead letters. Answered by [`GroupReply::Moved`].
    Discard {
        group: GroupName,
        /// The dead letters.
        which: DeadLetterSelection,
    },
    /// Moves a group's position and cancels its claims. Answered by [`GroupReply::Position`].
    Seek {
        group: GroupName,
        /// The new position.
        to: SeekTo,
        /// Move the group only if it has no position and has handed out nothing.
        if_new: bool,
        /// Whether the group becomes shared if this is its first use.
        shares: bool,
    },
    /// Computes what a seek would do. Answered by [`GroupReply::SeekPlan`].
    PlanSeek { group: GroupName, to: SeekTo },
    /// Reads a group's position and counts. Answered by [`GroupReply::Description`].
    Describe { group: GroupName },
    /// Deletes a group. Answered by [`GroupReply::Deleted`].
    Delete { group: GroupName },
    /// Lists the groups of the shard. Answered by [`GroupReply::Listed`].
    List {
        /// List only groups whose names sort after this one.
        after: Option<GroupName>,
        /// The page size, capped at [`limits::PAGE_MAX`].
        limit: u32,
    },
    /// Pauses or resumes a group. Answered by [`GroupReply::Description`].
    SetPaused {
        /// The group, which a pause creates if it is new.
        group: GroupName,
        is_paused: bool,
    },
    /// Lists jobs. Answered by [`GroupReply::Jobs`].
    Jobs {
        group: GroupName,
        /// [`JobState::Running`] or [`JobState::Retrying`]. The group does not track every job in other states.
        state: JobState,
        /// List only jobs above this offset.
        after: Option<Offset>,
        /// The page size, capped at [`limits::PAGE_MAX`].
        limit: u32,
    },
    /// Asks how the last day's attempts ended. Answered by [`GroupReply::Counts`].
    Counts { group: GroupName },
    /// Inspects, retries or cancels one job. Answered by [`GroupReply::Job`].
    Job {
        group: GroupName,
        offset: Offset,
        action: JobAction,
    },
    /// Adds, finds or lists the jobs of a queue. Answered by [`GroupReply::Queue`].
    Queue(Box<QueueRequest>),
    /// Finds a schedule. Answered by [`GroupReply::Due`].
    FindSchedule { id: ScheduleId },
    /// Makes a schedule due at once. Answered by [`GroupReply::Due`].
    RunSchedule { id: ScheduleId },
    /// Schedules a record to be appended later. Answered by [`GroupReply::Scheduled`].
    Schedule {
        /// The schedule's id. A second request with the same id has no effect.
        id: ScheduleId,
        /// The due time in Unix milliseconds. A time in the past is due at once.
        due: TimeMs,
        /// A record batch v2 with one record; the caller has verified it.
        batch: Bytes,
    },
    /// Creates or replaces a recurring schedule. Answered by [`GroupReply::Scheduled`].
    Recur {
        /// Its name.
        id: ScheduleId,
        /// When it runs.
        cron: Arc<Cron>,
        /// A verified batch with the one record that each run appends.
        batch: Bytes,
    },
    /// Lists the recurring schedules. Answered by [`GroupReply::Recurrences`].
    Recurrences,
    /// Updates the shard's stored retention state. Answered by [`GroupReply::Position`], with the shard's start offset.
    Retain(Box<super::Retained>),
    /// Cancels a schedule. Answered by [`GroupReply::Cancelled`].
    Cancel {
        /// The schedule.
        id: ScheduleId,
    },
    /// Carries out a request that changes a schedule, unless another principal added that schedule.
    AsOwner {
        /// The caller.
        principal: Arc<str>,
        request: Box<Self>,
    },
    /// Lists the scheduled records, soonest first. Answered by [`GroupReply::Schedules`].
    Schedules {
        /// The [`ScheduleView::due`] and [`ScheduleView::order`] of the previous page's last entry.
        after: Option<(TimeMs, u64)>,
        /// The page size, capped at [`limits::PAGE_MAX`].
        limit: u32,
        /// Whether to include the records.
        records: bool,
    },
}

impl GroupRequest {
    /// The schedule that the request cancels, replaces or runs.
    #[must_use]
    pub fn changed_schedule(&self) -> Option<&ScheduleId> {
        if let Self::AsOwner { request, .. } = self {
            return request.changed_schedule();
        }
        let (Self::Cancel { id } | Self::Recur { id, .. } | Self::RunSchedule { id }) = self else {
            return None;
        };
        Some(id)
    }
}

/// Asks for records to work on.
#[derive(Clone, Debug)]
pub struct Poll {
    pub group: GroupName,
    /// The worker.
    pub holder: Holder,
    /// The most records to return, capped at [`limits::POLL_RECORDS_MAX`].
    pub max_records: u32,
    /// How long to wait for the first record, capped at [`limits::WAIT_MS_MAX`].
    pub wait_ms: u64,
    /// How long the claims last; 0 for [`limits::VISIBILITY_MS`].
    pub visibility_ms: u64,
    /// Whether to first take over the claims that this member holds on older connections.
    pub reclaim: bool,
    /// Whether the worker has jobs, perhaps of other shards or groups. It may then be asked to finish them first.
    pub is_busy: bool,
    /// How long ago the worker joined, or 0. The poll is refused if the group was deleted since then.
    pub worker_age_ms: u64,
    /// The size limit of the answer, which the first record may exceed. It is capped at [`limits::POLL_BYTES_MAX`], and
    /// 0 asks for that maximum.
    pub bytes_max: usize,
    /// The largest record that this worker can receive. Larger ones become dead letters.
    pub record_bytes_max: usize,
}

/// A worker's report on delivered records.
#[derive(Clone, Debug)]
pub struct Settle {
    pub group: GroupName,
    /// The action to take.
    pub verb: Verb,
    /// The records.
    pub items: Vec<Item>,
    /// If set, this worker must hold the claim on each record, and each item must give its attempt number. With `None`,
    /// any client may settle the records.
    pub holder: Option<Holder>,
}

/// The action that a worker takes on delivered records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb {
    /// The records are finished.
    Ack,
    /// The records are finished, and their status shows the receipt. Only workers of release 55996a6f ask for it.
    Finish { receipt: u64 },
    /// The records are finished, and a queue stores their results.
    Complete {
        /// One for each record.
        results: Vec<Option<Bytes>>,
        /// As in [`QueueRequest`].
        keep_ms: Option<u64>,
    },
    /// A queue stores how far the attempts have come.
    Progress(Bytes),
    /// The records are redelivered after a delay.
    Nack {
        /// The delay, capped at [`limits::DELAY_MS_MAX`]. 0 redelivers at once.
        delay_ms: u64,
    },
    /// Processing the records failed. They are retried, or become dead letters after the last attempt.
    Fail {
        /// A delay to use instead of the retry policy's backoff.
        delay_ms: Option<u64>,
        /// The job's last error or its dead letter's reason, cut to [`limits::REASON_BYTES_MAX`].
        reason: Option<Arc<str>>,
    },
    /// The records are given back for immediate redelivery, and this attempt does not count.
    Release,
    /// The claims on the records are extended to last `ms` from now.
    Extend {
        /// The new duration, above 0 and capped at [`limits::VISIBILITY_MS_MAX`].
        ms: u64,
    },
    /// The records become dead letters.
    Bury {
        /// The worker's reason, cut to [`limits::REASON_BYTES_MAX`].
        reason: Option<Arc<str>>,
    },
}

/// The result of settling one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The record was acknowledged or released, or there was nothing left to do.
    Done,
    /// The record's claim lasts this many milliseconds from now.
    Extended(u64),
    /// The record is delivered again after this many milliseconds.
    Retry(u64),
    /// The record is now a dead letter.
    DeadLetter,
}

/// One record that was handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// The record.
    pub offset: Offset,
    /// The attempt to settle, or 0 for the current one.
    pub attempts: u32,
}

/// A selection of dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeadLetterSelection {
    /// The dead letters at these offsets.
    These(Vec<Offset>),
    /// All dead letters.
    All,
}

/// The target of a seek.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeekTo {
    /// To the oldest record that is still there.
    Earliest,
    /// To the shard's [stable mark](crate::Shard::stable), so that only new records are delivered.
    Latest,
    /// To this offset, which must be between the oldest offset and the shard's [stable mark](crate::Shard::stable).
    Offset(Offset),
}

/// The answer to a [`GroupRequest`].
#[derive(Clone, Debug)]
pub enum GroupReply {
    /// The records of a poll. Empty if none arrived in time.
    Records(Vec<Delivery>),
    /// A busy worker gets no record, and should finish its jobs and ask again, because a job must run alone.
    Drain,
    /// The results of a settlement, in the order of its items.
    Settled(Vec<Result<Outcome, SettleRefused>>),
    /// A page of dead letters, in offset order.
    Letters {
        /// The page.
        letters: Vec<DeadLetterView>,
        /// Whether another page follows.
        more: bool,
    },
    /// The result of a redrive or discard.
    Moved {
        /// How many dead letters it affected.
        count: u64,
        /// How many dead letters the group still has.
        left: u64,
        /// The requested offsets that have no dead letter.
        missing: Vec<Offset>,
    },
    /// The result of a seek.
    Position {
        /// The offset below which every record is finished.
        offset: Offset,
        /// Whether the seek changed the position.
        moved: bool,
    },
    /// What a seek would do.
    SeekPlan(SeekPlan),
    /// A group's position and counts.
    Description(Description),
    /// The retry policy; `None` when the defaults apply.
    Policy(Option<RetryPolicy>),
    /// The settings; `None` while the group is unused.
    Settings(Option<GroupSettings>),
    /// The recurring schedules, by name.
    Recurrences(Vec<(ScheduleId, Recurrence)>),
    /// The result of deleting a group.
    Deleted {
        /// Whether the group existed.
        existed: bool,
    },
    /// A page of groups, by name.
    Listed {
        /// The page.
        groups: Vec<Description>,
        /// Whether another page follows.
        more: bool,
    },
    /// A page of jobs, in offset order.
    Jobs {
        jobs: Vec<JobView>,
        /// Whether another page follows.
        more: bool,
    },
    /// The periods in which an attempt ended, oldest first, with their starts.
    Counts(Vec<(TimeMs, JobCounts)>),
    /// A job's status after the request.
    Job(JobView),
    Queue(QueueReply),
    /// When a schedule is due; `None` if it is not pending.
    Due(Option<TimeMs>),
    /// The schedule is stored.
    Scheduled {
        /// When it is due. A repeated request does not change this.
        due: TimeMs,
        /// `false` if the schedule already existed or its record was appended recently.
        created: bool,
    },
    /// The result of cancelling a schedule.
    Cancelled {
        /// Whether the schedule was still pending.
        existed: bool,
    },
    /// A page of scheduled records.
    Schedules {
        /// The page.
        schedules: Vec<ScheduleView>,
        /// Whether another page follows.
        more: bool,
    },
    /// The result of a transaction's `Begin` or marker.
    Control(Result<(), ControlRefused>),
    /// The request was refused.
    Refused(GroupRefused),
}

/// One record handed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub record: Record,
    /// How many times the record has been handed out, including this delivery.
    pub attempts: u32,
    /// How many offsets directly below this record hold no record. Set only when the record is delivered for the first
    /// time.
    pub skipped_before: u64,
    /// Whether the worker should take no other job until this one has ended.
    pub is_alone: bool,
}

/// A dead letter in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterView {
    /// The record's offset.
    pub offset: Offset,
    /// How many times the record was handed out.
    pub attempts: u32,
    /// Why it became a dead letter.
    pub reason: Arc<str>,
    /// When it became a dead letter.
    pub at: TimeMs,
    /// The stored copy of the record, if there is one and it was requested.
    pub record: Option<Record>,
}

/// A group's position and counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub group: GroupName,
    /// The offset below which every record is finished. `None` if the group has stored nothing yet.
    pub committed: Option<Offset>,
    /// The first offset never handed out.
    pub next: Offset,
    /// The shard's [stable mark](crate::Shard::stable).
    pub tail: Offset,
    /// Records that a worker has claimed or a transaction has reserved.
    pub in_flight: u64,
    /// Records waiting to be handed out again, at once or later.
    pub owed: u64,
    pub dead_letters: u64,
    /// The number of unfinished offsets below `tail`.
    pub lag: u64,
    /// Unfinished records that retention removed since the shard was opened.
    pub trimmed: u64,
    /// The number of waiting polls.
    pub waiting: u64,
    pub is_paused: bool,
}

/// One scheduled record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleView {
    pub id: ScheduleId,
    /// When it is due.
    pub due: TimeMs,
    /// The schedule's order among those that are due at the same time.
    pub order: u64,
    /// The size of the record's batch, in bytes.
    pub bytes: u64,
    pub is_recurring: bool,
    /// The record, when it was asked for.
    pub record: Option<Record>,
}

/// Why one record was not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettleRefused {
    /// No record has that offset yet.
    #[error("no record has this offset yet; the shard ends at {tail}")]
    PastTail {
        /// The shard's [stable mark](crate::Shard::stable).
        tail: Offset,
    },
    /// The record has not been delivered since the group's last seek or recovery. Poll again.
    #[error("the record was not handed out since the group's last seek or recovery; poll again")]
    NotHandedOut,
    /// The claim has expired or belongs to another delivery.
    #[error("the claim is no longer valid")]
    Stale,
    /// The record is already finished or a dead letter.
    #[error("the record is finished already")]
    Finished,
    /// The extension is 0 ms.
    #[error("a claim must be extended by more than 0 ms")]
    ZeroExtension,
    /// The group tracks too many ranges of records that were acknowledged out of order. Try again later.
    #[error("too many acks are out of order (the limit is {ranges} ranges); try again later")]
    TooScattered {
        /// [`limits::AHEAD_RANGES_MAX`].
        ranges: usize,
    },
    /// The group is at its limit of dead letters. Redrive or discard some.
    #[error("the group has reached its limit of {letters} dead letters; redrive or discard some")]
    TooManyLetters {
        /// [`limits::DEAD_LETTERS_MAX`].
        letters: usize,
    },
    /// The disk is too full, or the storage quota is used up. The record becomes a dead letter once there is room.
    #[error(
        "there is no room for another dead letter: the disk is too full, or the storage quota is used up; the job becomes one once there is room"
    )]
    StorageFull,
}

/// Why a request was refused. Nothing changed, except possibly after [`Self::StorageFull`], [`Self::OutcomeUnknown`] or
/// [`Self::Closed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupRefused {
    /// The offset is outside the retained records.
    #[error("offset {offset} is outside the shard's range, {oldest} to {tail}")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// Oldest record held.
        oldest: Offset,
        /// The shard's [stable mark](crate::Shard::stable).
        tail: Offset,
    },
    /// The group was deleted while the worker ran.
    #[error(
        "the group was deleted; a worker that starts now creates it again, at the oldest record"
    )]
    Deleted,
    /// The retry policy has an invalid value.
    #[error("the retry policy is refused: {0}")]
    BadPolicy(BadRetryPolicy),
    /// The settings have an invalid value.
    #[error("{0}")]
    BadSettings(BadGroupSettings),
    /// The cron expression names a date that does not exist.
    #[error("the cron expression matches no date; check its day and month")]
    NeverRuns,
    /// A recurring schedule would take the id of a queue's job.
    #[error("a job of the queue has this id; give the recurring schedule another one")]
    IdOfJob,
    /// The caller may change only its own schedules.
    #[error("another principal added this schedule; changing it needs group.manage on the stream")]
    NotOwner,
    /// The caller may see and cancel only its own jobs.
    #[error(
        "another principal added this job; seeing it needs group.consume on the queue, and cancelling it group.manage"
    )]
    NotJobOwner,
    /// The shard knows as many jobs as it can.
    #[error(
        "the queue's shard has reached its limit of {limit} jobs, including those that have ended; shorten the queue's `keep`, or use a queue with more shards"
    )]
    QueueFull {
        /// [`limits::QUEUE_JOBS_MAX`].
        limit: usize,
    },
    /// The jobs do not fit into one batch.
    #[error("the jobs are too large for one request; add fewer at once")]
    JobsTooLarge,
    /// The add arrived after a later one of the same sender.
    #[error("the sender has made a later request, so this one adds nothing")]
    StaleAdd,
    /// The shard is at its limit of requests that wait for a job's end.
    #[error("the shard has reached its limit of {limit} waits for jobs; try again")]
    TooManyWaits {
        /// [`limits::JOB_WAITS_MAX`].
        limit: usize,
    },
    /// The group is the one that runs a queue's jobs.
    #[error("the group runs the jobs of a queue; delete the queue instead, or seek past its jobs")]
    QueueGroup,
    /// A run of the schedule is being appended. Try again in a moment.
    #[error("a run of the schedule is being appended; try again")]
    RunInProgress,
    /// A transaction has reserved one of the records, and the queue of requests that wait for
    /// transactions is full.
    #[error("an open transaction holds one of these records; try again")]
    Reserved,
    /// The group tracks too many ranges of cancelled jobs among those that it has not handed out.
    #[error(
        "the group has reached its limit of {limit} cancelled jobs that its workers have not passed yet; let the workers catch up, or seek past the jobs"
    )]
    TooManyCancelled {
        /// [`limits::AHEAD_RANGES_MAX`].
        limit: usize,
    },
    /// The shard is at its limit of groups.
    #[error("the shard has reached its limit of {limit} groups")]
    TooManyGroups {
        /// [`limits::GROUPS_MAX`].
        limit: usize,
    },
    /// The shard is at its limit of waiting polls.
    #[error("the shard has reached its limit of {limit} waiting polls")]
    TooManyPolls {
        /// [`limits::POLLS_MAX`].
        limit: usize,
    },
    /// The shard is at its limit of scheduled records, or of recurring ones.
    #[error(
        "the shard has no room for another scheduled record; it holds {count}, with {bytes} bytes in all"
    )]
    TooManySchedules {
        /// How many scheduled records the shard holds.
        count: usize,
        /// The total size of the scheduled records, in bytes.
        bytes: u64,
    },
    /// The due time is too far in the future.
    #[error("the due time is {ahead_ms} ms ahead; the limit is {limit_ms} ms")]
    TooFarAhead {
        /// How far ahead it is.
        ahead_ms: u64,
        /// [`limits::SHELVED_MS_MAX`].
        limit_ms: u64,
    },
    /// The request names too many offsets.
    #[error("the request names {count} offsets; the limit is {limit}")]
    TooMany {
        /// How many it names.
        count: usize,
        limit: usize,
    },
    /// The record is being appended and can no longer be cancelled.
    #[error("cannot cancel the scheduled record, because it is already being appended")]
    BeingAppended,
    /// A record of the stream, or of the group log, cannot be read.
    #[error("the log cannot be read at offset {offset}")]
    Unreadable {
        /// The offset that cannot be read.
        offset: Offset,
    },
    /// The disk is full. Try again when there is space.
    #[error("the disk is full")]
    StorageFull,
    /// A write to the group log failed, so the request may or may not have taken effect.
    #[error("a write failed, so the request may or may not have taken effect")]
    OutcomeUnknown,
    /// The shard's groups are closed on this broker.
    #[error("the groups of this shard are closed on this broker")]
    Closed,
}

impl GroupRefused {
    /// Turns `OutcomeUnknown` into `Closed`. Use it for a request that was never started, and so certainly had no
    /// effect.
    pub(super) fn untouched(self) -> Self {
        if self == Self::OutcomeUnknown {
            Self::Closed
        } else {
            self
        }
    }
}
