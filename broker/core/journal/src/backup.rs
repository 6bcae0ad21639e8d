//! Backs up a log while it is being written, and restores a backup.
//!
//! A copy is an ordinary log directory without indexes. It holds the segments up to a batch boundary, and a durable
//! mark (the file that records how far the log is synced). It can be opened and inspected like any other log.

pub mod skip;
pub mod tree;

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_model::{Generation, Offset};

use crate::disk::{Disk, DiskError, DiskFile, IoContext};
use crate::durable;
use crate::limits::RESTORE_SKIPS_GENERATIONS;
use crate::log::{
    APPEND_TIMES, Damage, DamageKind, End, Entry, Kind, LogOptions, Manifest, OpenFiles,
    OpenRefused, SearchFailed, Segment, SharedLog, Sparse, Stop, SyncFailed, mark_file,
    open_existing, read_mark, segment_path,
};
use crate::reader::LogReader;

/// The offsets and size of a finished copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// Oldest offset in the copy.
    pub start: Offset,
    /// One past the newest offset in the copy (exclusive).
    pub end: Offset,
    /// Bytes of log in the copy.
    pub bytes: u64,
}

/// Why no copy was made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyRefused {
    /// The target directory is not empty.
    #[error("the target directory {} is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// There is no log to copy.
    #[error("there is no log to copy in {}", .0.display())]
    NoLog(PathBuf),
    /// The source log is damaged.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// Retention or compaction removed segments before they were copied, on every attempt.
    #[error("retention or compaction removed records before they were copied; try again")]
    TooFast,
    /// The log could not be synced before the copy.
    #[error(transparent)]
    NotDurable(#[from] SyncFailed),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
}

/// The maximum number of attempts at a copy. A copy starts over when retention or compaction removes a segment that has
/// not been copied yet.
const ATTEMPTS: usize = 3;

/// How many of the oldest segments a copy opens up front. An open file stays readable if retention or compaction
/// deletes it.
const SEGMENTS_HELD: usize = 32;

/// How much is copied at a time.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Copies the durable batches that end at or below `until` (exclusive) into an empty or missing directory, and checks
/// each one. Blocking; writes to the log continue.
///
/// # Errors
/// See [`CopyRefused`]. The partial copy is left for inspection.
pub fn copy(
    reader: &LogReader,
    disk: &dyn Disk,
    dir: &Path,
    until: Offset,
) -> Result<Copied, CopyRefused> {
    copy_with(reader, disk, dir, Closed::Copy, || Ok(until))
}

/// Like [`copy`], for a copy that is only read and then removed. It takes little space, because closed segments are
/// hard links where the file system allows. Blocking.
///
/// Calls `flush` before each attempt and copies up to the offset that it returns. A fixed end offset is unsafe while a
/// log is compacted. Compaction could drop a record because a newer one with the same key lies beyond that offset, and
/// the copy would then hold neither record.
pub fn copy_current(
    reader: &LogReader,
    disk: &dyn Disk,
    dir: &Path,
    flush: impl FnMut() -> Result<Offset, SyncFailed>,
) -> Result<Copied, CopyRefused> {
    copy_with(reader, disk, dir, Closed::Link, flush)
}

/// How a copy gets the segments before its last.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Closed {
    Copy,
    Link,
}

fn copy_with(
    reader: &LogReader,
    disk: &dyn Disk,
    dir: &Path,
    closed: Closed,
    mut flush: impl FnMut() -> Result<Offset, SyncFailed>,
) -> Result<Copied, CopyRefused> {
    create_empty_dir(disk, dir)?;
    let shared = reader.shared();
    for _ in 0..ATTEMPTS {
        let cleaned_to = shared.cleaned_to();
        let before: Vec<_> = shared.segments().iter().map(|segment| segment.id).collect();
        let until = flush()?.min(reader.durable_end()).0;
        let mut segments = shared.segments().clone();
        let ids = segments.iter().map(|segment| segment.id);
        if !ids.take(before.len()).eq(before) {
            // The segments changed during the flush, so start over. Compaction may have dropped a record because of a
            // newer one that lies beyond `until`.
            continue;
        }
        segments.retain(|segment| segment.base <= until);
        match copy_segments(shared, &segments, disk, dir, closed, until, cleaned_to) {
            Err(Failed::Gone) => durable::remove_contents(disk, dir)?,
            Err(Failed::Because(refused)) => return Err(refused),
            Ok(copied) => return Ok(copied),
        }
    }
    Err(CopyRefused::TooFast)
}

