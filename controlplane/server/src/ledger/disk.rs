//! A ledger on the disk of this machine.
//!
//! ```text
//!   <data_dir>/ledger/00000000000000000000.log    a log of felix-journal; revision r is the record at offset r - 1
//!   <data_dir>/ledger.archive/                    the records that were trimmed from it
//!   <data_dir>/ledger.snapshot                    the revision in decimal, a line end, the state; replaced as a whole
//!   <data_dir>/ledger.lost                        exists if the disk lost acknowledged records
//!   <data_dir>/refreshes/                         the latest refresh of each session
//! ```

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{AppendFailed, DataDir, Disk, DiskError, Log, LogOptions, OpenRefused};
use felix_meta::Revision;
use felix_model::batch::BuildRefused;
use felix_model::{BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, patch};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::archive::Archive;
use super::refresh_log::RefreshLog;
use super::{
    AppendRefused, ConfirmFailed, Ledger, LedgerStatus, NotWhole, ReadFailed, Refresh,
    RefreshChange, Rewrite, snapshot_file, whole,
};

/// The directory of the log.
const LEDGER: &str = "ledger";

/// The directory of the sessions' refreshes.
pub(super) const REFRESHES: &str = "refreshes";

/// The marker file that records data loss in the log; see the `whole` module.
pub(super) const LOST: &str = "ledger.lost";

