//! Decides when to compact a cache's log, and which records to keep.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use felix_engine::Input;
use felix_engine::cache::Compaction;
use felix_engine::keyed::Key;
use felix_journal::{CompactOptions, Keep};
use felix_model::forms::{Keyed, REMEMBERED_WRITE_BYTES_MAX, SeriesRecord, TransactionRecord};
use felix_model::{BatchHeader, Offset, Record, ShardIndex, TimeMs};

use super::shard::{CacheActor, Fate, SiftedRecord};
use super::{CacheHandle, Caches};
use crate::clock::expiry_now;
use crate::logs::log::Log;

/// The smallest log that is compacted. Compacting a smaller log would save too little.
const LOG_BYTES_MIN: u64 = 1024 * 1024;

/// A log is compacted when it is this many times the size of its live data. The log keeps growing
/// during compaction, so this threshold is half of the largest acceptable size.
const WORTH_RATIO: u64 = 2;

/// A generous estimate of the size of one counter's checkpoint.
const CHECKPOINT_BYTES: u64 = 128;

/// How long compaction waits for the checkpoint of numbered writes to commit, and how often it looks.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const COMMIT_POLL: Duration = Duration::from_millis(5);

/// How fast a log is read while it is compacted.
const BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

impl Caches {
    /// Compacts a shard's log if much of it is obsolete. Blocking.
    pub(super) fn compact_if_worth(
        &self,
        handle: &Arc<CacheHandle>,
        shard: ShardIndex,
        actor: &Arc<CacheActor>,
        is_over_quota: bool,
    ) {
        let Some(log) = actor.log() else { return };
        let is_urgent = is_over_quota || log.space.is_any_full();
        let bytes = log.reader().bytes();
        let stats = actor.stats();
        let live = stats.live_bytes + stats.series_slots * REMEMBERED_WRITE_BYTES_MAX as u64;
        let dirty = log.reader().dirty_bytes();
        let is_worth = if is_urgent {
            // Writes are refused, so do not wait for much new data to be written. Even a few small deletions can make much
            // of the log obsolete.
            dirty > 0 && bytes >= live.saturating_add(LOG_BYTES_MIN)
        } else {
            dirty >= LOG_BYTES_MIN.max(live / 2)
                && bytes >= LOG_BYTES_MIN.max(live.saturating_mul(WORTH_RATIO))
        };
        let Some(state) = handle.state(shard) else {
            return;
        };
        // The last compaction's own checkpoint is no reason for another.
        let is_idle = actor.marks().committed.0 == state.compacted_at.load(Ordering::Relaxed);
        if !is_worth || is_idle || log.is_held() {
            return;
        }
        match self.compact(handle, shard, actor, &log, is_urgent) {
            Ok(Some(end)) => state.compacted_at.store(end.0, Ordering::Relaxed),
            Ok(None) => {}
            Err(why) => {
                tracing::warn!(cache = %handle.spec().id, shard = shard.0, %why, "failed to compact a cache's log");
            }
        }
    }

    /// Returns the end of the checkpoint of numbered writes, if it is all that the compaction left dirty.
    fn compact(
        &self,
        handle: &Arc<CacheHandle>,
        shard: ShardIndex,
        actor: &Arc<CacheActor>,
        log: &Log,
        is_urgent: bool,
    ) -> Result<Option<Offset>, String> {
        if actor.stats().counters * CHECKPOINT_BYTES > log.space.free() / 2 {
            return Err("the disk has no room for the checkpoints of the cache's counters".into());
        }
        let mut after: Option<Key> = None;
        let below = actor.marks().committed;
        loop {
            after = actor.checkpoint(below, after.as_ref());
            if after.is_none() {
                break;
            }
        }
        let rolled_at = actor.marks().committed;
        log.roll().map_err(|error| error.to_string())?;
        let checkpoint = actor.checkpoint_series();
        // Only segments that are on disk can be compacted.
        let end = log.flush().map_err(|error| error.to_string())?;
        actor.report(Input::Flushed { end });
        // The records of numbered writes must stay until their checkpoint is committed.
        let waiting_since = Instant::now();
        while actor.marks().committed < checkpoint.end {
            if waiting_since.elapsed() > COMMIT_TIMEOUT || handle.is_gone() || self.is_stopping() {
                return Err("the cache's checkpoints were not committed in time".into());
            }
            std::thread::sleep(COMMIT_POLL);
        }
        let below = end.min(actor.marks().committed);
        // Save the index first. Otherwise compaction could remove a deletion that is newer than the
        // saved index, and a restart would bring the deleted key back.
        if !self.write_index(handle, shard, actor, log) {
            return Err("the cache's index could not be saved".into());
        }
        let mut keeper = Keeper {
            actor,
            // On a full disk or past a quota, a delete must free its value's space at once.
            pass: match is_urgent {
                true => Compaction::default(),
                false => Compaction::keeping_removed_values(expiry_now()),
            },
            deletions_below: Offset::ZERO,
        };
        let options = CompactOptions {
            below,
            bytes_per_second: Some(BYTES_PER_SECOND),
        };
        let mut pause = |_| {
            if handle.is_gone() || self.is_stopping() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let done = log
            .compact(options, &mut keeper, &mut pause)
            .map_err(|error| error.to_string())?;
        self.metrics.cache_compactions.increment(1);
        self.metrics
            .cache_reclaimed_bytes
            .increment(done.bytes_before.saturating_sub(done.bytes_after));
        Ok((checkpoint.start == rolled_at && !checkpoint.is_empty()).then_some(checkpoint.end))
    }
}

/// Tells compaction which records to keep, by asking the cache shard.
struct Keeper<'a> {
    actor: &'a CacheActor,
    pass: Compaction,
    deletions_below: Offset,
}

impl Keep for Keeper<'_> {
    fn keep(&mut self, _batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        let time = |record: &Record| TimeMs(u64::try_from(record.timestamp_ms).unwrap_or(0));
        let read = |record: &Record| {
            Some(SiftedRecord {
                form: Keyed::read(record).ok()?,
                offset: record.offset,
                time: time(record),
            })
        };
        let first = records.first().filter(|first| first.key.is_none());
        let control = first.and_then(|first| {
            let control = TransactionRecord::read(first).ok()?.control;
            Some(self.actor.sift_control(&control, first.offset, time(first)))
        });
        let rest = records.iter().skip(usize::from(control.is_some()));
        let keyed = rest
            .clone()
            .filter(|record| !SeriesRecord::is_form_of(record));
        // A batch with any other kind of record was not written by a cache, so it is kept unchanged.
        let Some(forms) = keyed.map(read).collect::<Option<Vec<_>>>() else {
            return;
        };
        let mut keyed_fates = self.actor.sift(&mut self.pass, &forms).into_iter();
        let actor = self.actor;
        let fates = rest.map(|record| match record.key {
            Some(_) => keyed_fates.next().unwrap_or(Fate::Stays),
            None => actor.sift_series(record.offset),
        });
        for (fate, record) in control.into_iter().chain(fates).zip(records) {
            if fate == Fate::LastDeletion {
                self.deletions_below = self.deletions_below.max(record.offset.plus(1));
            }
            stay.push(fate == Fate::Stays);
        }
    }

    fn deletions_below(&self) -> Offset {
        self.deletions_below
    }
}
