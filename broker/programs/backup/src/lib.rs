//! Writes, checks, lists and restores backups, for `felixctl`, `felix-backup` and `felix-controlplane`.
//!
//! A backup is a set of parts, and a manifest that is written last. A part is a tar archive or an object of a stream's
//! history. The commands differ only in where their archives come from. Nothing here prints: an operation reports to
//! the [`Events`] that its caller gives it.
//!
//! Start reading at `write.rs`, then `read.rs` and `restore.rs`. The program's `create.rs` copies a running cluster or
//! single node. `ledger_file.rs` has the one backup that needs no manifest.

#![warn(clippy::print_stdout, clippy::print_stderr)]

// The tests share their fuzzing function with a crate that knows this one by its name.
#[cfg(test)]
extern crate self as felix_backup;

mod archive;
mod catalogue;
mod dry_run;
mod events;
mod expiry;
mod history;
mod lease;
mod ledger_file;
mod location;
mod manifest;
mod parts;
mod pool;
mod progress;
mod prune;
mod read;
mod restore;
mod scratch;
mod select;
#[cfg(test)]
mod tests;
mod write;

use felix_model::Remedy;
use felix_store::{ErrorKind, StoreError};

pub use events::{Event, Events, Notice, Phase};
pub use expiry::{Expiry, node_expiries};
pub use history::HistoryTarget;
pub use indicatif::ProgressDrawTarget;
pub use ledger_file::{LEDGER_MAGIC, LedgerHead, LedgerReader, LedgerWriter, verify_ledger_file};
pub use location::{
    Encryption, ListedBackup, Options, UNFINISHED, Undescribed, list, refuse_parent, refuse_part,
};
pub use manifest::{Kind, MANIFEST, Part, Source, Summary, TREE_MANIFEST};
pub use read::Backup;
pub use restore::{BadShare, Layout, NODE_SCRATCH, Schedules, ShareOf, skip_ahead, write_plan};
pub use scratch::Scratch;
pub use select::{Selection, ShardArchive};
pub use write::{Checked, Writer};

/// Why a backup was not written, checked or restored.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The arguments or settings are wrong.
    #[error("{0}")]
    Invalid(String),
    /// The location holds no objects at all.
    #[error("there is nothing at {location}; {}", Remedy::ListBackups)]
    NothingAt { location: String },
    /// The backup is of this kind, which another command restores.
    #[error("this is another kind of backup; {}", .0.how_to_restore())]
    OtherKind(Kind),
    /// The cluster refused the credential.
    #[error("{0}")]
    Refused(String),
    /// The cluster did not answer.
    #[error("{0}")]
    Unavailable(String),
    /// The shards copied so far would be inconsistent with the remaining shards.
    #[error("the backup is incomplete, and starting over did not help: {0}")]
    StartOver(String),
    /// The history store lacks an object that a copied log needs.
    #[error("the backup is incomplete: {0}; {remedy}, and then try again", remedy = Remedy::VerifyHistory)]
    HistoryMissing(String),
    /// The target holds something else.
    #[error("{0}")]
    NotEmpty(String),
    /// The backup or the cluster lacks the named stream, cache or namespace.
    #[error("{0}")]
    NotFound(String),
    /// The cluster's state does not allow the restore of a stream or cache.
    #[error("{message}")]
    Conflict {
        /// The cluster's code for the refusal.
        code: &'static str,
        /// The reason.
        message: String,
    },
    /// A finished backup is damaged or incomplete.
    #[error("{0}; this backup cannot be restored")]
    Damaged(String),
    /// An object was already damaged in the history store when the backup copied it.
    #[error(
        "{0}; it was copied so from the history store. After a restore, readers stop at it; an older backup may have it intact"
    )]
    DamagedHistory(String),
    /// A new backup did not read back as it was written.
    #[error("the backup failed its check and is incomplete: {0}; take it again")]
    CheckFailed(String),
    /// A piece that the backup left out is no longer in the history store.
    #[error(
        "{0}; nothing was restored. With --accept-loss, the shard starts after the records that are gone"
    )]
    HistoryLost(String),
    /// A store failed for longer than a transfer waits, or refused a key.
    #[error("{0}")]
    Store(StoreError),
    /// A local file cannot be used.
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl Failure {
    /// The stable code of the error.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "not_found",
            Self::Conflict { code, .. } => code,
            Self::Invalid(_) | Self::NothingAt { .. } | Self::OtherKind(_) => "invalid_request",
            Self::Refused(_) => "refused",
            Self::Unavailable(_) | Self::StartOver(_) => "unavailable",
            Self::NotEmpty(_) => "not_empty",
            Self::Damaged(_) | Self::DamagedHistory(_) => "damaged_backup",
            Self::CheckFailed(_) => "check_failed",
            Self::HistoryMissing(_) => "history_missing",
            Self::HistoryLost(_) => "history_lost",
            Self::Store(error) if error.kind() == ErrorKind::WrongKey => "wrong_key",
            Self::Store(_) => "store_failed",
            Self::Io(_) => "io_failed",
        }
    }

    /// The message, without the conclusion that a damaged backup cannot be restored.
    pub(crate) fn cause(&self) -> String {
        if let Self::Damaged(why) = self {
            return why.clone();
        }
        self.to_string()
    }

    /// If a disk is full, names `directory` and adds the advice. Other failures are returned as they are.
    pub(crate) fn on_full_disk(self, directory: &std::path::Path, advice: &str) -> Self {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        if let Self::Io(error) = &self
            && matches!(error.kind(), StorageFull | QuotaExceeded)
        {
            let why = format!("the disk of {} is full; {advice}", directory.display());
            return std::io::Error::new(error.kind(), why).into();
        }
        self
    }

    /// The exit status, as `felixctl` defines it.
    #[must_use]
    pub const fn status(&self) -> u8 {
        match self {
            Self::Damaged(_)
            | Self::DamagedHistory(_)
            | Self::CheckFailed(_)
            | Self::HistoryLost(_)
            | Self::HistoryMissing(_)
            | Self::Store(_)
            | Self::Io(_) => 1,
            Self::Invalid(_) | Self::NothingAt { .. } | Self::OtherKind(_) => 2,
            Self::Refused(_) => 4,
            Self::Unavailable(_) | Self::StartOver(_) => 5,
            Self::NotFound(_) => 3,
            Self::NotEmpty(_) | Self::Conflict { .. } => 7,
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        if error.kind() == ErrorKind::Invalid {
            Self::Invalid(error.to_string())
        } else {
            Self::Store(error)
        }
    }
}

impl From<felix_model::BadLocation> for Failure {
    fn from(why: felix_model::BadLocation) -> Self {
        Self::Invalid(why.to_string())
    }
}