/// Restores a copy into an empty or missing directory, and checks every batch. Neither directory may be in use.
pub fn restore(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    until: Offset,
) -> Result<Copied, CopyRefused> {
    let copied = copy(&open_copy(disk, from)?, disk.as_ref(), to, until)?;
    if let Some(mut mark) = read_mark(disk.as_ref(), to)? {
        mark.last_generation = mark
            .last_generation
            .saturating_add(RESTORE_SKIPS_GENERATIONS);
        durable::replace(disk.as_ref(), &mark_file(to), &mark.encode())?;
    }
    Ok(copied)
}

/// Records that the closed log or copy in `dir` has reached `generation`, which none of its batches may show. Does
/// nothing if there is no log.
pub fn raise_generation(
    disk: &dyn Disk,
    dir: &Path,
    generation: Generation,
) -> Result<(), DiskError> {
    match read_mark(disk, dir)? {
        Some(mut mark) if mark.last_generation < generation.0 => {
            mark.last_generation = generation.0;
            durable::replace(disk, &mark_file(dir), &mark.encode())
        }
        Some(_) | None => Ok(()),
    }
}

/// Opens a copy for reading, and checks every batch. It changes no file.
///
/// # Errors
/// There is no log, it is damaged, or the disk fails.
pub fn open_copy(disk: &Arc<dyn Disk>, dir: &Path) -> Result<LogReader, CopyRefused> {
    let files = OpenFiles::new(Arc::clone(disk), 1);
    let options = LogOptions {
        verify_bytes: u64::MAX,
        ..LogOptions::default()
    };
    let reader = match open_existing(&files, dir, options) {
        Ok(Some(reader)) => reader,
        Ok(None) => return Err(CopyRefused::NoLog(dir.to_path_buf())),
        Err(OpenRefused::Damaged(damage)) => return Err(damage.into()),
        Err(OpenRefused::Io(error)) => return Err(error.into()),
        Err(OpenRefused::InUse { dir }) => {
            let busy = io::ErrorKind::ResourceBusy.into();
            return Err(DiskError::new("open", &dir, &busy).into());
        }
    };
    // Recovery treats a damaged last batch as a torn write and leaves it out. But if the durable mark shows that the
    // batch had been synced, the copy is damaged.
    let end = reader.durable_end();
    match read_mark(disk.as_ref(), dir)? {
        Some(mark) if mark.next > end.0 => Err(CopyRefused::Damaged(Damage {
            file: segment_path(dir, mark.segment, Kind::Log),
            position: reader
                .shared()
                .segments()
                .last()
                .map_or(0, |last| last.reach().bytes),
            offset: end,
            kind: DamageKind::Batch(format!("the records up to offset {} are lost", mark.next)),
        })),
        Some(_) | None => Ok(reader),
    }
}

/// Creates the directory if necessary, and fails unless it is empty.
fn create_empty_dir(disk: &dyn Disk, dir: &Path) -> Result<(), CopyRefused> {
    durable::create_dirs(disk, dir)?;
    if disk.list(dir).doing("list", dir)?.is_empty() {
        Ok(())
    } else {
        Err(CopyRefused::NotEmpty(dir.to_path_buf()))
    }
}

enum Failed {
    /// Retention or compaction removed a segment before it was copied.
    Gone,
    Because(CopyRefused),
}

impl From<DiskError> for Failed {
    fn from(error: DiskError) -> Self {
        Self::Because(error.into())
    }
}

impl From<SearchFailed> for Failed {
    fn from(failed: SearchFailed) -> Self {
        match failed {
            SearchFailed::Gone => Self::Gone,
            SearchFailed::Io(error) => error.into(),
        }
    }
}

