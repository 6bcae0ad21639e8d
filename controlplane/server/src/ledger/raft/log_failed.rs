//! The errors of the Raft log.

use felix_journal::{AppendFailed, OpenRefused, ReadRefused, SyncFailed, TruncateRefused};
use felix_model::batch::BuildRefused;

use super::raft_dir::RaftDirRefused;

/// Why the log failed.
#[derive(Debug, thiserror::Error)]
pub enum LogFailed {
    /// It could not be opened.
    #[error("the raft log cannot be opened: {0}")]
    Open(#[from] OpenRefused),
    /// It could not be read.
    #[error("the raft log cannot be read: {0}")]
    Read(#[from] ReadRefused),
    /// It could not be written.
    #[error("the raft log cannot be written: {0}")]
    Append(#[from] AppendFailed),
    /// It could not be made durable.
    #[error("the raft log cannot be synced: {0}")]
    Sync(#[from] SyncFailed),
    /// It could not be truncated.
    #[error("the raft log cannot be truncated: {0}")]
    Truncate(#[from] TruncateRefused),
    /// A metadata file could not be read or written.
    #[error(transparent)]
    RaftDir(#[from] RaftDirRefused),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] felix_journal::DiskError),
    /// An entry is too large.
    #[error("raft entry {index} is too large for the log: {why}")]
    Unfit {
        index: u64,
        /// The reason.
        why: BuildRefused,
    },
    /// A batch or an entry is corrupt.
    #[error("entry {index}: {why}")]
    Entry {
        index: u64,
        /// The decoding error.
        why: String,
    },
    /// An entry is out of sequence.
    #[error("raft entry {found} is out of sequence; the log expects entry {expected}")]
    Gap {
        /// The next index.
        expected: u64,
        /// The entry's index.
        found: u64,
    },
    /// The disk lost synced data.
    #[error(
        "the disk lost {bytes} durable bytes of the raft log, so this member has lost entries that it \
         acknowledged. If there are other members, remove its raft directory and it will rejoin as an empty \
         member. If it is the only member, restore a backup into an empty directory"
    )]
    Lost {
        /// The number of bytes lost.
        bytes: u64,
    },
}

impl LogFailed {
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers pass errors by value"
    )]
    pub(super) fn entry(index: u64, why: impl ToString) -> Self {
        let why = why.to_string();
        Self::Entry { index, why }
    }

    pub(super) fn into_io(self) -> std::io::Error {
        tracing::error!(error = %self, "the raft log failed");
        std::io::Error::other(self)
    }
}
