//! Overwrites damaged batches with intact ones from another replica.
//!
//! Replicas store the same bytes for a batch, so an intact copy fits exactly in the place of the damaged batch. Nothing
//! else in the file changes, and a crash during the write leaves the batch no worse than it was.

use std::fmt::Debug;
use std::io::{ErrorKind, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use felix_model::{BatchHeader, Offset, verify_checksum};

use super::generations::Generations;
use super::moved;
use crate::disk::{Disk, DiskError, DiskFile, IoContext, read_full};
use crate::durable;
use crate::log::{
    Kind, Listing, LogOptions, OpenRefused, Scan, Seal, SearchFailed, Sparse, Stop, plan,
    read_mark, read_seal, segment_path,
};
use crate::reader::LogReader;

/// How long to wait before a failed repair is tried again. Each attempt scans a whole segment.
const FAILURE_KEPT: Duration = Duration::from_millis(500);

/// The other replicas of a log.
pub trait Source: Debug + Send + Sync {
    /// The generations that this replica's batches must have.
    fn generations(&self) -> Generations;

    /// Fetches batches starting at offset `from`. Uses the first replica whose batch passes the `fits` check. Blocking.
    fn fetch(&self, from: Offset, fits: &dyn Fn(&Bytes) -> bool) -> Result<Vec<Bytes>, NotMended>;

    /// Reports damage in the open log, so that the source calls [`LogReader::mend`] later. It must not block.
    fn damage_found(self: Arc<Self>, log: LogReader);
}

/// Why damage was not repaired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotMended {
    /// No intact copy is available now, but a later attempt may succeed.
    #[error("no reachable replica has an intact copy")]
    Unavailable,
    /// The damaged part cannot be repaired. The whole log must be copied again.
    #[error("the other replicas cannot supply the damaged part of the log")]
    Gone,
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
}

impl LogReader {
    /// Sets the source of replacements for damaged batches. After a call with `None`, no repair writes to the log.
    pub fn set_source(&self, source: Option<Arc<dyn Source>>) {
        self.shared().set_source(source);
    }

    /// Repairs the segment that [`LogReader::damage`] reports, while reads and writes continue. Blocking.
    ///
    /// # Errors
    /// See [`NotMended`]. A log without a source is `Unavailable`.
    pub fn mend(&self) -> Result<(), NotMended> {
        let source = self.shared().source().clone();
        let source = source.ok_or(NotMended::Unavailable)?;
        let mut failed = self.shared().mending();
        let Some(damage) = self.damage() else {
            return Ok(());
        };
        if let Some((_, why)) = failed
            .as_ref()
            .filter(|(at, _)| at.elapsed() < FAILURE_KEPT)
        {
            return Err(why.clone());
        }
        self.mend_segment(damage.offset, source.as_ref())
            .inspect(|()| self.shared().clear_damage(&damage))
            .inspect_err(|why| *failed = Some((Instant::now(), why.clone())))
    }

    fn mend_segment(&self, offset: Offset, source: &dyn Source) -> Result<(), NotMended> {
        let shared = self.shared();
        let Some(segment) = shared.segment_of(offset.0) else {
            return Ok(());
        };
        let file = match segment.file(shared) {
            Ok(file) => file,
            Err(SearchFailed::Gone) => return Ok(()),
            Err(SearchFailed::Io(error)) => return Err(error.into()),
        };
        let disk = shared.files.disk().as_ref();
        let path = segment.path(shared);
        let target = Target {
            file: file.as_ref(),
            path: &path,
            base: segment.base,
            bytes: segment.bytes(),
            sparse: segment.sparse,
            seal: read_seal(disk, &shared.dir, segment.base, segment.bytes())?,
        };
        let mut is_changed = false;
        let scan = target.mend(source, &mut |batch, position| {
            // Hold this guard during the write, so that the log stays open. Once the log is closed it may be truncated
            // and rewritten, and this write would then corrupt it.
            let attached = shared.source();
            attached.as_ref().ok_or(NotMended::Unavailable)?;
            is_changed = true;
            Ok(target.write(batch, position)?)
        });
        if is_changed {
            shared.sync(|| file.sync_data().doing("sync", &path))?;
            // Rebuild the index, because one built before the repair stops at the damage. If this fails, reads are only
            // slower.
            let _ = segment.reindex(shared);
        }
        if segment.check_headers(shared, &scan?).is_err() {
            // The headers still do not match the checksum in the segment's seal (summary file). We cannot tell which
            // batch is damaged, because that checksum can only locate a single wrong bit. So call `fetch` with a check
            // that rejects every batch. The source then decides whether to abandon this copy of the log.
            source.fetch(Offset(segment.base), &|_| false)?;
        }
        Ok(())
    }
}

