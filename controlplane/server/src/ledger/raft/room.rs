//! Retries writes while the disk is full.
//!
//! Appends are normally refused before the disk is full, so this matters only when another program suddenly fills it.
//! openraft treats any storage error as fatal, so the error is not passed on: the write can succeed once space is
//! freed. The member stalls until then, and the others continue without it.

use std::time::Duration;

use felix_journal::{AppendFailed, DiskError, OpenRefused, TruncateRefused};

use super::log_failed::LogFailed;
use super::machine::InstallFailed;
use super::raft_dir::RaftDirRefused;
use super::records::RecordsFailed;
use super::snapshot::StageFailed;
use crate::ledger::AppendRefused;

/// The pause between attempts.
const AGAIN: Duration = Duration::from_millis(250);

/// Tells a full disk from other errors.
pub(crate) trait Full {
    fn is_full(&self) -> bool;
}

impl Full for RaftDirRefused {
    fn is_full(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_full())
    }
}

impl Full for LogFailed {
    fn is_full(&self) -> bool {
        match self {
            Self::Append(failed) => *failed == AppendFailed::Full,
            Self::RaftDir(refused) => refused.is_full(),
            Self::Open(OpenRefused::Io(error))
            | Self::Truncate(TruncateRefused::Io(error))
            | Self::Disk(error) => DiskError::is_full(error),
            Self::Open(_)
            | Self::Truncate(_)
            | Self::Read(_)
            | Self::Sync(_)
            | Self::Unfit { .. }
            | Self::Entry { .. }
            | Self::Gap { .. }
            | Self::Lost { .. } => false,
        }
    }
}

impl Full for RecordsFailed {
    fn is_full(&self) -> bool {
        match self {
            Self::Append(failed) => *failed == AppendFailed::Full,
            Self::RaftDir(refused) => refused.is_full(),
            Self::Refreshes(refused) => *refused == AppendRefused::Full,
            Self::Open(_)
            | Self::Read(_)
            | Self::Sync(_)
            | Self::Unfit(_)
            | Self::Foreign { .. }
            | Self::Missing { .. } => false,
        }
    }
}

impl Full for InstallFailed {
    fn is_full(&self) -> bool {
        match self {
            Self::Records(failed) | Self::Staged(StageFailed::Records(failed)) => failed.is_full(),
            Self::RaftDir(refused) | Self::Staged(StageFailed::RaftDir(refused)) => {
                refused.is_full()
            }
            Self::Staged(_) => false,
        }
    }
}

/// Retries `work` for as long as it fails because the disk is full.
pub(crate) async fn when_there_is_room<T, E: Full + std::fmt::Display>(
    mut work: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut is_logged = false;
    loop {
        match work() {
            Err(full) if full.is_full() => {
                if !is_logged {
                    tracing::error!(error = %full, "the disk is full; this member is stalled until space is freed");
                    is_logged = true;
                }
                tokio::time::sleep(AGAIN).await;
            }
            done => return done,
        }
    }
}
