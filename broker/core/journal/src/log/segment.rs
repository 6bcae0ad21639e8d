//! The state of one segment, shared by the writer and the readers.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use felix_model::Offset;
use parking_lot::{Mutex, MutexGuard};

use super::index::{Index, IndexedBatch, Point};
use super::manifest::Sparse;
use super::names::{self, Kind};
use super::scan::{Scan, ScannedBatch, Stop};
use super::seal::IndexSums;
use super::shared::SharedLog;
use super::{Damage, DamageKind};
use crate::disk::{DiskError, DiskFile, IoContext};
use crate::durable;

/// One segment file.
#[derive(Debug)]
pub(crate) struct Segment {
    /// Its key in the cache of open files.
    pub(crate) id: u64,
    /// First offset.
    pub(crate) base: u64,
    /// The part of the segment that compaction wrote, in which offsets may be missing.
    pub(crate) sparse: Option<Sparse>,
    /// The serial number in the file's temporary name, if compaction has not renamed the file yet. Only set in a log
    /// that was opened without recovery.
    pub(crate) swap: Option<u64>,
    /// Compaction replaced this segment, so its path now leads to another file.
    replaced: AtomicBool,
    /// Compaction is rewriting this segment, so retention must skip it.
    busy: AtomicBool,
    bytes: AtomicU64,
    next: AtomicU64,
    max_timestamp: AtomicI64,
    /// The checksums of its index files, once it is sealed.
    pub(crate) sums: OnceLock<IndexSums>,
    live: Mutex<Live>,
    /// When a read last verified all the offsets in this segment.
    checked_at: Mutex<Option<Instant>>,
}

/// The file and index that the writer keeps open.
#[derive(Debug, Default)]
pub(crate) struct Live {
    /// The file stays open from the first write until the last sync. If it were closed with unsynced data, the kernel
    /// might never report that writing the data failed.
    pub(crate) file: Option<Arc<dyn DiskFile>>,
    /// The indexes while they grow.
    pub(crate) index: Option<Index>,
}

/// The extent of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reach {
    /// Length of the file.
    pub(crate) bytes: u64,
    /// The first offset after the segment.
    pub(crate) next: u64,
    /// Largest record time, or -1.
    pub(crate) max_timestamp: i64,
}

/// Why a segment could not be searched.
#[derive(Debug)]
pub(crate) enum SearchFailed {
    /// Retention removed the file, or compaction replaced it.
    Gone,
    /// The disk failed.
    Io(DiskError),
}

impl Segment {
    pub(crate) fn new(id: u64, base: u64, reach: Reach) -> Self {
        Self {
            id,
            base,
            sparse: None,
            swap: None,
            replaced: AtomicBool::new(false),
            busy: AtomicBool::new(false),
            bytes: AtomicU64::new(reach.bytes),
            next: AtomicU64::new(reach.next),
            max_timestamp: AtomicI64::new(reach.max_timestamp),
            sums: OnceLock::new(),
            live: Mutex::new(Live::default()),
            checked_at: Mutex::default(),
        }
    }

    /// Sets the segment's compacted front.
    pub(crate) fn with_sparse(mut self, sparse: Option<Sparse>) -> Self {
        self.sparse = sparse;
        self
    }

