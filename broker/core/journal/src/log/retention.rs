//! Removes the oldest records of a log to keep it within its bounds of size and age.
//!
//! A segment is closed once it reaches an eighth of the size bound or of the age bound, so removing whole segments
//! usually suffices. When it does not, for example after a bound was lowered, `trim` cuts the front off the oldest
//! segment. Segments are removed oldest first, with a directory sync after each, so that a power cut never leaves a
//! hole.

use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::append_times::{AppendTime, AppendTimes};
use super::{Log, SearchFailed, Segment, SharedLog, Stop, durable, names, trim};
use crate::disk::DiskError;
use crate::limits::{RETAINED_SEGMENT_BYTES_MIN, RETAINED_SEGMENTS};

/// The bounds on a log's size and age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionPolicy {
    /// Keep at least this many bytes. The log may exceed the limit by an eighth of it, or by one batch.
    pub max_bytes: Option<u64>,
    /// Keep records this long after they were appended. Their own timestamps do not count.
    pub max_age_ms: Option<u64>,
}

/// The plan for one pass of retention.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sweep {
    /// Records below this offset are too old.
    pub(super) expired: u64,
    max_bytes: Option<u64>,
    pub(super) never_past: u64,
    /// Whether the active segment must be closed first, so that its records can be removed.
    pub(crate) rolls: bool,
}

impl Sweep {
    /// Returns a plan that removes everything below an offset.
    pub(crate) fn before(offset: Offset) -> Self {
        Self {
            expired: offset.0,
            max_bytes: None,
            never_past: offset.0,
            rolls: false,
        }
    }

    /// By how many bytes a log of size `bytes` exceeds its size bound.
    pub(super) fn excess(&self, bytes: u64) -> u64 {
        self.max_bytes.map_or(0, |max| bytes.saturating_sub(max))
    }

    /// Whether trimming the oldest segment frees enough space to justify copying the rest of that segment. `bytes` is
    /// the size of the whole log.
    pub(super) fn is_worth_trimming(
        &self,
        shared: &SharedLog,
        oldest: &Segment,
        bytes: u64,
    ) -> bool {
        let bytes_below = |offset: u64| oldest.bytes_below(shared, offset);
        is_worth_freeing(self.excess(bytes).max(bytes_below(self.expired)), bytes)
            && is_worth_freeing(bytes_below(self.never_past), bytes)
    }

    /// Computes the first offset that retention would keep, without removing anything.
    pub(crate) fn first_kept(&self, shared: &SharedLog) -> Result<Offset, DiskError> {
        let segments = shared.segments().clone();
        let mut bytes: u64 = segments.iter().map(|segment| segment.bytes()).sum();
        let mut start = shared.start();
        for segment in &segments {
            let excess = self.excess(bytes);
            let length = segment.bytes();
            let is_unwanted = (excess > 0 && excess >= length) || segment.next() <= self.expired;
            if is_unwanted && segment.next() <= self.never_past {
                start = segment.next();
                bytes = bytes.saturating_sub(length);
                continue;
            }
            if is_worth_freeing(excess, bytes) {
                start = self.last_boundary(shared, segment, excess)?;
            }
            break;
        }
        Ok(Offset(start.max(self.expired)))
    }

    /// The end of the last removable batch within the first `excess` bytes of a segment.
    fn last_boundary(
        &self,
        shared: &SharedLog,
        segment: &Segment,
        excess: u64,
    ) -> Result<u64, DiskError> {
        let mut boundary = segment.base;
        let file = match segment.file(shared) {
            Ok(file) => file,
            Err(SearchFailed::Gone) => return Ok(boundary),
            Err(SearchFailed::Io(error)) => return Err(error),
        };
        let mut scan = segment.scan(file.as_ref(), 0, segment.base);
        loop {
            match scan.next() {
                Ok(Some(found)) if scan.position <= excess && found.next() <= self.never_past => {
                    boundary = found.next();
                }
                Ok(_) => return Ok(boundary),
                Err(Stop::Bad(kind)) => {
                    shared.note_damage(segment.damage(shared, scan.position, scan.expected, kind));
                    return Ok(boundary);
                }
                Err(Stop::Io(error)) => {
                    return Err(DiskError::new("read", &segment.path(shared), &error));
                }
            }
        }
    }

