//! Checks whole segments.

use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_model::Offset;

use super::{LogReader, ReadRefused, Scrubbed};
use crate::disk::{DiskError, DiskFile};
use crate::limits::VERIFY_BYTES;
use crate::log::{Damage, DamageKind, SearchFailed, Segment, Stop};

/// The minimum pause between two checks of a segment, per byte of the segment. With this pause, checking takes about
/// one percent of the time.
const CHECK_PAUSE_NANOS_PER_BYTE: u64 = 100;

impl LogReader {
    /// Checks every readable batch. After each segment it calls `pause` with the bytes read, so the caller can set the
    /// pace.
    pub fn scrub(&self, mut pause: impl FnMut(u64)) -> Result<Scrubbed, ReadRefused> {
        self.scrub_until(|bytes| {
            pause(bytes);
            ControlFlow::Continue(())
        })
    }

    /// Like [`LogReader::scrub`], but `pause` can end it early.
    pub fn scrub_until(
        &self,
        mut pause: impl FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Scrubbed, ReadRefused> {
        let segments: Vec<Arc<Segment>> = self.shared.segments().clone();
        let mut total = Scrubbed::default();
        for segment in segments {
            let checked = self.mending(|| self.check_segment(&segment))?;
            total.batches += checked.batches;
            total.bytes += checked.bytes;
            if pause(checked.bytes).is_break() {
                break;
            }
        }
        Ok(total)
    }

    /// Returns the path of a segment that another program removed, or of the newest segment if another program replaced
    /// or truncated it. The result is meaningless once the log has been closed and its directory opened again.
    #[must_use]
    pub fn changed_segment(&self) -> Option<PathBuf> {
        self.shared.changed_segment()
    }

    /// Like [`LogReader::changed_segment`], for a replica. `None` once its log is closed.
    #[must_use]
    pub fn missing_segment(&self) -> Option<PathBuf> {
        self.changed_segment()
            .filter(|_| self.shared.source().is_some())
    }

    /// Records on disk which segment of a replica's open log is the oldest, so that [`crate::replica::missing_start`]
    /// can detect its loss.
    pub fn mark_first(&self) -> Result<(), DiskError> {
        self.shared.mark_first()
    }

    /// Checks the segments of the compacted prefix that begin in `range`. This detects a damaged offset that falls into
    /// a gap left by compaction, which a batch's own checksum misses.
    pub fn check_compacted(&self, range: Range<Offset>) -> Result<(), ReadRefused> {
        let segments: Vec<Arc<Segment>> = self.shared.segments().clone();
        let last = segments
            .iter()
            .rposition(|segment| segment.sparse.is_some());
        for segment in segments.iter().take(last.map_or(0, |last| last + 1)) {
            if range.contains(&Offset(segment.base)) {
                self.mending(|| self.check_segment(segment))?;
            }
        }
        Ok(())
    }

    /// Checks a segment's offsets before a read, unless they were checked recently. This applies only to small
    /// compacted segments of a replica. Single-batch reads can touch many segments, so the checks that they trigger
    /// share one rate limit across all logs.
    pub(super) fn check_offsets(
        &self,
        segment: &Segment,
        file: &dyn DiskFile,
        max_bytes: usize,
    ) -> Result<(), Damage> {
        let shared = &self.shared;
        let bytes = segment.bytes();
        if segment.sparse.is_none() || bytes > VERIFY_BYTES || shared.source().is_none() {
            return Ok(());
        }
        let mut checked_at = segment.checked_at();
        let pause = Duration::from_nanos(bytes * CHECK_PAUSE_NANOS_PER_BYTE);
        if checked_at.is_some_and(|at| at.elapsed() < pause)
            || (max_bytes <= 1 && !shared.files.take_check(pause))
        {
            return Ok(());
        }
        let mut scan = segment.scan(file, 0, segment.base);
        loop {
            match scan.next() {
                Ok(Some(_)) => {}
                Ok(None) => break segment.check_headers(shared, &scan)?,
                Err(Stop::Bad(kind @ DamageKind::Gap { .. })) => {
                    return Err(segment.damage(shared, scan.position, scan.expected, kind));
                }
                // Stop checking, but report no error. Only the reads that need the bad batch should fail.
                Err(Stop::Bad(_) | Stop::Io(_)) => break,
            }
        }
        *checked_at = Some(Instant::now());
        Ok(())
    }

    fn check_segment(&self, segment: &Segment) -> Result<Scrubbed, ReadRefused> {
        let shared = &self.shared;
        let mut checked = Scrubbed::default();
        let file = match segment.file(shared) {
            Ok(file) => file,
            Err(SearchFailed::Gone) => return Ok(checked),
            Err(SearchFailed::Io(error)) => return Err(error.into()),
        };
        let mut scan = segment.scan(file.as_ref(), 0, segment.base);
        loop {
            match scan.next() {
                Ok(Some(found)) => {
                    checked.batches += 1;
                    checked.bytes += found.bytes();
                }
                Ok(None) => break,
                Err(Stop::Bad(kind)) => {
                    let damage = segment.damage(shared, scan.position, scan.expected, kind);
                    return Err(damage.into());
                }
                Err(Stop::Io(error)) => {
                    return Err(DiskError::new("read", &segment.path(shared), &error).into());
                }
            }
        }
        segment.check_headers(shared, &scan)?;
        Ok(checked)
    }
}
