//! The messages between the replicas of a log. Any of them may be lost, delayed or repeated.

use bytes::Bytes;
use felix_model::{Generation, Offset};

use super::history::{History, Tip};
use super::io::Forgotten;

/// One message about one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The generation that it belongs to.
    pub generation: Generation,
    /// Its content.
    pub body: Body,
}

/// A message's content. Records flow downstream: from the leader to its followers, or from the most up-to-date replica
/// to a leader that is taking over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A message from the sender of records.
    Down(Downstream),
    /// A message from the receiver of records.
    Up(Upstream),
}

/// A message from the sender of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Downstream {
    /// Asks the receiver to reject older generations from now on, and to report its state. Also restarts a stalled
    /// transfer.
    Fence,
    /// Asks the receiver to truncate its log where it diverges from the sender's, and to say where to resume.
    Offer(Offer),
    /// The committed mark, and batches exactly as they are stored.
    Append(Offset, Vec<Bytes>),
    /// Part of a copy that replaces the receiver's log.
    Chunk(Chunk),
    /// The sender's log now starts here.
    Trim(Offset),
    /// Once the receiver has stored the log up to this offset, it may compact the log, keeping only the listed records.
    Compact(Offset, Bytes),
    /// Asks whether the generation is still current. The answer repeats this request number.
    Confirm(u64),
}

/// A message from the receiver of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// Asks the sender to start sending its log. The number is the receiver's current [`ReplicaReport::run`].
    Hello(u64),
    /// Answers [`Downstream::Fence`].
    Promised(ReplicaReport),
    /// The receiver has already accepted another leader, in the given generation.
    Refused(Generation),
    /// Answers an offer, or the last chunk of a copy.
    Resume {
        /// The receiver holds the sender's log up to here.
        end: Offset,
        /// The receiver's log is compacted up to this offset.
        cleaned_to: Offset,
    },
    /// The receiver holds the sender's log up to this offset.
    Ack(Offset),
    /// The receiver wants this chunk of this copy.
    NextChunk {
        /// See [`Chunk::copy`].
        copy: u64,
        /// See [`Chunk::index`].
        index: u32,
    },
    /// Answers the [`Downstream::Confirm`] with this number.
    Confirmed(u64),
}

/// The state that a replica reports once it has accepted a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// A number that changes whenever the replica may have lost records. The replica uses it to recognise offers that
    /// were made before the loss.
    pub run: u64,
    /// The end of the replica's log.
    pub tip: Tip,
    /// The records that the replica may have lost.
    pub forgotten: Forgotten,
}

/// Describes the sender's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Repeats [`ReplicaReport::run`].
    pub run: u64,
    /// The generations of the sender's log.
    pub history: History,
    /// The end of the sender's log (exclusive).
    pub end: Offset,
}

/// Part of a copy of the log's compacted prefix. The prefix is empty if retention removed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Identifies the copy that this chunk belongs to.
    pub copy: u64,
    /// The chunk's index in the copy, counted from zero.
    pub index: u32,
    /// How many chunks the copy has.
    pub count: u32,
    /// The end of the copied log (exclusive).
    pub end: Offset,
    /// The chunk's content, in the journal's format.
    pub bytes: Bytes,
}

impl Chunk {
    /// Whether this is the copy's last chunk.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.index >= self.count.saturating_sub(1)
    }
}
