//! Compaction: rewrites closed segments without their obsolete records, and replaces the old files.
//!
//! ```text
//!   read one or several neighbours -> <base>.<serial>.cleaned, synced
//!   sync the log, so that a record's replacement is durable before the record is dropped
//!   replace the manifest                          the commit: from here on the new file is the log
//!   remove the old seal, rename to <base>.log     readers that have an old file open keep reading it
//!   write the indexes and the seal, remove the other old files
//! ```
//!
//! If the process crashes before the commit, the next open removes the new file. If it crashes after the commit, the
//! next open finishes the replacement. Offsets never change: a batch keeps its first and last offset, and the manifest
//! records where batches may be missing.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::{BatchHeader, Offset, Record};

use super::manifest::Manifest;
use super::scan::Stop;
use super::segment::Segment;
use super::shared::SharedLog;
use super::{Damage, DiskError, Log, SyncFailed, durable};
use crate::disk::IoContext;
use crate::limits;

mod output;
mod pace;
mod replace;
mod sift;

use output::Output;
pub(crate) use pace::Pace;
use sift::{Sifted, Sifter};

/// Decides which records survive compaction. It is called for each batch in offset order, outside the async runtime,
/// and may take a lock briefly.
pub trait Keep {
    /// Pushes one flag per record onto `stay`, which starts empty: `true` keeps the record. Records without a flag are
    /// kept.
    fn keep(&mut self, batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>);

    /// Judges a control batch or a transaction's batch as a whole. It is called before [`Keep::keep`].
    fn judge(&mut self, _header: &BatchHeader, _batch: &Bytes) -> BatchFate {
        BatchFate::ByRecord
    }

    /// Whether a batch that [`Keep::keep`] has just emptied leaves a [stub](felix_model::transaction::stub), because its
    /// producer's sequence numbers are still needed.
    fn needs_stub(&self, _batch: &BatchHeader) -> bool {
        false
    }

    /// Returns the offset below which the log may no longer show that a key was deleted. It lies above every tombstone
    /// that this rule has dropped, except for tombstones that a newer record had superseded.
    fn deletions_below(&self) -> Offset {
        Offset::ZERO
    }
}

/// What happens to a batch, as decided by [`Keep::judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchFate {
    /// [`Keep::keep`] decides for each record. A control batch is kept.
    ByRecord,
    /// The whole batch is dropped.
    Dropped,
    /// The batch is replaced by its [stub](felix_model::transaction::stub).
    Stub,
    /// The rule cannot decide. The compaction stops, and leaves the batch's segment unchanged.
    Unknown,
}

/// How far to compact, and how fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactOptions {
    /// Only records below this offset are compacted. They must all be committed.
    pub below: Offset,
    /// The limit on bytes read per second. `None` means no limit.
    pub bytes_per_second: Option<u64>,
}

/// Statistics of one compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Bytes of the segments that were replaced.
    pub bytes_before: u64,
    /// Bytes of the new segments.
    pub bytes_after: u64,
    /// Bytes read, including those of unchanged segments.
    pub bytes_read: u64,
    /// Segments that were replaced.
    pub segments: usize,
    /// Records that were dropped.
    pub records_dropped: u64,
    /// The log is now compacted below this offset (exclusive).
    pub cleaned_to: Offset,
    /// Whether the compaction ran to its end, so that every record that its rule rejected is gone.
    pub is_complete: bool,
}

/// Why a compaction failed. Segments that it committed earlier stay compacted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactFailed {
    /// There is no room for the new file beside the old ones.
    #[error(
        "not enough disk space to compact: {needed} bytes are needed and {available} are available"
    )]
    Full {
        /// The bytes needed.
        needed: u64,
        /// The bytes available.
        available: u64,
    },
    /// The log is damaged. Compaction never rewrites a damaged segment.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The disk failed. Nothing was changed, unless the failure poisoned the log.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// The log could not be synced, and is poisoned.
    #[error(transparent)]
    NotDurable(#[from] SyncFailed),
}