fn copy_segments(
    shared: &SharedLog,
    segments: &[Arc<Segment>],
    disk: &dyn Disk,
    dir: &Path,
    closed: Closed,
    until: u64,
    cleaned_to: u64,
) -> Result<Copied, Failed> {
    let oldest = segments.iter().take(SEGMENTS_HELD);
    let held: Result<Vec<_>, _> = oldest.map(|segment| segment.file(shared)).collect();
    let mut held = held?.into_iter();
    let start = segments.first().map_or(until, |segment| segment.base);
    let mut copied = Copied {
        start: Offset(start),
        end: Offset(start),
        bytes: 0,
    };
    let mut place = None;
    let mut manifest = Manifest::default();
    for (number, segment) in (1..).zip(segments) {
        let file = held.next().map_or_else(|| segment.file(shared), Ok)?;
        let end = boundary(shared, segment, file.as_ref(), until)?;
        let to = segment_path(dir, segment.base, Kind::Log);
        let may_link = closed == Closed::Link && number < segments.len();
        if !(may_link && link(file.as_ref(), &segment.path(shared), disk, &to, end.bytes)?) {
            copy_bytes(file.as_ref(), disk, &to, 0..end.bytes)?;
        }
        if let Some(sparse) = segment.sparse {
            manifest.put(entry_of(segment.base, sparse, &end));
        }
        copied.end = Offset(end.next);
        copied.bytes += end.bytes;
        place = Some(end);
    }
    manifest.cleaned_to = cleaned_to.min(copied.end.0);
    manifest.tombstone_floor = shared.tombstone_floor().min(copied.end.0);
    if !manifest.is_blank() {
        manifest.write(disk, dir)?;
    }
    let source = shared.files.disk().as_ref();
    if let Some(times) = durable::read(source, &shared.dir.join(APPEND_TIMES))? {
        durable::replace(disk, &dir.join(APPEND_TIMES), &times)?;
    }
    if let Some(mut place) = place {
        // The durable mark file may record a newer generation than any remaining batch has.
        let marked = read_mark(source, &shared.dir)?.map_or(0, |mark| mark.last_generation);
        place.generation = place.generation.max(marked);
        durable::replace(disk, &mark_file(dir), &place.mark(disk))?;
    }
    disk.sync_dir(dir).doing("sync", dir)?;
    Ok(copied)
}

/// Links the open `file` at `from` to `to`, if it has exactly `bytes`. Returns whether it did.
fn link(
    file: &dyn DiskFile,
    from: &Path,
    disk: &dyn Disk,
    to: &Path,
    bytes: u64,
) -> Result<bool, DiskError> {
    if file.byte_len().doing("measure", from)? != bytes || disk.link(from, to).is_err() {
        return Ok(false);
    }
    // Compaction may have put another file at that path.
    if file.was_changed(bytes, Some(to)) {
        durable::unlink(disk, to)?;
        return Ok(false);
    }
    Ok(true)
}

/// Builds the compaction manifest's entry for a compacted segment that is copied only up to `end`.
fn entry_of(base: u64, sparse: Sparse, end: &End) -> Entry {
    let copied = Sparse {
        bytes: end.bytes,
        next: end.next,
    };
    Entry {
        base,
        sparse: if end.bytes < sparse.bytes || end.next < sparse.next {
            copied
        } else {
            sparse
        },
        serial: 0,
    }
}

/// Finds the last batch boundary at or below `until` in a segment, and checks every batch before it.
fn boundary(
    shared: &SharedLog,
    segment: &Segment,
    file: &dyn DiskFile,
    until: u64,
) -> Result<End, Failed> {
    let mut scan = segment.scan(file, 0, segment.base);
    let mut end = End::empty(segment.base);
    loop {
        match scan.next() {
            Ok(Some(found)) if found.next() > until => return Ok(end),
            Ok(Some(found)) => end.grow(&found, &scan),
            Ok(None) => {
                // Check the offsets against the segment's seal (its summary file) now. The copy has no seal, so a wrong
                // offset in it could not be detected later.
                let checked = segment.check_headers(shared, &scan);
                checked.map_err(|damage| Failed::Because(damage.into()))?;
                end.next = scan.expected.min(until);
                return Ok(end);
            }
            Err(Stop::Bad(kind)) => {
                let damage = segment.damage(shared, scan.position, scan.expected, kind);
                return Err(Failed::Because(damage.into()));
            }
            Err(Stop::Io(error)) => {
                return Err(DiskError::new("read", &segment.path(shared), &error).into());
            }
        }
    }
}

/// Copies part of a file into a new file, durably.
pub(crate) fn copy_bytes(
    from: &dyn DiskFile,
    disk: &dyn Disk,
    to: &Path,
    part: std::ops::Range<u64>,
) -> Result<(), DiskError> {
    let bytes = part.end - part.start;
    let file = durable::create(disk, to)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut position = 0;
    while position < bytes {
        let want = usize::try_from(bytes - position)
            .unwrap_or(CHUNK_BYTES)
            .min(CHUNK_BYTES);
        let Some(chunk) = buffer.get_mut(..want) else {
            break;
        };
        let read = crate::disk::read_full(from, chunk, part.start + position).doing("read", to)?;
        if read < want {
            let error = io::ErrorKind::UnexpectedEof.into();
            return Err(DiskError::new("read", to, &error));
        }
        file.write_at(&[IoSlice::new(chunk)], position)
            .doing("write", to)?;
        position += want as u64;
    }
    file.sync_data().doing("sync", to)
}