    /// Removes and trims the segment files, and returns the first offset that readers should see. It does not need the
    /// log's lock.
    pub(crate) fn finish(&self, shared: &Arc<SharedLog>) -> Result<Offset, DiskError> {
        RetainJob::of(shared).run()?;
        trim::oldest_segment(shared, self)?;
        Ok(Offset(shared.start().max(self.expired)))
    }
}

/// Whether freeing `freed` bytes justifies copying the data that stays. `bytes` is the size of the whole log.
#[must_use]
pub fn is_worth_freeing(freed: u64, bytes: u64) -> bool {
    freed > bytes.saturating_sub(freed) / RETAINED_SEGMENTS
}

/// Removes the files of segments that no reader sees any more.
#[derive(Debug)]
pub struct RetainJob {
    shared: Arc<SharedLog>,
}

impl RetainJob {
    pub(super) fn of(shared: &Arc<SharedLog>) -> Self {
        Self {
            shared: Arc::clone(shared),
        }
    }

    /// Removes the files, oldest first. Readers that have one open keep reading it. After a failure, that file and the
    /// newer ones are left for the next job.
    pub fn run(&self) -> Result<(), DiskError> {
        let disk = self.shared.files.disk().as_ref();
        let mut forgotten = self.shared.forgotten();
        while let Some(segment) = forgotten.first().map(Arc::clone) {
            self.shared.unmark(&segment)?;
            durable::unlink(disk, &segment.path(&self.shared))?;
            forgotten.remove(0);
            self.shared.files.forget(segment.id);
            for kind in names::DERIVED {
                durable::unlink_derived(disk, &self.shared.path(segment.base, kind))?;
            }
        }
        Ok(())
    }
}