/// Repairs one segment of the closed log in `dir`. If a damaged segment keeps the log from opening, that segment is
/// repaired. If the log has lost flushed data, the newest segment is repaired. Otherwise it is the segment that holds
/// `suspect`. Returns `Ok` only if something changed.
pub fn mend(
    disk: &dyn Disk,
    dir: &Path,
    options: LogOptions,
    suspect: Option<Offset>,
    source: &dyn Source,
) -> Result<(), NotMended> {
    let segments = Listing::read(disk, dir)?.logs;
    let mark = read_mark(disk, dir)?;
    let segment = match plan(disk, dir, options.verify_bytes) {
        Err(OpenRefused::Damaged(damage)) => segments
            .iter()
            .find(|segment| segment_path(dir, segment.base, Kind::Log) == damage.file),
        Err(OpenRefused::Io(error)) => return Err(error.into()),
        Err(OpenRefused::InUse { .. }) => return Err(NotMended::Unavailable),
        Ok(plan) if plan.lost_durable_bytes() > 0 => segments.last(),
        Ok(_) => segments
            .iter()
            .rfind(|segment| Some(Offset(segment.base)) <= suspect),
    };
    let segment = segment.ok_or(NotMended::Gone)?;
    let path = segment.path(dir);
    let file = disk.open(&path).doing("open", &path)?;
    let flushed = mark.filter(|mark| mark.segment == segment.base);
    let target = Target {
        file: file.as_ref(),
        path: &path,
        base: segment.base,
        bytes: segment.bytes.max(flushed.map_or(0, |mark| mark.bytes)),
        sparse: segment.sparse,
        seal: read_seal(disk, dir, segment.base, segment.bytes)?,
    };
    let mut is_changed = false;
    let mended = target.mend(source, &mut |batch, position| {
        is_changed = true;
        Ok(target.write(batch, position)?)
    });
    if is_changed && !matches!(mended, Err(NotMended::Io(_))) {
        // Report success even if a defect remains. It may be a torn tail, which recovery cuts off.
        return Ok(file.sync_data().doing("sync", &path)?);
    }
    let scan = mended?;
    let seal = target.seal;
    let is_proved = segment.sparse.is_none() && source.generations().is_exact(segment.base);
    if is_proved && seal.is_some_and(|seal| seal.headers_crc != scan.headers_crc) {
        // Remove the seal (summary file), because it was computed from a damaged header that has now been repaired.
        let seal = segment_path(dir, segment.base, Kind::Seal);
        return Ok(durable::unlink(disk, &seal)?);
    }
    Err(NotMended::Gone)
}

/// A segment file that is being repaired.
struct Target<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    base: u64,
    /// The segment's correct length. The file may be shorter.
    bytes: u64,
    sparse: Option<Sparse>,
    seal: Option<Seal>,
}

type Write<'a> = &'a mut dyn FnMut(&Bytes, u64) -> Result<(), NotMended>;