    /// Starts a scan at byte `position`, where the batch should start at offset `expected`.
    pub(crate) fn scan<'file>(
        &self,
        file: &'file dyn DiskFile,
        position: u64,
        expected: u64,
    ) -> Scan<'file> {
        Scan::new(file, position, expected, self.bytes()).sparse(self.sparse)
    }

    /// Starts a scan at an index entry. `None` if the entry does not match its batch.
    pub(crate) fn scan_from<'file>(
        &self,
        file: &'file dyn DiskFile,
        point: Point,
    ) -> Option<Scan<'file>> {
        let position = u64::from(point.position);
        let header = read_header(file, position).ok()??;
        let base = u64::try_from(header.base_offset).ok()?;
        let last = header.next_offset().0.checked_sub(1)?;
        (last == self.base + u64::from(point.last)).then(|| self.scan(file, position, base))
    }

    /// Marks the segment as replaced. Call it before renaming another file to its path.
    pub(crate) fn set_replaced(&self) {
        self.replaced.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_busy(&self, busy: bool) {
        self.busy.store(busy, Ordering::Release);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Acquire)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    pub(crate) fn next(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    pub(crate) fn max_timestamp(&self) -> i64 {
        self.max_timestamp.load(Ordering::Acquire)
    }

    pub(crate) fn reach(&self) -> Reach {
        Reach {
            bytes: self.bytes(),
            next: self.next(),
            max_timestamp: self.max_timestamp(),
        }
    }

    /// Makes written batches visible to readers. The length is stored last, so a reader that sees the new length also
    /// sees the new end offset and timestamp.
    pub(crate) fn publish(&self, reach: Reach) {
        self.max_timestamp
            .store(reach.max_timestamp, Ordering::Release);
        self.next.store(reach.next, Ordering::Release);
        self.bytes.store(reach.bytes, Ordering::Release);
    }

    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        self.live.lock()
    }

    pub(crate) fn checked_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.checked_at.lock()
    }

    pub(crate) fn path(&self, shared: &SharedLog) -> PathBuf {
        match self.swap {
            Some(serial) => names::cleaned(&shared.dir, self.base, serial),
            None => shared.path(self.base, Kind::Log),
        }
    }

    /// Returns the file, and opens it if necessary.
    pub(crate) fn file(&self, shared: &SharedLog) -> Result<Arc<dyn DiskFile>, SearchFailed> {
        if let Some(file) = &self.live().file {
            return Ok(Arc::clone(file));
        }
        let path = self.path(shared);
        let file = shared.files.open(self.id, &path).map_err(|error| {
            match DiskError::new("open", &path, &error) {
                error if error.is_missing() => SearchFailed::Gone,
                error => SearchFailed::Io(error),
            }
        })?;
        // Compaction sets `replaced` before it renames a new file to this path, and we check it after opening. So if it
        // is still false, we opened the right file.
        if self.replaced.load(Ordering::SeqCst) {
            shared.files.forget(self.id);
            return Err(SearchFailed::Gone);
        }
        Ok(file)
    }

    /// An offset relative to the base, as the indexes store it.
    pub(crate) fn relative(&self, offset: u64) -> u32 {
        u32::try_from(offset.saturating_sub(self.base)).unwrap_or(u32::MAX)
    }

    /// Calls `ask` with the indexes, and loads them if necessary.
    pub(crate) fn with_index<T>(
        &self,
        shared: &SharedLog,
        query: impl FnOnce(&Index) -> T,
    ) -> Result<T, SearchFailed> {
        if let Some(index) = &self.live().index {
            return Ok(query(index));
        }
        if let Some(index) = shared.files.index(self.id) {
            return Ok(query(&index));
        }
        let index = Arc::new(self.load_index(shared)?);
        shared.files.keep_index(self.id, Arc::clone(&index));
        Ok(query(&index))
    }

    /// The index entry at which a search for `offset` starts. The caller must check it against its batch.
    pub(crate) fn point_before(
        &self,
        shared: &SharedLog,
        offset: u64,
    ) -> Result<Option<Point>, SearchFailed> {
        let relative = self.relative(offset);
        self.with_index(shared, |index| index.before(relative))
    }

    /// Estimates from the index how many of the segment's bytes lie below an offset.
    pub(crate) fn bytes_below(&self, shared: &SharedLog, offset: u64) -> u64 {
        match offset {
            _ if offset <= self.base => 0,
            _ if offset >= self.next() => self.bytes(),
            _ => {
                let point = self.point_before(shared, offset).ok().flatten();
                point.map_or(0, |point| point.position.into())
            }
        }
    }

    /// Reads the indexes from their files, or rebuilds them from the segment.
    pub(crate) fn load_index(&self, shared: &SharedLog) -> Result<Index, SearchFailed> {
        let file = self.file(shared)?;
        if let Some(index) = self.read_index(shared).map_err(SearchFailed::Io)? {
            if self.sums.get().is_some() {
                return Ok(index);
            }
            // The index of an unsealed segment may be incomplete, so extend it from its last entry.
            if let Some(index) = self.extend(index, file.as_ref()) {
                return Ok(index);
            }
        }
        self.build_index(shared)
    }

    fn read_index(&self, shared: &SharedLog) -> Result<Option<Index>, DiskError> {
        let disk = shared.files.disk().as_ref();
        let points = durable::read(disk, &shared.path(self.base, Kind::Index))?;
        let moments = durable::read(disk, &shared.path(self.base, Kind::TimeIndex))?;
        let (Some(points), Some(moments)) = (points, moments) else {
            return Ok(None);
        };
        let sums = IndexSums::of(&points, &moments);
        if self.sums.get().is_some_and(|sealed| *sealed != sums) {
            return Ok(None);
        }
        Ok(Index::decode(&points, &moments, self.bytes()))
    }

    /// Indexes the batches after the index's last entry. `None` if that entry is wrong.
    fn extend(&self, mut index: Index, file: &dyn DiskFile) -> Option<Index> {
        let mut scan = match index.tail() {
            None => self.scan(file, 0, self.base),
            Some(point) => self.scan_from(file, point)?,
        };
        let known = index.tail().map(|point| point.last);
        while let Some(found) = scan.next().ok()? {
            let placed = self.placed(&found);
            if known.is_none_or(|known| placed.last > known) {
                index.note(placed);
            }
        }
        Some(index)
    }

    /// Builds the indexes from the segment. Indexing stops at the first damaged batch, so the batches before it can
    /// still be found.
    pub(crate) fn build_index(&self, shared: &SharedLog) -> Result<Index, SearchFailed> {
        let file = self.file(shared)?;
        let mut index = Index::default();
        let mut scan = self.scan(file.as_ref(), 0, self.base);
        loop {
            match scan.next() {
                Ok(Some(found)) => index.note(self.placed(&found)),
                Ok(None) | Err(Stop::Bad(_)) => break,
                Err(Stop::Io(error)) => {
                    return Err(SearchFailed::Io(DiskError::new(
                        "read",
                        &self.path(shared),
                        &error,
                    )));
                }
            }
        }
        index.finish();
        Ok(index)
    }

    /// Logs a warning and rebuilds an index that had a wrong entry.
    pub(crate) fn rebuild_index(&self, shared: &SharedLog) -> Result<(), SearchFailed> {
        tracing::warn!(segment = %self.path(shared).display(), "the segment's index has a wrong entry; rebuilding it");
        self.reindex(shared)
    }

    /// Rebuilds the in-memory index from the segment.
    pub(crate) fn reindex(&self, shared: &SharedLog) -> Result<(), SearchFailed> {
        let index = self.build_index(shared)?;
        let mut live = self.live();
        if live.index.is_some() {
            live.index = Some(index);
            return Ok(());
        }
        drop(live);
        shared.files.keep_index(self.id, Arc::new(index));
        Ok(())
    }

    /// Describes a batch for the indexes.
    pub(crate) fn placed(&self, found: &ScannedBatch) -> IndexedBatch {
        IndexedBatch {
            position: found.position,
            last: self.relative(found.next().saturating_sub(1)),
            max_timestamp: found.header.max_timestamp,
        }
    }

    /// After a full scan of a compacted segment, checks its batch headers against the checksum in its seal. Compaction
    /// leaves gaps between offsets, and no other check detects a corrupt offset that falls into such a gap.
    pub(crate) fn check_headers(&self, shared: &SharedLog, scan: &Scan<'_>) -> Result<(), Damage> {
        let disk = shared.files.disk().as_ref();
        if self.sparse.is_some()
            && let Ok(Some(seal)) = super::read_seal(disk, &shared.dir, self.base, scan.position)
            && seal.headers_crc != scan.headers_crc
            && !self.replaced.load(Ordering::SeqCst)
        {
            let why = "the batch headers do not match the segment's seal".to_owned();
            return Err(self.damage(shared, 0, self.base, DamageKind::Batch(why)));
        }
        Ok(())
    }

    /// Records damage, so that it is reported and repaired, and returns it.
    pub(crate) fn damage(
        &self,
        shared: &SharedLog,
        position: u64,
        offset: u64,
        kind: DamageKind,
    ) -> Damage {
        // Clamp the offset to this segment, because it may come from a damaged header.
        let offset = offset.min(self.next().saturating_sub(1)).max(self.base);
        let damage = Damage {
            file: self.path(shared),
            position,
            offset: Offset(offset),
            kind,
        };
        shared.note_damage(damage.clone());
        damage
    }
}

/// The batch header at a position, or `None` if it does not parse.
fn read_header(
    file: &dyn DiskFile,
    position: u64,
) -> std::io::Result<Option<felix_model::BatchHeader>> {
    let mut bytes = [0; felix_model::HEADER_BYTES];
    let read = crate::disk::read_full(file, &mut bytes, position)?;
    let header = bytes.get(..read).unwrap_or_default();
    Ok(felix_model::BatchHeader::parse(header).ok())
}

/// Writes a derived file in place and without a sync, because it can be rebuilt.
pub(crate) fn write_derived(
    shared: &SharedLog,
    path: &Path,
    bytes: &[u8],
) -> Result<(), DiskError> {
    let disk = shared.files.disk();
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let (file, durable::Unsynced) = durable::create_unsynced(disk.as_ref(), path)?;
            file
        }
        Err(error) => return Err(DiskError::new("open", path, &error)),
    };
    file.write_at(&[std::io::IoSlice::new(bytes)], 0)
        .doing("write", path)?;
    file.set_len(bytes.len() as u64).doing("cut", path)
}
