//! The inputs of a shard.

use std::fmt;
use std::sync::Arc;

use felix_model::{Offset, ProducerId};

use crate::batch::{Batch, Draft};
use crate::refused::WriteFailure;

/// Identifies an append until it is answered. The driver chooses it, and the shard never interprets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a subscription. The driver chooses it, and must keep it unique among the shard's current readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReaderId(pub u64);

impl fmt::Display for ReaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckWhen {
    /// Once the batch is below the committed mark. The answer carries its offsets.
    Committed,
    /// Once the batch is queued. It may still be lost, so the answer carries no offsets.
    Accepted,
    /// Never, even if the append is refused.
    Never,
}

/// The producer and sequence number of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    pub producer: ProducerId,
    /// Starts at 0 and rises by one with each batch for this shard.
    pub sequence: u64,
    /// [`payload_digest`](crate::payload_digest) of its payloads.
    pub digest: u64,
}

/// A request to append one batch.
#[derive(Debug)]
pub struct Append {
    /// Identifies the append in its [`Effect::Reply`](crate::Effect::Reply).
    pub ticket: Ticket,
    /// The batch to append.
    pub batch: Draft,
    /// Append only if the batch would start at this offset. Appends in flight count too.
    pub expected: Option<Offset>,
    /// The producer and sequence number, if the producer is idempotent. Such a batch should use [`AckWhen::Committed`].
    pub producer: Option<Produced>,
    /// When to answer.
    pub ack: AckWhen,
}

/// The position at which a subscription begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the next batch to be committed.
    Latest,
    /// With the oldest retained record.
    Earliest,
    /// With this offset, which must be between the oldest offset and the committed mark.
    Offset(Offset),
}

/// The result of reading the journal for one reader.
#[derive(Clone, Debug)]
pub enum Page {
    /// One or more contiguous batches. The first contains the requested offset.
    Batches(Vec<Arc<Batch>>),
    /// A page from the compacted part of the log. It may have gaps anywhere, or be empty.
    Sparse {
        /// The batches in offset order. Each ends above the requested offset.
        batches: Vec<Arc<Batch>>,
        /// The offset to read next. Records below it that are not in `batches` were compacted away.
        next: Offset,
    },
    /// Retention has removed the requested offset.
    BelowStart {
        /// The first offset that is still there.
        oldest: Offset,
    },
    /// An I/O error or damage on disk, which the driver has logged.
    Unreadable,
}

/// Why a shard is told to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Another broker takes the shard over.
    Moved,
    /// The stream was deleted.
    Deleted,
    /// The broker is shutting down.
    Stopping,
    /// The journal failed, and recovery is about to reopen the shard.
    Reopening,
}

/// An event for [`Shard::handle`](crate::Shard::handle).
#[derive(Debug)]
pub enum Input {
    /// A publish.
    Append(Append),
    /// The journal wrote everything below `end`. An `end` below an earlier one is ignored.
    Written {
        /// The offset after the last written record.
        end: Offset,
    },
    /// The journal wrote and flushed everything below `end`.
    Flushed {
        /// The offset after the last flushed record.
        end: Offset,
    },
    /// The journal failed to write the batch at `from`, or to flush.
    ///
    /// The journal accepts a batch only at its end. It therefore drops the batches queued after a failed one, without
    /// reporting them, and expects the next one at `from` again.
    WriteFailed {
        /// The first offset that was not written.
        from: Offset,
        /// The failure. Anything but [`WriteFailure::Full`] stops appends until the shard is reopened.
        why: WriteFailure,
    },
    /// Start a subscription. Answered with `Subscribed` or `SubscribeRefused`.
    Subscribe {
        /// An id that no current reader has.
        reader: ReaderId,
        /// The position to begin at.
        start: Start,
    },
    /// The reader is ready for more. Answered by one `Deliver` (now, after a page is read, or with the next commit) or
    /// by `ReaderEnded`. A second `Pull` before the answer only updates `max_bytes`.
    Pull {
        reader: ReaderId,
        /// The delivery's size limit, measured by [`Batch::bytes_len`]. The first batch is delivered even if it is
        /// larger.
        max_bytes: u32,
    },
    /// Answers [`Effect::Read`](crate::Effect::Read).
    PageRead {
        /// The reader that asked for the page.
        reader: ReaderId,
        /// The `from` of the `Read`. If the reader is waiting for a different offset, the page was read for an earlier
        /// reader with the same id, and is ignored.
        from: Offset,
        /// The result of the read.
        page: Page,
    },
    /// Remove a reader. It gets no further effects.
    Unsubscribe { reader: ReaderId },
    /// Retention removed everything below `start`. An in-memory stream ignores this, because only the size of its ring
    /// buffer limits what it keeps.
    Trimmed {
        /// The first offset that is still there.
        start: Offset,
    },
    /// The time given by [`Shard::next_timeout`](crate::Shard::next_timeout) has passed.
    Timeout,
    /// Stop the shard. New appends are refused and readers end at once. Appends in flight are still answered, and then
    /// [`Effect::Closed`](crate::Effect::Closed) follows. A second `Close` repeats that effect, but does not change the
    /// reason.
    Close {
        /// The reason that publishers and readers are given.
        reason: CloseReason,
    },
}
