//! The inputs and effects of a shard's groups.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_model::transaction::Control;
use felix_model::{Offset, Record, TimeMs};

use super::queue::{JobWrite, Pointer};
use super::request::{GroupReply, GroupRequest, ScheduleId, Ticket};
use super::reservations::Acks;
use super::schedule::NewSchedule;
use super::sharing::ShareMessage;
use crate::batch::Batch;
use crate::refused::{AppendRefused, WriteFailure};

/// Identifies a group's cursor in the stream's shard. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeedId(pub u64);

/// Identifies one read of records. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The clocks and the stream's offsets, which the driver passes with every input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The monotonic time, used for claims, waits and delays.
    pub now: TimeMs,
    /// The wall-clock time, used for schedules. It may jump in either direction.
    pub wall: TimeMs,
    /// Oldest offset the stream's log holds.
    pub start: Offset,
    /// The stream's stable mark, below which records may be delivered: the start of its oldest open transaction, or
    /// else its committed mark.
    pub tail: Offset,
    /// The end of the last record that readers see. Only control batches and aborted batches lie between this offset
    /// and `tail`.
    pub visible_end: Offset,
}

/// The log that holds a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogKind {
    /// The stream's log.
    Data,
    /// The group log.
    Group,
}

/// One record that must be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordToRead {
    /// The log.
    pub place: LogKind,
    /// The offset in that log.
    pub at: Offset,
}

/// The result of reading one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordRead {
    /// The record.
    Record(Record),
    /// The log has no record at that offset.
    Nothing,
    /// The log could not be read at that offset.
    Unreadable,
}

/// Why a cursor ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedEnd {
    /// Retention removed the next record.
    TooOld {
        /// Oldest offset held.
        oldest: Offset,
    },
    /// The log cannot be read at the cursor's position.
    Unreadable {
        /// The offset that cannot be read.
        position: Offset,
    },
    /// The shard accepts no more readers, or is closing.
    Closed,
}

/// An event that drives the groups.
#[derive(Debug)]
pub enum Input {
    /// A client's request. [`Effect::Answer`] answers it, possibly in a later turn.
    Ask {
        /// Identifies the request in its answer.
        ticket: Ticket,
        request: GroupRequest,
    },
    /// A transaction's `Begin` or marker. Answered by [`GroupReply::Control`].
    Control {
        /// Identifies the request in its answer.
        ticket: Ticket,
        /// The coordinator's message.
        control: Control,
        /// For `Begin`, the claims that the transaction acknowledges.
        acks: Acks,
        /// The records that a `Begin` schedules.
        schedules: Vec<NewSchedule>,
        /// What a `Begin` does to a queue's jobs.
        jobs: Vec<JobWrite>,
    },
    /// The client no longer waits for this request. A waiting poll ends without claiming records.
    Forget {
        /// The request.
        ticket: Ticket,
    },
    /// The stream's shard has delivered batches to a cursor.
    Fed {
        /// The cursor.
        feed: FeedId,
        /// The batches in offset order. The first may begin before the requested offset.
        batches: Vec<Arc<Batch>>,
    },
    /// A cursor that was asked for records has none. It will deliver after the next commit.
    FeedParked {
        /// The cursor.
        feed: FeedId,
    },
    /// A cursor ended.
    FeedEnded {
        /// The cursor.
        feed: FeedId,
        /// The reason.
        why: FeedEnd,
    },
    /// Answers [`Effect::Read`]. Records beyond the read's size limit are left out.
    Read {
        read: ReadId,
        /// The results, in the order requested.
        found: Vec<(RecordToRead, RecordRead)>,
    },
    /// The group log wrote everything below `end`.
    LaneWritten {
        /// The offset after the last written record.
        end: Offset,
    },
    /// The group log wrote and flushed everything below `end`.
    LaneFlushed {
        /// The offset after the last flushed record.
        end: Offset,
    },
    /// A write to the group log failed. The groups stop and must be reopened from the log.
    LaneFailed {
        /// The failure.
        why: WriteFailure,
    },
    /// Answers [`Effect::Append`].
    Appended {
        /// The schedule.
        id: ScheduleId,
        /// The record's offset, or why it was refused.
        outcome: Result<Offset, AppendRefused>,
    },
    /// Answers [`Effect::AppendJobs`]. The results of all appends must come in the order of their offsets.
    JobsAppended {
        append: u64,
        /// The first record's offset, or why the batch was refused.
        outcome: Result<Offset, AppendRefused>,
    },
    /// What other shards said about the [pointers to check](super::Groups::pointers_to_check).
    PointersChecked {
        needed: Vec<Pointer>,
        unneeded: Vec<Pointer>,
    },
    /// A message from another shard about a group's limits.
    Share(ShareMessage),
    /// The time given by [`Groups::next_timeout`](super::Groups::next_timeout) has passed.
    Timeout,
    /// Write the whole state to the group log, so that compaction can drop older records.
    Checkpoint,
    /// Stop, and refuse the pending requests.
    Close,
}

/// An action for the driver. Carry effects out in the order in which they were pushed.
#[derive(Debug)]
pub enum Effect {
    /// Pass a batch to the group log, which writes batches in the order of these effects.
    Write {
        /// The batch, patched with its base offset and generation.
        batch: Bytes,
        /// The offset after the batch.
        end: Offset,
    },
    /// Answer a request.
    Answer {
        /// The request.
        ticket: Ticket,
        answer: GroupReply,
    },
    /// Attach a cursor to the stream's shard. The driver then answers each [`Effect::Pull`] with [`Input::Fed`], or
    /// with [`Input::FeedParked`] if there are no records yet. It reports the cursor's end with [`Input::FeedEnded`].
    Feed {
        /// The cursor's id.
        feed: FeedId,
        /// Its first offset.
        from: Offset,
    },
    /// Ask a cursor for one delivery of records.
    Pull {
        /// The cursor.
        feed: FeedId,
    },
    /// Detach a cursor. No answer is expected.
    Unfeed {
        /// The cursor.
        feed: FeedId,
    },
    /// Read records. Answered by [`Input::Read`].
    Read {
        /// The read's id.
        read: ReadId,
        /// Which records, ascending within each log.
        wants: Vec<RecordToRead>,
        /// Stop after this many bytes. The first record is read even if it is larger.
        max_bytes: usize,
    },
    /// Append a scheduled record to the stream. Answered by [`Input::Appended`].
    Append {
        /// The schedule.
        id: ScheduleId,
        /// A record batch v2 of one record, marked internal.
        batch: BytesMut,
    },
    /// Append a queue's new jobs to the stream. Answered by [`Input::JobsAppended`].
    AppendJobs {
        /// Identifies the append in its answer.
        append: u64,
        /// A record batch v2, marked internal.
        batch: BytesMut,
    },
    /// The groups have closed, and every request is answered.
    Closed,
}