/// One compaction, ready to run.
#[derive(Debug)]
pub struct CompactJob {
    shared: Arc<SharedLog>,
    segments: Vec<Arc<Segment>>,
    options: CompactOptions,
    segment_bytes: u64,
}

impl Log {
    /// Returns a job for the oldest segments that are closed, durable and sealed, and begin below `options.below`.
    /// Retention skips them until the job is dropped.
    ///
    /// # Errors
    /// After an earlier disk failure; see [`SyncFailed::Poisoned`].
    pub fn begin_compact(&mut self, options: CompactOptions) -> Result<CompactJob, SyncFailed> {
        if self.shared.is_poisoned() {
            return Err(SyncFailed::Poisoned);
        }
        let segments = self.shared.segments();
        let closed = segments.len().saturating_sub(1);
        let settled = |segment: &&Arc<Segment>| {
            let unsealed = self
                .unsealed
                .iter()
                .any(|other| other.segment.id == segment.id);
            let unsynced = self.unsynced.iter().any(|other| other.id == segment.id);
            !unsealed && !unsynced && !segment.is_busy() && segment.base < options.below.0
        };
        let segments: Vec<_> = segments
            .iter()
            .take(closed)
            .take_while(settled)
            .cloned()
            .collect();
        for segment in &segments {
            segment.set_busy(true);
        }
        Ok(CompactJob {
            shared: Arc::clone(&self.shared),
            segments,
            options,
            segment_bytes: self.options.segment_bytes,
        })
    }

    /// Compacts the closed segments; see [`Log::begin_compact`] and [`CompactJob::run`].
    pub fn compact(
        &mut self,
        options: CompactOptions,
        keep: &mut dyn Keep,
    ) -> Result<Compacted, CompactFailed> {
        let job = self.begin_compact(options)?;
        let settle = &mut || self.sync_records().map(drop);
        job.run(keep, settle, &mut |_| ControlFlow::Continue(()))
    }

    /// Closes, syncs and seals the active segment, so that it can be compacted. Returns the new segment's first offset.
    /// An empty segment is not closed.
    pub fn close_segment(&mut self) -> Result<Offset, RollFailed> {
        self.begin_close_segment()?;
        self.sync()?;
        Ok(Offset(self.active.base))
    }

    /// Like [`Log::close_segment`], but does not sync or seal.
    pub(crate) fn begin_close_segment(&mut self) -> Result<(), super::AppendFailed> {
        if self.shared.is_poisoned() {
            return Err(super::AppendFailed::Poisoned);
        }
        if self.active.bytes() == 0 {
            return Ok(());
        }
        self.wake()?;
        self.roll()
    }
}

/// Why the active segment was not closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollFailed {
    /// The new segment could not be created.
    #[error(transparent)]
    Append(#[from] super::AppendFailed),
    /// The old segment could not be synced.
    #[error(transparent)]
    Sync(#[from] SyncFailed),
}

impl Drop for CompactJob {
    fn drop(&mut self) {
        for segment in &self.segments {
            segment.set_busy(false);
        }
    }
}

impl CompactJob {
    /// Bytes of the segments that would be read.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes()).sum()
    }

    /// Rewrites the segments that lose records, and merges small neighbours. Blocking; appends and reads continue.
    ///
    /// `settle` runs before each commit and must sync the log, so that a record's replacement is durable before the
    /// record is dropped. `pause` runs about every 256 KiB, with the bytes read since its last call. It may wait, or
    /// return `Break` to stop the compaction. Segments that were already committed stay compacted.
    pub fn run(
        &self,
        keep: &mut dyn Keep,
        settle: &mut dyn FnMut() -> Result<(), SyncFailed>,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        let mut manifest = self.shared.manifest();
        if self.shared.is_poisoned() {
            return Err(SyncFailed::Poisoned.into());
        }
        // Sync the directory, so that the segments after the compacted ones survive a power cut. If they were lost, the
        // log would end with a compacted segment.
        let disk = self.shared.files.disk().as_ref();
        self.shared
            .sync(|| durable::sync_later(disk, &self.shared.dir))?;
        let mut run = Run {
            job: self,
            sifter: Sifter::new(self.options.below, keep),
            pace: Pace::new(self.options.bytes_per_second, pause),
            settle,
            manifest: &mut manifest,
            generation: 0,
            done: Compacted::default(),
        };
        let ended = run.all();
        run.finish(ended)
    }
}

