//! Background work on a log: preparing the next segment, sealing rolled ones, and closing an idle log's files.
//!
//! Like a sync, each job has three steps. It begins under the log's lock, runs without the lock, and takes the lock
//! again to finish.

use std::io;
use std::sync::Arc;

use super::scan::Stop;
use super::seal::{IndexSums, Seal};
use super::{Kind, Log, Segment, SharedLog, SyncFailed, durable, names, segment};
use crate::disk::{DiskError, DiskFile, IoContext};
use crate::limits;
use crate::log::index::IndexFiles;

/// A finished segment whose seal (summary file) is not written yet.
#[derive(Debug)]
pub(crate) struct Unsealed {
    pub(crate) segment: Arc<Segment>,
    /// The checksum of the segment's batch headers. `None` if it must be computed by reading the segment.
    pub(crate) headers_crc: Option<u32>,
    /// Generation of its last batch.
    pub(crate) last_generation: u32,
    /// Whether a job is already sealing the segment.
    pub(crate) sealing: bool,
}

/// A job that creates the next segment's file in advance.
#[derive(Debug)]
pub struct PrepareJob {
    shared: Arc<SharedLog>,
    reserve: u64,
}

impl PrepareJob {
    /// Creates the file and reserves its space, off the write path. Its name is temporary, so nothing is synced.
    pub fn run(&self) -> Result<Arc<dyn DiskFile>, DiskError> {
        let disk = self.shared.files.disk();
        let path = self.shared.dir.join(names::NEXT);
        let file = match disk.create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                durable::unlink(disk.as_ref(), &path)?;
                disk.create(&path)
            }
            other => other,
        };
        let file = file.doing("create", &path)?;
        // If preallocation fails, the file grows as it is written.
        let _ = file.reserve(self.reserve);
        Ok(file)
    }
}

/// A job that syncs a finished segment, and writes its indexes and its seal (summary file).
#[derive(Debug)]
pub struct SealJob {
    shared: Arc<SharedLog>,
    segment: Arc<Segment>,
    headers_crc: Option<u32>,
    last_generation: u32,
}

impl SealJob {
    /// Creates a job for a segment that recovery has read.
    pub(crate) fn of_recovered(
        shared: Arc<SharedLog>,
        segment: Arc<Segment>,
        headers_crc: Option<u32>,
        last_generation: u32,
    ) -> Self {
        Self {
            shared,
            segment,
            headers_crc,
            last_generation,
        }
    }

    /// Syncs and seals the segment. Blocking. A failure to write the seal is only logged, as the next open rebuilds it.
    ///
    /// # Errors
    /// If the sync fails.
    pub fn run(&self) -> Result<(), DiskError> {
        let path = self.segment.path(&self.shared);
        let file = self.segment.live().file.clone();
        if let Some(file) = file {
            // Frees the space reserved past the end. The length does not change.
            let _ = file.set_len(self.segment.bytes());
            self.shared.sync(|| file.sync_data().doing("sync", &path))?;
        }
        if let Err(error) = self.write_derived() {
            tracing::warn!(%error, "cannot write the segment's summary file; the next open will rebuild it");
        }
        Ok(())
    }

    fn write_derived(&self) -> Result<(), DiskError> {
        let Some(index) = self.index()? else {
            return Ok(());
        };
        let Some(headers_crc) = self.headers_crc()? else {
            return Ok(());
        };
        let IndexFiles { points, moments } = index.encode();
        let base = self.segment.base;
        let sums = IndexSums::of(&points, &moments);
        let reach = self.segment.reach();
        let seal = Seal {
            base,
            next: reach.next,
            bytes: reach.bytes,
            max_timestamp: reach.max_timestamp,
            last_generation: self.last_generation,
            headers_crc,
            index: sums.index,
            time_index: sums.time_index,
        };
        segment::write_derived(&self.shared, &self.shared.path(base, Kind::Index), &points)?;
        segment::write_derived(
            &self.shared,
            &self.shared.path(base, Kind::TimeIndex),
            &moments,
        )?;
        segment::write_derived(
            &self.shared,
            &self.shared.path(base, Kind::Seal),
            &seal.encode(),
        )?;
        durable::sync_later(self.shared.files.disk().as_ref(), &self.shared.dir)?;
        let _ = self.segment.sums.set(sums);
        Ok(())
    }

    fn index(&self) -> Result<Option<super::index::Index>, DiskError> {
        let index = self.segment.live().index.clone();
        let index = match index {
            Some(index) => Ok(index),
            None => self.segment.build_index(&self.shared),
        };
        match index {
            Ok(mut index) => {
                index.finish();
                Ok(Some(index))
            }
            Err(segment::SearchFailed::Io(error)) => Err(error),
            Err(segment::SearchFailed::Gone) => Ok(None),
        }
    }

    /// The checksum of the headers, computed from the segment if it is not known. `None` if the segment is damaged.
    fn headers_crc(&self) -> Result<Option<u32>, DiskError> {
        if let Some(crc) = self.headers_crc {
            return Ok(Some(crc));
        }
        let path = self.segment.path(&self.shared);
        let file = self
            .shared
            .files
            .disk()
            .open_read_only(&path)
            .doing("open", &path)?;
        let mut scan = self.segment.scan(file.as_ref(), 0, self.segment.base);
        loop {
            match scan.next() {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(Some(scan.headers_crc)),
                Err(Stop::Bad(_)) => return Ok(None),
                Err(Stop::Io(error)) => return Err(DiskError::new("read", &path, &error)),
            }
        }
    }
}

