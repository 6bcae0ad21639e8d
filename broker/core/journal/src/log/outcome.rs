//! A log's options, results and errors.

use std::path::PathBuf;

use felix_model::{Generation, Offset};

use crate::disk::DiskError;
use crate::limits;

/// Storage options of a log. Retention and the sync mode are passed to the calls that use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Size in bytes at which a segment is rolled; a larger batch gets a segment to itself.
    pub segment_bytes: u64,
    /// How many of the log's newest bytes are verified on open, beyond what recovery needs. `u64::MAX` verifies all.
    pub verify_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: limits::SEGMENT_BYTES,
            verify_bytes: limits::VERIFY_BYTES,
        }
    }
}

/// The state of a log after recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Oldest offset still held.
    pub start: Offset,
    /// One past the newest offset held (exclusive). Everything below it is durable.
    pub end: Offset,
    /// The newest generation that may have appended batches, or zero for a new log. If the log was not closed cleanly,
    /// recovery has already stored the next generation in the `durable.mark` file.
    pub last_generation: Generation,
    /// Largest record time in unix ms, or -1 for an empty log.
    pub max_timestamp: i64,
    /// The log's size in bytes.
    pub bytes: u64,
    /// Bytes cut off the end as a torn tail.
    pub truncated_bytes: u64,
    /// Bytes that had been synced but were missing or had to be cut off. Any value above zero means the disk lost data.
    pub lost_durable_bytes: u64,
    /// Whether the log was closed cleanly, with everything durable, and the machine has not rebooted since. If not,
    /// offsets at or above `end` may have been used for records that are now lost, so the caller must append under
    /// `last_generation + 1`.
    pub clean: bool,
}

/// The location and kind of damage in a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {position} (offset {offset}): {kind}", file.display())]
pub struct Damage {
    /// The segment file.
    pub file: PathBuf,
    /// Byte in the file where the bad batch begins.
    pub position: u64,
    /// The offset expected there.
    pub offset: Offset,
    pub kind: DamageKind,
}

/// The kinds of damage in a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DamageKind {
    /// The batch is malformed or fails its checksum.
    #[error("{0}")]
    Batch(String),
    /// An intact batch starts at the wrong offset.
    #[error("expected offset {expected}, found {found}")]
    Gap {
        /// The offset that the previous batch, or the file name, implies.
        expected: Offset,
        /// The offset in the batch.
        found: Offset,
    },
    /// The compaction manifest cannot be read.
    #[error("the compaction manifest is unreadable")]
    Manifest,
    /// The write-ahead files could not restore the log's newest records.
    #[error(
        "acknowledged records from there on may be missing, because a write-ahead file was damaged when the power \
         failed; restore a backup, or delete this file to go on without them"
    )]
    LostTail,
    /// A segment is missing from the log.
    #[error("no segment holds the offsets from {expected} to {found}")]
    MissingSegment {
        /// First offset missing.
        expected: Offset,
        /// First offset of the next segment.
        found: Offset,
    },
}

/// Why a log was not opened. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenRefused {
    /// The log has damage that a crash cannot explain.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// The journal already has this directory's log open.
    #[error("the log in {} is open already", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
}

/// Why an append failed, perhaps part-way. Batches below [`crate::Log::end`] are in the log. The others are not, and
/// their offsets can be used again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendFailed {
    /// The disk is full. A later retry may succeed.
    #[error("the disk is full")]
    Full,
    /// The disk failed the write.
    #[error(transparent)]
    Io(DiskError),
    /// An earlier disk failure left the log in an unknown state. It refuses writes until it is opened again.
    #[error("the log takes no more writes after an earlier disk failure")]
    Poisoned,
    /// The caller's batches do not continue the log.
    #[error(
        "cannot append a batch that starts at offset {found}; the log's next offset is {expected}"
    )]
    NotContiguous {
        /// The log's end.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// The caller's bytes are not a record batch.
    #[error("not a record batch: {0}")]
    Malformed(String),
}

/// Why the log could not be made durable. After either error, the log refuses further writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyncFailed {
    /// The disk failed this sync.
    #[error(transparent)]
    Io(DiskError),
    /// An earlier disk failure left the log in an unknown state.
    #[error("the log takes no more writes after an earlier disk failure")]
    Poisoned,
}
