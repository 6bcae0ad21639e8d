//! Makes a log durable. A sync is prepared with the log locked, and then waits for the disk without the lock, so it can
//! run on another thread while appends continue.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use felix_model::Offset;

use super::mark::Mark;
use super::{Log, SharedLog, SyncFailed, durable, names, segment};
use crate::disk::{DiskError, DiskFile, IoContext};

/// One sync, ready to run.
#[derive(Debug)]
pub struct SyncJob {
    shared: Arc<SharedLog>,
    /// The files to sync, oldest first, so that no segment becomes durable before an older one.
    files: Vec<(PathBuf, Arc<dyn DiskFile>)>,
    /// How many directory changes had been made when this sync began. The sync makes them all durable. `None` if the
    /// directory needs no sync.
    entries: Option<u64>,
    mark: Mark,
    mark_file: Option<Arc<dyn DiskFile>>,
}

impl SyncJob {
    /// Syncs the files and updates the durable mark. Blocking.
    ///
    /// # Errors
    /// If this sync or an earlier one failed. The log then refuses writes.
    pub fn run(&self) -> Result<(), DiskError> {
        self.shared.sync(|| {
            for (path, file) in &self.files {
                file.sync_data().doing("sync", path)?;
            }
            if self.entries.is_some() {
                durable::sync_later(self.shared.files.disk().as_ref(), &self.shared.dir)?;
            }
            // A sync that began later may have finished first. Do not overwrite the higher position that it recorded.
            if self.mark.next >= self.shared.synced() {
                self.write_mark();
            }
            Ok(())
        })
    }

    /// Writes the durable mark file, which is only a hint for recovery. If the write fails, the previous contents stay
    /// valid.
    fn write_mark(&self) {
        let Some(file) = &self.mark_file else { return };
        if let Err(error) = file.write_at(&[IoSlice::new(&self.mark.encode())], 0) {
            tracing::warn!(
                %error, dir = %self.shared.dir.display(),
                "cannot update the durable.mark file; the records themselves are synced"
            );
        }
    }
}

impl Log {
    /// Makes all appends durable, seals finished segments, and returns the durable end (exclusive).
    pub fn sync(&mut self) -> Result<Offset, SyncFailed> {
        self.sync_records()?;
        self.seal_all()?;
        Ok(self.durable_end())
    }

    /// Makes all appends durable, but does not seal segments.
    pub fn sync_records(&mut self) -> Result<Offset, SyncFailed> {
        if let Some(job) = self.begin_sync()? {
            let result = job.run();
            self.finish_sync(&job, result)?;
        }
        Ok(self.durable_end())
    }

    /// Like [`Self::sync_records`], but passes the result to `report` before it writes the durable mark. The mark is
    /// only a hint, so no answer has to wait for it.
    pub(crate) fn sync_and_report(&mut self, report: impl FnOnce(Result<Offset, SyncFailed>)) {
        let mut job = match self.begin_sync() {
            Ok(Some(job)) => job,
            Ok(None) => return report(Ok(self.durable_end())),
            Err(failed) => return report(Err(failed)),
        };
        job.mark_file = None;
        let synced = job.run();
        let result = self.finish_sync(&job, synced);
        let is_durable = result.is_ok();
        report(result);
        if is_durable {
            self.raise_mark(&job.mark);
        }
    }

    /// Returns a job that syncs the pending writes, or `None` if everything is durable.
    ///
    /// # Errors
    /// After an earlier failure; see [`SyncFailed::Poisoned`].
    pub fn begin_sync(&mut self) -> Result<Option<SyncJob>, SyncFailed> {
        self.begin_sync_from(self.shared.durable())
    }

    /// Like [`Self::begin_sync`], but also syncs the batches that are durable only in the write-ahead files.
    pub(crate) fn begin_checkpoint(&mut self) -> Result<Option<SyncJob>, SyncFailed> {
        self.begin_sync_from(self.shared.synced())
    }

    fn begin_sync_from(&mut self, from: u64) -> Result<Option<SyncJob>, SyncFailed> {
        if self.shared.is_poisoned() {
            return Err(SyncFailed::Poisoned);
        }
        let end = self.shared.end();
        let entries = (self.entries_changed != self.entries_synced).then_some(self.entries_changed);
        if from == end && entries.is_none() {
            return Ok(None);
        }
        let mut files = Vec::with_capacity(self.unsynced.len() + 1);
        for segment in self.unsynced.iter().chain([&self.active]) {
            if let Some(file) = &segment.live().file {
                files.push((segment.path(&self.shared), Arc::clone(file)));
            }
        }
        let reach = self.active.reach();
        Ok(Some(SyncJob {
            shared: Arc::clone(&self.shared),
            files,
            entries,
            mark: self.mark_at(self.active.base, reach),
            mark_file: self.mark_file.clone(),
        }))
    }

    /// Records the result of a sync job. A failure poisons the log: the kernel may have dropped the bytes, and another
    /// sync would then succeed without them.
    pub fn finish_sync(
        &mut self,
        job: &SyncJob,
        result: Result<(), DiskError>,
    ) -> Result<Offset, SyncFailed> {
        if let Err(error) = result {
            return Err(self.sync_failed(error));
        }
        if self.shared.is_poisoned() {
            return Err(SyncFailed::Poisoned);
        }
        self.shared.raise_synced(job.mark.next);
        self.entries_synced = self.entries_synced.max(job.entries.unwrap_or(0));
        // Decide by offset which finished segments are now durable. A segment may have been rolled while the job ran,
        // and the job covers that segment only if nothing was appended to it meanwhile.
        let durable = self.shared.durable();
        let (synced, unsynced) = std::mem::take(&mut self.unsynced)
            .into_iter()
            .partition(|segment| segment.next() <= durable);
        self.unsynced = unsynced;
        let synced: Vec<Arc<segment::Segment>> = synced;
        for segment in synced {
            self.release(&segment);
        }
        Ok(self.durable_end())
    }

    /// Makes the log refuse further writes after a failed sync.
    pub(crate) fn sync_failed(&self, error: DiskError) -> SyncFailed {
        tracing::error!(%error, durable = self.shared.durable(), "sync failed; the log takes no more writes");
        self.shared.poison();
        SyncFailed::Io(error)
    }

    /// Builds a durable mark that says that the log is synced up to `reach` in `segment`.
    pub(crate) fn mark_at(&self, segment: u64, reach: segment::Reach) -> Mark {
        Mark {
            boot: self.shared.files.disk().boot(),
            segment,
            bytes: reach.bytes,
            next: reach.next,
            max_timestamp: reach.max_timestamp,
            last_generation: self.last_generation,
        }
    }

    /// Moves the durable mark back, and syncs it. Call this before truncating bytes that the old mark records as
    /// synced.
    pub(crate) fn lower_mark(&mut self, mark: &Mark) -> Result<(), DiskError> {
        let path = self.shared.dir.join(names::MARK);
        let file = self.shared.files.disk().open(&path).doing("open", &path)?;
        file.write_at(&[IoSlice::new(&mark.encode())], 0)
            .doing("write", &path)?;
        file.sync_data().doing("sync", &path)?;
        self.mark_file = Some(file);
        Ok(())
    }

    /// Moves the durable mark forward, without a sync. If the write fails, the previous mark stays valid.
    pub(crate) fn raise_mark(&self, mark: &Mark) {
        if let Some(file) = &self.mark_file
            && let Err(error) = file.write_at(&[IoSlice::new(&mark.encode())], 0)
        {
            tracing::warn!(
                %error, dir = %self.shared.dir.display(),
                "cannot update the durable.mark file; the records themselves are synced"
            );
        }
    }
}