/// Why the ledger could not be opened. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenFailed {
    /// The log is damaged, or cannot be read.
    #[error("the ledger cannot be opened: {0}")]
    Log(#[from] OpenRefused),
    /// A disk operation outside the log failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The log lost acknowledged records.
    #[error(transparent)]
    NotWhole(#[from] NotWhole),
    /// The archive cannot be listed, or the refreshes cannot be read.
    #[error(transparent)]
    Archive(#[from] ReadFailed),
}

/// A ledger in a felix-journal log, synced before each append returns. Only one process can open it at a time.
#[derive(Debug)]
pub struct DiskLedger {
    disk: Arc<dyn Disk>,
    writing: Mutex<LogWriter>,
    reader: Archive,
    refreshes: Mutex<RefreshLog>,
    /// The newest acknowledged revision.
    moved: watch::Sender<Revision>,
    snapshot_file: PathBuf,
    /// Declared last, so that the directory is unlocked only after the log is closed.
    _dir: DataDir,
}

#[derive(Debug)]
struct LogWriter {
    log: Log,
    generation: Generation,
    /// The write error that made the log unusable. The log may then hold records beyond the acknowledged revision.
    failed: Option<String>,
}

impl LogWriter {
    fn fail(&mut self, why: &impl ToString) -> AppendRefused {
        let why = why.to_string();
        self.failed = Some(why.clone());
        AppendRefused::Failed(why)
    }
}

impl DiskLedger {
    /// Opens the ledger of a data directory, creating it when missing.
    pub fn open(disk: Arc<dyn Disk>, data_dir: DataDir) -> Result<Self, OpenFailed> {
        let dir = data_dir.root().join(LEDGER);
        // Verify every record at every start. The ledger is small, and everything else depends on it.
        let options = LogOptions {
            verify_bytes: u64::MAX,
            ..LogOptions::default()
        };
        let note = data_dir.root().join(LOST);
        let (log, recovered) =
            whole::open(&disk, &dir, options, &note).map_err(|why| match why {
                NotWhole::Open(why) => OpenFailed::Log(why),
                why @ (NotWhole::Lost { .. } | NotWhole::Disk(_)) => OpenFailed::NotWhole(why),
            })?;
        if recovered.truncated_bytes > 0 {
            tracing::warn!(
                bytes = recovered.truncated_bytes,
                "truncated an incomplete write at the end of the ledger"
            );
        }
        let generation = match recovered.clean {
            true => recovered.last_generation,
            // After a crash, offsets past the end may have held records that were never acknowledged. Start a new
            // generation, so that new records at those offsets cannot be confused with the old ones.
            false => recovered
                .last_generation
                .next()
                .unwrap_or(recovered.last_generation),
        };
        Ok(Self {
            reader: Archive::open(Arc::clone(&disk), &dir, log.reader(), log.start())?,
            refreshes: RefreshLog::open(Arc::clone(&disk), data_dir.root().join(REFRESHES))?.into(),
            moved: watch::Sender::new(Revision(log.end().0)),
            writing: Mutex::new(LogWriter {
                log,
                generation,
                failed: None,
            }),
            snapshot_file: data_dir.root().join("ledger.snapshot"),
            disk,
            _dir: data_dir,
        })
    }

    fn writing(&self) -> MutexGuard<'_, LogWriter> {
        self.writing.lock()
    }
}

impl Ledger for DiskLedger {
    fn revision(&self) -> Revision {
        *self.moved.borrow()
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.moved.subscribe()
    }

    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let writing = &mut *self.writing();
        if let Some(why) = &writing.failed {
            return Err(AppendRefused::Failed(why.clone()));
        }
        let found = self.revision();
        if expected != found {
            return Err(AppendRefused::Raced { expected, found });
        }
        if records.is_empty() {
            return Ok(());
        }
        let batch = batch_of(records, Offset(found.0), writing.generation)
            .map_err(|error| AppendRefused::Unfit(error.to_string()))?;
        match writing.log.append(&[batch]) {
            Ok(()) => {}
            Err(AppendFailed::Full) => return Err(AppendRefused::Full),
            Err(error) => return Err(writing.fail(&error)),
        }
        if let Err(error) = writing.log.sync() {
            return Err(writing.fail(&error));
        }
        self.moved.send_replace(Revision(writing.log.end().0));
        Ok(())
    }

    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed> {
        self.reader.records(after.0, bytes_max, self.revision().0)
    }

    /// Returns the local revision, which is always the newest. This process is the only writer, and it publishes each
    /// revision before acknowledging it.
    fn confirm(&self) -> Result<Revision, ConfirmFailed> {
        Ok(self.revision())
    }

    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
        let disk = &*self.disk;
        let file = &self.snapshot_file;
        snapshot_file::write(disk, file, at, state, self.revision())
    }

    fn trim(&self) -> Result<(), ReadFailed> {
        let end = {
            let writing = &mut *self.writing();
            if let Some(why) = &writing.failed {
                return Err(ReadFailed(why.clone()));
            }
            writing
                .log
                .close_segment()
                .map_err(ReadFailed::from_error)?
        };
        self.reader.extend(end)?;
        self.writing()
            .log
            .forget_before(end)
            .map_err(ReadFailed::from_error)
    }

    fn rewrite_archive(&self, through: Revision, rewrite: Rewrite<'_>) -> Result<(), ReadFailed> {
        self.reader.rewrite(through.0, rewrite, |batch, records| {
            let header = BatchHeader::parse(batch).map_err(ReadFailed::from_error)?;
            let generation = header.generation().unwrap_or(Generation(0));
            batch_of(&records, header.base(), generation).map_err(ReadFailed::from_error)
        })
    }

    fn change_refreshes(&self, change: &RefreshChange) -> Result<(), AppendRefused> {
        self.refreshes.lock().change(change)
    }

    fn refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        Ok(self.refreshes.lock().get(sessions))
    }

    fn standing(&self) -> LedgerStatus {
        // Do not wait for the lock. A held lock only means that a flush is running, and a health probe must not block.
        let failed = self
            .writing
            .try_lock()
            .and_then(|writing| writing.failed.clone());
        LedgerStatus::alone("disk", failed)
    }

    fn close(self: Box<Self>) {
        let Self {
            writing, reader, ..
        } = *self;
        drop(reader);
        let log = writing.into_inner().log;
        if let Err(error) = log.close() {
            tracing::warn!(%error, "the ledger was not closed cleanly");
        }
    }

    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
        snapshot_file::read(&*self.disk, &self.snapshot_file)
    }
}

/// Puts all records of an append into one batch, so that they are written atomically.
pub(super) fn batch_of(
    records: &[Bytes],
    base: Offset,
    generation: Generation,
) -> Result<Bytes, BuildRefused> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for record in records {
        builder.push(0, None, Some(record), &[])?;
    }
    let mut batch = builder.finish()?;
    patch(&mut batch, base, generation);
    Ok(batch.freeze())
}

#[cfg(test)]
pub(super) mod tests;
