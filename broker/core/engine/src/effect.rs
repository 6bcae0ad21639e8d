//! The actions that a shard asks its driver to carry out.

use std::sync::Arc;

use felix_model::Offset;

use crate::batch::{Batch, Run};
use crate::input::{ReaderId, Ticket};
use crate::refused::{AppendRefused, ReaderEnd, SubscribeRefused};

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The batch is in the log at these offsets, as durable as the stream promises.
    Committed {
        /// The offset of its first record.
        base: Offset,
        /// The offset after its last record.
        end: Offset,
    },
    /// The batch is a retry, and the original is at these offsets. Nothing was appended.
    Duplicate {
        /// The offset of its first record.
        base: Offset,
        /// The offset after its last record.
        end: Offset,
    },
    /// The batch is queued but may still be lost. See [`AckWhen::Accepted`](crate::AckWhen::Accepted).
    Accepted,
}

impl Appended {
    /// The offset of the first record, if the batch is committed.
    pub fn base(self) -> Option<Offset> {
        match self {
            Self::Committed { base, .. } | Self::Duplicate { base, .. } => Some(base),
            Self::Accepted => None,
        }
    }
}

/// An action for the driver. Carry effects out in the order in which they were pushed.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Pass [`Batch::log`] to the journal, which writes batches in the order of these effects. Durable streams only.
    Write {
        /// The batch, patched with its base offset and generation.
        batch: Arc<Batch>,
        /// The offset after the batch.
        end: Offset,
    },
    /// Answer an append. Answers come in the order of the appends.
    Reply {
        /// The append.
        ticket: Ticket,
        /// Its result.
        outcome: Result<Appended, AppendRefused>,
    },
    /// Confirm a subscription.
    Subscribed {
        reader: ReaderId,
        /// The first offset that will be delivered.
        start: Offset,
        /// The boundary between history and live records: the end of the committed, visible records when the reader was
        /// attached. Never below `start`.
        live: Offset,
    },
    /// Refuse a subscription. The shard forgets the reader.
    SubscribeRefused {
        reader: ReaderId,
        /// The reason.
        why: SubscribeRefused,
    },
    /// Answer a `Pull`.
    Deliver {
        reader: ReaderId,
        /// The first offset to deliver. The driver must skip any earlier records in the first
        /// batch.
        from: Offset,
        /// One or more contiguous batches, possibly shared with other readers.
        batches: Run,
        /// How many offsets directly below `from` hold nothing for readers, such as control batches.
        skipped_before: u64,
        /// How many records before `from` this reader has lost since the last delivery by being too slow. Only
        /// in-memory streams lose records. `skipped_before` does not include them.
        lost: u64,
    },
    /// Read the journal and answer with [`Input::PageRead`](crate::Input::PageRead).
    Read {
        /// The reader that needs the page.
        reader: ReaderId,
        /// First offset wanted.
        from: Offset,
        /// The page's size limit in bytes. A single batch may exceed it.
        max_bytes: u32,
        /// The shard's [stable mark](crate::Shard::stable). The page must contain only records below it.
        until: Offset,
    },
    /// End a subscription. The shard forgets the reader.
    ReaderEnded {
        reader: ReaderId,
        /// The reason, and the offset to resume from.
        why: ReaderEnd,
    },
    /// The shard has closed and nothing is in flight. Only refusals follow.
    Closed,
}