impl<'a> Target<'a> {
    /// Calls `write` with the replacement and the position of each damaged batch. Returns the finished scan.
    fn mend(&self, source: &dyn Source, write: Write<'_>) -> Result<Scan<'a>, NotMended> {
        let generations = source.generations();
        let mut scan = Scan::new(self.file, 0, self.base, self.bytes).sparse(self.sparse);
        let mut page = Vec::new();
        let mut written = None;
        let seal = self.seal.filter(|_| self.sparse.is_some());
        let moved = seal.and_then(|seal| moved::find(self.file, &seal));
        loop {
            let position = scan.position;
            let expected = scan.expected;
            let headers_crc = scan.headers_crc;
            let sealed_base = moved.filter(|it| it.position == position).map(|it| it.base);
            let is_right = |header: &BatchHeader| {
                generations.allow(header) && sealed_base.is_none_or(|base| base == header.base().0)
            };
            match scan.next() {
                Ok(None) => return Ok(scan),
                Ok(Some(found)) if is_right(&found.header) => continue,
                Err(Stop::Io(error)) if error.kind() != ErrorKind::UnexpectedEof => {
                    return Err(DiskError::new("read", self.path, &error).into());
                }
                Ok(Some(_)) | Err(_) => {}
            }
            if written.replace(position) == Some(position) {
                let lost =
                    std::io::Error::other("the batch is still damaged after it was rewritten");
                return Err(DiskError::new("mend", self.path, &lost).into());
            }
            let fits = |batch: &Bytes| {
                BatchHeader::parse(batch).is_ok_and(|header| {
                    is_right(&header) && self.fits(&header, batch, position, expected)
                })
            };
            if !page.iter().any(fits) {
                let base = sealed_base.map_or_else(|| self.likely_base(position, expected), Offset);
                page = source.fetch(base, &fits)?;
            }
            let batch = page.iter().find(|batch| fits(batch));
            write(batch.ok_or(NotMended::Unavailable)?, position)?;
            scan = Scan::new(self.file, position, expected, self.bytes).sparse(self.sparse);
            scan.headers_crc = headers_crc;
        }
    }

    fn compacted_at(&self, position: u64) -> Option<Sparse> {
        self.sparse.filter(|sparse| position < sparse.bytes)
    }

    /// Guesses a damaged batch's offset. In a compacted part, the only clue is the batch's own header.
    fn likely_base(&self, position: u64, expected: u64) -> Offset {
        let claimed = self.compacted_at(position).and_then(|sparse| {
            let claimed = u64::from_be_bytes(*self.stored(position, 8).first_chunk()?);
            Some(claimed).filter(|claimed| (expected..sparse.next).contains(claimed))
        });
        Offset(claimed.unwrap_or(expected))
    }

    /// Whether a peer's batch is the one that belongs at `position`. Replicas compact at different times, so the peer's
    /// version of a batch may hold different records. If compaction may have changed the batch, it must therefore also
    /// resemble the damaged bytes.
    fn fits(&self, header: &BatchHeader, batch: &Bytes, position: u64, expected: u64) -> bool {
        let resembles = || resemble(batch, &self.stored(position, batch.len()));
        let is_whole = header.is_control() || header.records() == header.offsets();
        let belongs = match self.compacted_at(position) {
            Some(sparse) => {
                header.base().0 >= expected && header.next_offset().0 <= sparse.next && resembles()
            }
            None => header.base().0 == expected && (is_whole || resembles()),
        };
        belongs && position + batch.len() as u64 <= self.bytes && verify_checksum(batch).is_ok()
    }

    /// Reads the stored bytes, with zeros for any that cannot be read.
    fn stored(&self, position: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let _ = read_full(self.file, &mut bytes, position);
        bytes
    }

    fn write(&self, batch: &Bytes, position: u64) -> Result<(), DiskError> {
        let written = self.file.write_at(&[IoSlice::new(batch)], position);
        written.doing("write", self.path)?;
        tracing::warn!(file = %self.path.display(), position, "a damaged batch was replaced by a peer's copy; check this disk");
        Ok(())
    }
}

/// Whether two batches differ in exactly one of three parts: the offset, the rest of the header up to and including the
/// checksum, or the remaining bytes.
fn resemble(intact: &[u8], damaged: &[u8]) -> bool {
    let parts = [0..8, 8..21, 21..intact.len()].into_iter();
    let differing = parts.filter(|part| intact.get(part.clone()) != damaged.get(part.clone()));
    differing.count() == 1
}