impl Log {
    /// Applies retention to the records below offset `never_past`, and returns the first offset that readers should
    /// see. A few expired records below the returned offset may stay on disk until their segment is removed.
    ///
    /// Call it every few seconds, even if the policy sets no bounds, because each call also records append times.
    ///
    /// # Errors
    /// Any I/O error. The start may have moved anyway, and the next call removes the remaining files.
    pub fn retain(
        &mut self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Result<Offset, DiskError> {
        let sweep = self.plan_and_roll(policy, now, never_past);
        self.drop_segments(&sweep);
        sweep.finish(&self.shared)
    }

    /// Hides the expired segments from readers, and returns a job that removes their files.
    pub fn begin_retain(
        &mut self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Option<RetainJob> {
        let sweep = self.plan_and_roll(policy, now, never_past);
        self.drop_segments(&sweep)
    }

    /// Removes the closed segments that end at or below an offset.
    pub fn forget_before(&mut self, offset: Offset) -> Result<(), DiskError> {
        self.drop_segments(&Sweep::before(offset))
            .map_or(Ok(()), |job| job.run())
    }

    fn plan_and_roll(&mut self, policy: RetentionPolicy, now: TimeMs, never_past: Offset) -> Sweep {
        let sweep = self.plan_sweep(policy, now, never_past);
        if sweep.rolls
            && let Err(error) = self.close_segment()
        {
            tracing::warn!(%error, dir = %self.shared.dir.display(), "retention cannot start a new segment");
        }
        sweep
    }

    /// Records append times, sizes future segments for the policy, and decides which records to remove.
    pub(crate) fn plan_sweep(
        &mut self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Sweep {
        // A size limit of zero is a one-time purge, so it must not reduce the size of future segments.
        let share = policy.max_bytes.filter(|max| *max > 0).unwrap_or(u64::MAX) / RETAINED_SEGMENTS;
        self.options.segment_bytes = share
            .max(RETAINED_SEGMENT_BYTES_MIN)
            .min(self.segment_bytes_max);
        let never_past = never_past.min(self.end()).0;
        // Only log a failure here, because retention must still free space on a full disk.
        if let Err(error) = self.record_append_times(now, never_past) {
            tracing::warn!(%error, "cannot save the append times of records; the next retention pass tries again");
        }
        let older_than = |age: u64| {
            self.appended_before(TimeMs(now.0.saturating_sub(age)))
                .min(never_past)
        };
        let age = policy.max_age_ms;
        let sweep = Sweep {
            expired: age.map_or(0, older_than),
            max_bytes: policy.max_bytes,
            never_past,
            rolls: false,
        };
        let active = &self.active;
        let is_due = age.is_some_and(|age| older_than(age / RETAINED_SEGMENTS) > active.base)
            || sweep.is_worth_trimming(&self.shared, active, active.bytes());
        Sweep {
            rolls: is_due && !self.is_poisoned(),
            ..sweep
        }
    }

    /// Plans to remove everything below an offset, including records in the active segment.
    pub(crate) fn plan_removal(&self, before: Offset) -> Sweep {
        let sweep = Sweep::before(before.min(self.end()));
        let active = &self.active;
        Sweep {
            rolls: sweep.is_worth_trimming(&self.shared, active, active.bytes())
                && !self.is_poisoned(),
            ..sweep
        }
    }

    /// Records append times for new records below `end`, using the modification time of their segment.
    fn record_append_times(&mut self, now: TimeMs, end: u64) -> Result<(), DiskError> {
        if self.dated_to == end {
            return Ok(());
        }
        let disk = self.shared.files.disk().as_ref();
        let mut times = AppendTimes::open(disk, &self.shared.dir)?;
        let mut last = times.last()?;
        let segments = self.shared.segments().clone();
        for segment in segments {
            let next = segment.next().min(end);
            if next > last.next {
                let written = disk.modified(&segment.path(&self.shared));
                let time = written.unwrap_or(now).min(now).max(last.time);
                last = AppendTime { next, time };
                times.push(last)?;
            }
        }
        self.dated_to = end;
        times.prune(self.shared.start())
    }

    /// The offset below which every record is known to have been appended before `time`.
    fn appended_before(&self, time: TimeMs) -> u64 {
        let times = AppendTimes::open(self.shared.files.disk().as_ref(), &self.shared.dir);
        times
            .and_then(|times| times.before(time))
            .unwrap_or_else(|error| {
                tracing::warn!(
                    %error,
                    "cannot read when records were appended; no records expire in this retention pass"
                );
                0
            })
    }

    /// Hides the removable segments from readers, and returns a job that deletes their files.
    pub(crate) fn drop_segments(&mut self, sweep: &Sweep) -> Option<RetainJob> {
        let mut segments = self.shared.segments_mut();
        let mut bytes: u64 = segments.iter().map(|segment| segment.bytes()).sum();
        let closed = segments.iter().take(segments.len().saturating_sub(1));
        let forgotten = closed
            .take_while(|segment| {
                // A segment that is still being sealed or compacted is left for the next retention pass.
                let is_busy = segment.is_busy()
                    || self
                        .unsealed
                        .iter()
                        .any(|unsealed| unsealed.segment.id == segment.id);
                bytes = bytes.saturating_sub(segment.bytes());
                let is_excess = sweep.max_bytes.is_some_and(|max| bytes >= max);
                !is_busy
                    && segment.next() <= sweep.never_past
                    && (is_excess || segment.next() <= sweep.expired)
            })
            .count();
        let gone: Vec<Arc<Segment>> = segments.drain(..forgotten).collect();
        drop(segments);
        self.unsynced
            .retain(|segment| !gone.iter().any(|gone| gone.id == segment.id));
        let mut waiting = self.shared.forgotten();
        waiting.extend(gone);
        (!waiting.is_empty()).then(|| RetainJob::of(&self.shared))
    }
}