/// Why a run ended early.
enum Interruption {
    /// The `pause` callback returned a break, or the rule could not judge a batch.
    Stopped,
    Failed(CompactFailed),
}

impl<T: Into<CompactFailed>> From<T> for Interruption {
    fn from(failed: T) -> Self {
        Self::Failed(failed.into())
    }
}

/// A compaction under way.
struct Run<'a> {
    job: &'a CompactJob,
    sifter: Sifter<'a>,
    pace: Pace<'a>,
    settle: &'a mut dyn FnMut() -> Result<(), SyncFailed>,
    manifest: &'a mut Manifest,
    /// The generation of the last batch read.
    generation: u32,
    done: Compacted,
}

impl Run<'_> {
    fn all(&mut self) -> Result<(), Interruption> {
        let mut rest = self.job.segments.as_slice();
        while !rest.is_empty() {
            let taken = self.group(rest)?.max(1);
            rest = rest.get(taken..).unwrap_or_default();
        }
        Ok(())
    }

    /// Compacts one or more leading segments of `row` into a single segment, and returns how many it consumed.
    fn group(&mut self, row: &[Arc<Segment>]) -> Result<usize, Interruption> {
        let base = row.first().map_or(0, |segment| segment.base);
        let mut output: Option<Output> = None;
        let mut taken: Vec<Arc<Segment>> = Vec::new();
        for segment in row {
            if !taken.is_empty() {
                if !self.should_merge(&taken, output.as_ref(), segment) {
                    break;
                }
                if output.is_none() {
                    output = Some(self.begin_output(base, &taken)?);
                }
            }
            taken.push(Arc::clone(segment));
            if let Err(ended) = self.sift(&taken, &mut output) {
                if let Some(output) = output {
                    output.abandon(&self.job.shared);
                }
                return Err(ended);
            }
        }
        self.advance_cleaned_to(&taken);
        let count = taken.len();
        if let Some(output) = output {
            self.commit(output, &taken)?;
        }
        Ok(count)
    }

    /// Whether to merge `next` with the segments in `taken`.
    fn should_merge(
        &self,
        taken: &[Arc<Segment>],
        output: Option<&Output>,
        next: &Segment,
    ) -> bool {
        let Some(first) = taken.first() else {
            return true;
        };
        let target = self.job.segment_bytes;
        let read: u64 = taken.iter().map(|segment| segment.bytes()).sum::<u64>() + next.bytes();
        let offsets = next.next() - first.base;
        if offsets > i32::MAX as u64 || read > target.saturating_mul(GROUP_SEGMENTS_MAX) {
            return false;
        }
        match output {
            // No record was dropped so far, so merging is worthwhile only if the segments are small.
            None => read <= target / 2,
            Some(output) => {
                let bytes = output.bytes() + next.bytes();
                output.bytes() < target / 2
                    && bytes <= target.saturating_mul(3) / 2
                    && bytes <= limits::SEGMENT_BYTES_MAX
            }
        }
    }

    /// Creates the output file and copies the segments in `taken` into it unchanged.
    fn begin_output(&mut self, base: u64, taken: &[Arc<Segment>]) -> Result<Output, Interruption> {
        let shared = &self.job.shared;
        // Require space only for the bytes that are known to stay. Otherwise a log that would shrink to almost nothing
        // could not be compacted on a full disk.
        let needed = taken.iter().map(|segment| segment.bytes()).sum::<u64>() + ROOM_LEFT_BYTES;
        let space = shared
            .files
            .disk()
            .space(&shared.dir)
            .doing("measure", &shared.dir)?;
        if space.available < needed {
            let available = space.available;
            return Err(CompactFailed::Full { needed, available }.into());
        }
        let mut output = Output::create(shared, base, self.manifest.serial + 1)?;
        for segment in taken {
            if let Err(failed) = output.copy(shared, segment, segment.bytes()) {
                output.abandon(shared);
                return Err(failed.into());
            }
        }
        Ok(output)
    }

    /// Filters the last segment of `taken` into the output. Creates the output when the first record is dropped.
    fn sift(
        &mut self,
        taken: &[Arc<Segment>],
        output: &mut Option<Output>,
    ) -> Result<(), Interruption> {
        let (shared, Some((segment, before))) = (&self.job.shared, taken.split_last()) else {
            return Ok(());
        };
        let path = segment.path(shared);
        let file = shared
            .files
            .disk()
            .open_read_only(&path)
            .doing("open", &path)?;
        let mut scan = segment.scan(file.as_ref(), 0, segment.base);
        loop {
            let found = match scan.next() {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(segment.check_headers(shared, &scan)?),
                Err(Stop::Bad(kind)) => {
                    return Err(segment
                        .damage(shared, scan.position, scan.expected, kind)
                        .into());
                }
                Err(Stop::Io(error)) => return Err(DiskError::new("read", &path, &error).into()),
            };
            self.generation = u32::try_from(found.header.leader_epoch).unwrap_or(0);
            let batch = scan.batch(&found);
            self.done.bytes_read += found.bytes();
            let sifted = self.sifter.sift(&found.header, &batch);
            let sifted = sifted.ok_or(Interruption::Stopped)?;
            if output.is_none() && !matches!(sifted, Sifted::Whole) {
                let base = before.first().unwrap_or(segment).base;
                let mut begun = self.begin_output(base, before)?;
                let copied = begun.copy(shared, segment, found.position);
                // Store the output before returning an error, so that the caller removes its file.
                *output = Some(begun);
                copied?;
            }
            if let Some(output) = output {
                match sifted {
                    Sifted::Whole => output.push(&found.header, &batch)?,
                    Sifted::Thin(header, thinned) => output.push(&header, &thinned)?,
                    Sifted::Gone => {}
                }
            }
            if self.pace.spend(found.bytes()).is_break() {
                return Err(Interruption::Stopped);
            }
        }
    }

    /// Advances `cleaned_to` in the manifest past the segments in `taken`.
    fn advance_cleaned_to(&mut self, taken: &[Arc<Segment>]) {
        let next = taken.last().map_or(0, |segment| segment.next());
        let next = next.min(self.job.options.below.0);
        self.manifest.cleaned_to = self.manifest.cleaned_to.max(next);
    }

    /// Saves any compaction progress that is not yet in the manifest, and returns the statistics.
    fn finish(mut self, ended: Result<(), Interruption>) -> Result<Compacted, CompactFailed> {
        let shared = &self.job.shared;
        self.done.records_dropped = self.sifter.dropped();
        self.done.is_complete = ended.is_ok();
        match ended {
            Ok(()) | Err(Interruption::Stopped) => {}
            Err(Interruption::Failed(failed)) => {
                // Discard the progress that was not saved.
                self.manifest.cleaned_to = shared.cleaned_to();
                self.manifest.tombstone_floor = shared.tombstone_floor();
                return Err(failed);
            }
        }
        if self.manifest.cleaned_to > shared.cleaned_to() {
            self.manifest
                .write(shared.files.disk().as_ref(), &shared.dir)?;
            shared.show(self.manifest);
        }
        self.done.cleaned_to = Offset(shared.cleaned_to());
        Ok(self.done)
    }
}

/// Limits how much input is merged into one new segment, as a multiple of the target segment size. That bounds the work
/// that is lost if compaction is interrupted.
const GROUP_SEGMENTS_MAX: u64 = 8;

/// The space that compaction leaves free on the disk.
const ROOM_LEFT_BYTES: u64 = 1024 * 1024;
