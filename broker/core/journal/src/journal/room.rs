//! Tracks the free space of the disk, and decides which writes are allowed when little is left.
//!
//! The reserve is the amount of free space below which the disk counts as full. The ballast is space that the broker
//! preallocates and releases when a write finds no room. This module counts the ballast as free space.
//!
//! ```text
//! free space below   effect
//!   reserve          leaders accept no new records
//!   reserve / 2      records that were already accepted are no longer written
//!   ballast / 8      group positions and deletions are no longer written; markers and metadata files still are
//!   ballast / 16     a cache's abort markers are no longer written
//! ```
//!
//! Another program can suddenly use up all free space except the ballast. Records that were already accepted may then
//! use up to half of the ballast.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use felix_model::forms::{Keyed, SeriesRecord, TransactionRecord};
use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{BatchHeader, Record, Records};
use parking_lot::{Mutex, MutexGuard};

use super::activity::Counters;
use super::ballast::Ballast;
use crate::disk::{Disk, DiskError, IoContext, Space};
use crate::{data_dir, limits};

/// The free space of the disk that holds a data directory.
pub struct DiskSpace {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Whether the directory holds logs. False for the control plane, which never refuses a write for lack of space and
    /// does not measure the disk periodically.
    holds_records: bool,
    /// The preallocated emergency space. Its lock is also held while the disk is measured.
    ballast: Mutex<Ballast>,
    total: AtomicU64,
    available: AtomicU64,
    /// The free bytes at the last measurement, including the preallocated emergency space.
    measured: AtomicU64,
    /// Bytes written since the measurement.
    unmeasured: AtomicU64,
    /// Bytes of the batches that are being written.
    claimed: AtomicU64,
    /// Bytes of records written since the disk became full.
    overdraft: AtomicU64,
    full: AtomicBool,
    low: AtomicBool,
    pub(super) activity: Counters,
    on_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl fmt::Debug for DiskSpace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Room");
        fields.field("free", &self.free()).finish_non_exhaustive()
    }
}

/// Space claimed for batches that are about to be written. Drop it after the write.
pub(super) struct Claim<'a> {
    room: &'a DiskSpace,
    bytes: u64,
    /// The number of batches that the claimed space is for.
    pub(super) batches: usize,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.room.claimed.fetch_sub(self.bytes, Relaxed);
    }
}