impl Log {
    /// Returns a job that prepares the next segment's file, once the active segment is half full.
    pub fn begin_prepare(&mut self) -> Option<PrepareJob> {
        let due = self.active.bytes() >= self.options.segment_bytes / 2;
        if !due || self.preparing || self.prepared.is_some() || self.shared.is_poisoned() {
            return None;
        }
        self.preparing = true;
        let reserve = limits::RESERVE_AHEAD_BYTES.min(self.options.segment_bytes);
        Some(PrepareJob {
            shared: Arc::clone(&self.shared),
            reserve,
        })
    }

    /// Keeps the file that was prepared for the next segment. If preparing it failed, the next segment still starts,
    /// only more slowly.
    pub fn finish_prepare(&mut self, result: Result<Arc<dyn DiskFile>, DiskError>) {
        self.preparing = false;
        match result {
            Ok(file) => self.prepared = Some(file),
            Err(error) => {
                tracing::warn!(%error, "cannot create the next segment's file in advance")
            }
        }
    }

    /// Returns a job that seals the oldest rolled segment that is not being sealed yet.
    pub fn begin_seal(&mut self) -> Option<SealJob> {
        if self.shared.is_poisoned() {
            return None;
        }
        let unsealed = self
            .unsealed
            .iter_mut()
            .find(|unsealed| !unsealed.sealing)?;
        unsealed.sealing = true;
        Some(SealJob {
            shared: Arc::clone(&self.shared),
            segment: Arc::clone(&unsealed.segment),
            headers_crc: unsealed.headers_crc,
            last_generation: unsealed.last_generation,
        })
    }

    /// Records the result of a seal job. A failed sync poisons the log.
    pub fn finish_seal(
        &mut self,
        job: &SealJob,
        result: Result<(), DiskError>,
    ) -> Result<(), SyncFailed> {
        if let Err(error) = result {
            return Err(self.sync_failed(error));
        }
        let id = job.segment.id;
        self.unsealed.retain(|unsealed| unsealed.segment.id != id);
        // Advance the durable end past the oldest segments that are now sealed. Sealing syncs a segment and its
        // directory, so they are durable even without a sync of the whole log.
        while let Some(oldest) = self
            .unsynced
            .first()
            .filter(|oldest| oldest.sums.get().is_some())
        {
            let reach = oldest.reach();
            let mark = self.mark_at(oldest.base, reach);
            if reach.next > self.shared.synced() {
                self.shared.raise_synced(reach.next);
                self.raise_mark(&mark);
            }
            let oldest = self.unsynced.remove(0);
            self.release(&oldest);
        }
        self.release(&job.segment);
        Ok(())
    }

    /// Closes a rolled segment's file and drops its index once it is both durable and sealed.
    pub(crate) fn release(&self, segment: &Segment) {
        let unsynced = self.unsynced.iter().any(|other| other.id == segment.id);
        let unsealed = self
            .unsealed
            .iter()
            .any(|other| other.segment.id == segment.id);
        if !unsynced && !unsealed {
            *segment.live() = segment::Live::default();
        }
    }

    /// Resets the background jobs that were begun but will not be finished.
    pub(crate) fn take_back_chores(&mut self) {
        self.preparing = false;
        for unsealed in &mut self.unsealed {
            unsealed.sealing = false;
        }
    }

    /// Seals all rolled segments on the calling thread.
    pub(crate) fn seal_all(&mut self) -> Result<(), SyncFailed> {
        while let Some(job) = self.begin_seal() {
            let result = job.run();
            self.finish_seal(&job, result)?;
        }
        Ok(())
    }

    /// Puts an idle log to rest: syncs it, writes its seals and indexes, and releases its files and memory. The next
    /// append reopens the files.
    pub fn rest(&mut self) -> Result<(), SyncFailed> {
        self.return_ticket()?;
        self.sync()?;
        if self.prepared.take().is_some() {
            let next = self.shared.dir.join(names::NEXT);
            durable::unlink(self.shared.files.disk().as_ref(), &next).map_err(SyncFailed::Io)?;
        }
        let (file, index) = {
            let live = self.active.live();
            (live.file.clone(), live.index.clone())
        };
        if let Some(index) = index.filter(|index| !index.points.is_empty()) {
            let IndexFiles { points, moments } = index.encode();
            let written = [(Kind::Index, points), (Kind::TimeIndex, moments)]
                .into_iter()
                .try_for_each(|(kind, bytes)| {
                    segment::write_derived(
                        &self.shared,
                        &self.shared.path(self.active.base, kind),
                        &bytes,
                    )
                });
            if let Err(error) = written {
                tracing::warn!(%error, "cannot write the index; it will be rebuilt");
            }
        }
        if let Some(file) = file
            && self
                .reserved
                .is_some_and(|reserved| reserved > self.active.bytes())
        {
            let _ = file.set_len(self.active.bytes());
            self.reserved = Some(0);
        }
        if let Some(mark) = self.mark_file.take()
            && let Err(error) = mark.sync_data()
        {
            // Only log the failure. The mark file is just a hint for recovery, and the records themselves are durable.
            tracing::warn!(
                %error, dir = %self.shared.dir.display(),
                "cannot sync the durable.mark file; the records themselves are synced"
            );
        }
        *self.active.live() = segment::Live::default();
        Ok(())
    }

    /// Syncs, writes the indexes and closes, so that the next open has nothing to check.
    pub fn close(mut self) -> Result<(), SyncFailed> {
        self.rest()
    }
}
