//! Writes the copy of a ledger that a backup holds. A control plane that starts on it takes it over (`raft/adopt.rs`).
//!
//! ```text
//!   <data_dir>/ledger/       a log of felix-journal; revision r is the record at offset r - 1
//!   <data_dir>/refreshes/    the latest refresh of each session
//! ```

use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{DataDir, Disk, Log, LogOptions, OpenRefused};
use felix_meta::Revision;

use super::batch::{self, failed};
use super::refresh_log::{REFRESHES, RefreshLog};
use super::{AppendRefused, Refresh, RefreshChange};

/// The directory of the log.
pub(super) const LEDGER: &str = "ledger";

/// A copy that is being written. Nothing is durable before [`LedgerCopy::finish`].
#[derive(Debug)]
pub(crate) struct LedgerCopy {
    disk: Arc<dyn Disk>,
    log: Log,
    /// Declared last, so that the directory is unlocked only after the log is closed.
    dir: DataDir,
}

impl LedgerCopy {
    /// Opens the copy in a data directory, and creates it if it is missing.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: DataDir) -> Result<Self, OpenRefused> {
        let path = dir.root().join(LEDGER);
        let (log, _) = Log::open(Arc::clone(&disk), &path, LogOptions::default())?;
        Ok(Self { disk, log, dir })
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.log.end().0)
    }

    /// Appends at least one record.
    pub(crate) fn append(&mut self, records: &[Bytes]) -> Result<(), AppendRefused> {
        batch::append(&mut self.log, records)
    }

    /// Adds the sessions' refreshes, and makes the whole copy durable.
    pub(crate) fn finish(mut self, refreshes: &[Refresh]) -> Result<(), AppendRefused> {
        let path = self.dir.root().join(REFRESHES);
        let mut stored = RefreshLog::open(self.disk, path).map_err(failed)?;
        RefreshChange::storing(refreshes).try_for_each(|change| stored.change(&change))?;
        self.log.sync().map_err(failed)?;
        self.log.close().map_err(failed)
    }
}