impl DiskSpace {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        root: &Path,
        holds_records: bool,
    ) -> Result<Self, DiskError> {
        let space = disk.space(root).doing("measure", root)?;
        Ok(Self {
            disk,
            root: root.to_path_buf(),
            holds_records,
            ballast: Mutex::default(),
            total: space.total.into(),
            available: space.available.into(),
            measured: space.available.into(),
            unmeasured: AtomicU64::default(),
            claimed: AtomicU64::default(),
            overdraft: AtomicU64::default(),
            full: AtomicBool::default(),
            low: AtomicBool::default(),
            activity: Counters::default(),
            on_change: OnceLock::new(),
        })
    }

    /// Preallocates the emergency space (ballast) in the data directory, and maintains it from now on. Blocking.
    pub fn keep_ballast(&self) {
        *self.ballast() = Ballast::open(self.disk.as_ref(), &self.root, self.ballast_bytes());
        self.refresh();
    }

    /// Registers `wake` to run whenever [`DiskSpace::is_full`] changes. It must not block. Later registrations are ignored.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.on_change.get_or_init(|| Box::new(wake));
    }

    /// Whether free space is so low that new records must be refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full.load(Relaxed)
    }

    /// Whether the disk is filling up, so that records with a copy elsewhere should leave it.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.is_full() || self.low.load(Relaxed) || self.free() < 2 * self.reserve()
    }

    /// Whether another `bytes` of records can be written with a safe margin left before record writes start to fail.
    /// The result can still be `true` shortly after [`DiskSpace::is_full`] has become `true`.
    #[must_use]
    pub fn has_margin(&self, bytes: u64) -> bool {
        self.fits_records(bytes, 4)
    }

    /// Whether even the reserved space is nearly used up. The rest should then be kept for consumer groups' positions
    /// and for writes that free space.
    #[must_use]
    pub fn is_nearly_exhausted(&self) -> bool {
        self.free() < self.ballast_bytes() / 4 * 3
    }

    /// The free bytes, including the preallocated emergency space.
    #[must_use]
    pub fn free(&self) -> u64 {
        let measured = self.measured.load(Relaxed);
        measured.saturating_sub(self.unmeasured.load(Relaxed))
    }

    /// Caps a segment size, or a limit on bytes in flight, so that it fits well within the reserve of a small disk.
    #[must_use]
    pub fn limit(&self, bytes: u64) -> u64 {
        match self.reserve() {
            limits::LOW_DISK_REFUSE_BYTES.. => bytes,
            reserve => bytes.min((reserve / 8).max(limits::RETAINED_SEGMENT_BYTES_MIN)),
        }
    }

    pub(super) fn space(&self) -> Space {
        Space {
            total: self.total.load(Relaxed),
            available: self.available.load(Relaxed),
        }
    }

    /// The data directory.
    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Whether a path lies in the data directory.
    pub(super) fn covers(&self, path: &Path) -> bool {
        path.starts_with(&self.root)
    }

    /// Whether a file belongs to a shard, judged by its depth in the data directory.
    pub(super) fn is_in_shard(&self, path: &Path) -> bool {
        let below = path.strip_prefix(&self.root);
        self.holds_records && below.is_ok_and(|below| below.components().count() > 3)
    }

    /// Claims space for as many leading batches of `group` as may be written to the log in `dir`.
    pub(super) fn claim(&self, dir: &Path, group: &[Bytes]) -> Claim<'_> {
        let mut claim = Claim {
            room: self,
            bytes: 0,
            batches: 0,
        };
        for batch in group {
            let bytes = batch.len() as u64;
            let is_easy = !self.is_full() && self.fits_records(bytes, 2);
            if !is_easy && !self.draw_on_reserve(dir, batch) {
                break;
            }
            self.claimed.fetch_add(bytes, Relaxed);
            claim.bytes += bytes;
            claim.batches += 1;
        }
        claim
    }

    /// Returns whether a batch may be written although space is short.
    fn draw_on_reserve(&self, dir: &Path, batch: &Bytes) -> bool {
        let bytes = batch.len() as u64;
        let header = BatchHeader::parse(batch);
        // Control batches are always allowed, except for `Begin`, which is treated like a record. Otherwise a follower
        // with a full disk would accept any number of empty transactions.
        let is_begin =
            || Control::parse(batch).is_some_and(|it| matches!(it.step, Step::Begin { .. }));
        if header.as_ref().is_ok_and(BatchHeader::is_control) && !is_begin() {
            return true;
        }
        let is_in_cache =
            |header: &BatchHeader| header.is_transactional() && header.producer().is_none();
        if header.as_ref().is_ok_and(is_in_cache)
            && let Some(outcome) = TransactionRecord::outcome_of(batch)
        {
            // Always allow a commit, because the transaction's intent record has already reserved room for its writes.
            // An abort needs no intent, so only this check limits the space that aborts use.
            return outcome == Outcome::Commit
                || self.left_after(bytes) >= self.ballast_bytes() / 16;
        }
        let is_group_log = dir == data_dir::group_log_beside(dir);
        // Always allow the records that retention writes to a group log, because retention cannot free space until they
        // are written. They are the only records in a group log without a key.
        let has_no_key = |record: Result<Record, _>| record.is_ok_and(|it| it.key.is_none());
        if is_group_log && Records::new(batch).is_ok_and(|mut records| records.all(has_no_key)) {
            return true;
        }
        if is_group_log
            || data_dir::is_internal(&self.root, dir)
            || (header.is_ok_and(|header| header.is_internal()) && only_frees(batch))
        {
            return self.left_after(bytes) >= self.ballast_bytes() / 8;
        }
        let fits = self.fits_records(bytes, 2);
        if fits {
            self.overdraft.fetch_add(bytes, Relaxed);
        }
        fits
    }

    /// Whether another `bytes` of records may be written. They fit if at most `1 / share` of the reserve is used
    /// afterwards. They also fit if all records written since the disk became full take at most `1 / share` of the
    /// ballast (the preallocated emergency space), and a quarter of the ballast stays free.
    fn fits_records(&self, bytes: u64, share: u64) -> bool {
        let left = self.left_after(bytes);
        let reserve = self.reserve();
        let ballast = self.ballast_bytes();
        left >= reserve - reserve / share
            || (self.overdraft.load(Relaxed) + bytes <= ballast / share && left >= ballast / 4)
    }

    fn left_after(&self, bytes: u64) -> u64 {
        let claimed = self.claimed.load(Relaxed);
        self.free().saturating_sub(claimed + bytes)
    }

    /// Whether a shard's file may grow by `bytes`. A large copy must fail before it uses up the space that small writes
    /// need.
    pub(super) fn can_grow(&self, bytes: u64) -> bool {
        self.free().saturating_sub(bytes) >= (8 * bytes).min(self.ballast_bytes() / 4)
    }

    /// Whether there is enough free space to preallocate `bytes`.
    pub(super) fn can_preallocate(&self, bytes: u64) -> bool {
        self.left_after(bytes) >= 4 * self.reserve()
    }

    /// Counts bytes that were written or allocated, and measures the disk again once the count is large or suggests
    /// that the disk is full.
    pub(super) fn note_used(&self, bytes: u64) {
        if !self.holds_records {
            return self.refresh();
        }
        let unmeasured = self.unmeasured.fetch_add(bytes, Relaxed) + bytes;
        let reserve = self.reserve();
        if unmeasured > reserve / 16 || (!self.is_full() && self.free() < reserve) {
            self.measure();
        }
    }

    /// Frees some preallocated emergency space after a write found no space. Returns `false` if none was left.
    pub(super) fn release_ballast(&self) -> bool {
        let mut ballast = self.ballast();
        let is_released = ballast.release(self.disk.as_ref());
        self.measure_with(&ballast);
        is_released
    }

    /// The bytes of emergency space that are currently preallocated.
    pub(super) fn ballast_held(&self) -> u64 {
        self.ballast().bytes()
    }

    /// Preallocates any missing emergency space that fits, and measures the disk.
    pub(super) fn refresh(&self) {
        let mut ballast = self.ballast();
        if !ballast.is_whole()
            && let Ok(space) = self.disk.space(&self.root)
        {
            ballast.refill(self.disk.as_ref(), space.available);
        }
        self.measure_with(&ballast);
    }

    pub(super) fn measure(&self) {
        self.measure_with(&self.ballast());
    }

    /// Measures the free space, or keeps the previous measurement if that fails.
    fn measure_with(&self, ballast: &Ballast) {
        self.unmeasured.store(0, Relaxed);
        let Space { total, available } = match self.disk.space(&self.root) {
            Ok(space) => space,
            Err(error) => {
                return tracing::warn!(%error, root = %self.root.display(), "cannot measure the free disk space");
            }
        };
        let free = available.saturating_add(ballast.bytes());
        self.total.store(total, Relaxed);
        self.available.store(available, Relaxed);
        self.measured.store(free, Relaxed);
        if !self.holds_records {
            return;
        }
        // Hysteresis keeps a disk at the threshold from flipping between full and not full.
        let margin = u64::from(self.is_full()) * reserve(total) / 16;
        // An exhausted disk quota does not show up in the free space. To detect that case, the disk also counts as full
        // while the emergency space cannot be fully preallocated.
        let full = free < reserve(total) + margin || !ballast.is_whole();
        if self.full.swap(full, Relaxed) != full {
            self.overdraft.store(0, Relaxed);
            if full {
                tracing::error!(
                    total,
                    available,
                    "the disk is full and takes no new records; lower a stream's retention, purge one, or grow the disk"
                );
            } else {
                tracing::info!(
                    total,
                    available,
                    "the disk is no longer full and accepts new records again"
                );
            }
            self.on_change.get().inspect(|wake| wake());
        }
        let low = available < total / 100 * limits::LOW_DISK_WARN_PERCENT;
        if !self.low.swap(low, Relaxed) && low {
            tracing::warn!(total, available, "disk is filling up");
        }
    }

    fn reserve(&self) -> u64 {
        reserve(self.total.load(Relaxed))
    }

    fn ballast_bytes(&self) -> u64 {
        let bytes = (self.reserve() / 2).min(limits::BALLAST_BYTES_MAX);
        if self.holds_records { bytes } else { bytes / 4 }
    }

    fn ballast(&self) -> MutexGuard<'_, Ballast> {
        self.ballast.lock()
    }
}

