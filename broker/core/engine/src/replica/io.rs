//! The contract between a replica and its driver: inputs, effects and the state that is kept on disk.

use bytes::Bytes;
use felix_model::{Generation, Offset};

use super::assignment::{Assignment, Event, MemberId};
use super::history::History;
use super::message::{Chunk, Message};

/// Bounds on a replica's waits and memory.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A leader steps down when a write or read waits this long for a majority.
    pub commit_deadline_ms: u64,
    /// The most unacknowledged bytes per follower. Also the most written bytes that are kept in memory for slow
    /// followers.
    pub window_bytes: usize,
    /// The most bytes in one append message. A single batch may exceed this limit.
    pub append_bytes: usize,
}

/// The state that a replica keeps on disk beside its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The replica rejects every generation below this one. Zero until it accepts its first leader.
    pub generation: Generation,
    /// The only leader that the replica accepts in that generation.
    pub leader: Option<MemberId>,
    /// The records that the replica may have lost since it last caught up with a leader.
    pub forgotten: Forgotten,
    /// Whether the replica may have acknowledged records that are not flushed. The replica clears this flag when the
    /// log has had no writes for a while, and the driver clears it after closing the log.
    pub is_dirty: bool,
    /// The generations of its log.
    pub history: History,
}

impl Promise {
    /// Notes that unflushed writes may have been lost, because the machine restarted or a flush failed.
    pub fn lose_unflushed(&mut self) {
        if self.is_dirty {
            self.forgotten = self.forgotten.max(Forgotten::Suffix);
        }
    }
}

/// Which acknowledged records a replica may have lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forgotten {
    /// The replica has lost no records.
    #[default]
    Nothing,
    /// The replica may have lost its newest records. A new leader can rely on its log only if every replica answers.
    Suffix,
    /// The replica may have lost any records, so a new leader cannot rely on its log.
    Anything,
}

/// How far retention and compaction have progressed in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The oldest offset.
    pub start: Offset,
    /// The log is compacted below this offset.
    pub cleaned_to: Offset,
}

/// A log that was just opened. All of it is flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedLog {
    /// How far the log is trimmed and compacted.
    pub extent: Extent,
    /// Its end (exclusive).
    pub end: Offset,
    /// The highest generation in which the log may have been written while it was not replicated.
    pub last_generation: Generation,
    /// Whether [`Input::Held`] means flushed, and not just written.
    pub flushes: bool,
}

/// Why the log must be opened again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its sync mode changed.
    Reconfigured,
    /// A disk operation failed, but no records were lost.
    Refused,
    /// A flush failed.
    Unflushed,
    /// Another broker remembers a later state of this disk, which means that the disk was restored from an older copy.
    Restored,
    /// Flushed records are missing.
    Missing,
    /// The log cannot be used until it is truncated to zero.
    Damaged,
}

/// An event that drives a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The control plane's current assignment.
    Assign(Assignment),
    /// An assignment whose previous leader is still alive. The new leader gives the previous leader time to finish its
    /// writes.
    HandOver(Assignment),
    /// A peer's message.
    Message(MemberId, Message),
    /// A new connection to this peer was made, so earlier messages may have been lost.
    Connected(MemberId),
    /// A batch that the broker wants to append. Ignored unless this replica is serving as leader.
    Propose(Bytes),
    /// The log has stored every record below this offset.
    Held(Offset),
    /// Answers the [`Effect::Flush`] with this ticket.
    Flushed(u64),
    /// The log was committed below this offset before the broker restarted.
    WasCommitted(Offset),
    /// Retention or compaction has run.
    Shrunk(Extent),
    /// Answers a [`DiskOp`].
    Opened(OpenedLog),
    /// Answers a [`DiskOp::Stage`] of a chunk that is not the last.
    Staged,
    /// A [`DiskOp`] failed, or the log failed at any other time.
    Failed(Fault),
    /// Answers the [`Effect::Read`] that had the same member and ticket.
    Loaded(MemberId, u64, Loaded),
}

/// An action for the driver. Effects are carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write this state to disk and flush it before carrying out any later effect.
    Save(Promise),
    /// Change the log on disk. The result of the operation must be the next input.
    Disk(DiskOp),
    /// Queue a write of this batch, which ends at this offset. Answered by [`Input::Held`].
    Write(Bytes, Offset),
    /// Flush the log in the background. If the flush succeeds, answer with [`Input::Flushed`] and this ticket.
    Flush(u64),
    /// Read from the log in the background, to send the result to this member. Always answer with [`Input::Loaded`] and
    /// this ticket.
    Read(MemberId, u64, Read),
    /// Send a message to this member. The driver may drop the message.
    Send(MemberId, Message),
    /// Records below this offset may be removed, in the background.
    Trim(Offset),
    /// The log may be compacted in the background, keeping only the records in this list.
    Compact(Bytes),
    /// A majority that includes this leader holds everything below this offset.
    Committed(Offset),
    /// A majority has confirmed this replica's leadership, for the request with this number and all earlier ones.
    Confirmed(u64),
    /// Report an event to the broker.
    Event(Event),
}

/// A change of the log that a crash must not leave half done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// Close the log if it is open, then open it with whatever records are left on disk.
    Open,
    /// Like `Open`, but if flushed records are missing, change nothing and answer [`Fault::Missing`].
    OpenIntact,
    /// Truncate the log to this offset. Offset zero replaces the log with an empty one.
    Truncate(Offset),
    /// Like `Truncate`, but first save the removed records, because they were acknowledged and the leader lacks them.
    SetAside(Offset),
    /// Store a chunk of another replica's log beside this log. After the last chunk, the copy replaces this log.
    Stage(Chunk),
}

/// The data that an [`Effect::Read`] asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// The first batches of this range, up to [`Limits::append_bytes`].
    Batches(std::ops::Range<Offset>),
    /// One chunk of a copy of the log, by index. The ticket identifies the copy. Reading chunk zero fixes the copy's
    /// content.
    Chunk(u32),
    /// The list of records that survived compaction.
    Survivors,
}

/// The result of an [`Effect::Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// One or more contiguous batches, and the offset after the last one.
    Batches(Vec<Bytes>, Offset),
    /// Retention or compaction has removed records at the start of the range.
    Gone,
    /// A chunk.
    Chunk(Chunk),
    /// The list of records that survived compaction, in the journal's format.
    Survivors(Bytes),
    /// The disk failed.
    Failed,
}