/// The size of a disk's reserve, which new records may not use.
fn reserve(total: u64) -> u64 {
    let share = total / 100 * limits::LOW_DISK_REFUSE_PERCENT;
    let floor = limits::LOW_DISK_REFUSE_BYTES_MIN.min(total / 4);
    share.clamp(floor, limits::LOW_DISK_REFUSE_BYTES)
}

/// Whether a cache's batch adds no data, and only makes older records obsolete.
fn only_frees(batch: &Bytes) -> bool {
    Records::new(batch).is_ok_and(|mut records| {
        records.all(|record| {
            record.is_ok_and(|record| {
                SeriesRecord::is_form_of(&record)
                    || matches!(
                        Keyed::read(&record),
                        Ok(Keyed::Delete { .. }
                            | Keyed::DeleteCounter { .. }
                            | Keyed::Checkpoint { .. })
                    )
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_two_percent_within_bounds_that_suit_small_and_large_disks() {
        const MIB: u64 = 1 << 20;
        assert_eq!(reserve(48 * MIB), 12 * MIB);
        assert_eq!(reserve(1_000 * MIB), 64 * MIB);
        assert_eq!(reserve(10_000 * MIB), 200 * MIB);
        assert_eq!(reserve(10_000_000 * MIB), 1024 * MIB);
    }
}
