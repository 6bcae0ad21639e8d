//! Background work of a cache's shard: expiry, eviction, checkpoints and the rules for compaction.

use std::collections::HashSet;

use felix_model::forms::Keyed;
use felix_model::{Offset, TimeMs};

use super::{CacheEffect, CacheShard, EXPIRED_PER_PASS_MAX, Staged};
use crate::keyed::{FirstUse, Key, Lock, Sum};

/// The most counters that one call of `checkpoint` examines.
const CHECKPOINTS_PER_TURN: usize = 1024;

/// The most entries evicted in one batch.
const EVICTED_PER_BATCH: usize = 1024;

/// How long compaction keeps a value that a numbered delete has returned, so that a repeat can return it too.
const REMOVED_KEPT_MS: u64 = 2 * 60 * 1000;

/// The state of one compaction pass, which starts at the log's first record.
#[derive(Debug, Default)]
pub struct Compaction {
    /// Set if the pass keeps the values that numbered deletes have returned since this time.
    removed_since: Option<TimeMs>,
    /// The keys of those values. Their deletions must stay too.
    removed_keys: HashSet<Key>,
    /// Counters for which compaction has kept an add, because the add's idempotency key is still remembered. Compaction
    /// must also keep the deletion of these counters, or a replay would bring them back.
    pinned: HashSet<Key>,
}

impl Compaction {
    /// Starts a pass that also keeps the values that numbered deletes have returned recently.
    #[must_use]
    pub fn keeping_removed_values(now: TimeMs) -> Self {
        Self {
            removed_since: Some(TimeMs(now.0.saturating_sub(REMOVED_KEPT_MS))),
            ..Self::default()
        }
    }

    /// Whether compaction must keep this record. Call it for each record in log order.
    pub fn keeps(
        &mut self,
        cache: &CacheShard,
        record: &Keyed,
        offset: Offset,
        time: TimeMs,
        now: TimeMs,
    ) -> bool {
        if self
            .removed_since
            .is_some_and(|since| cache.series.has_removed(offset, since))
        {
            self.removed_keys.insert(Key::from(record.key().as_ref()));
            return true;
        }
        if cache.keeps_series(offset)
            || matches!(record, Keyed::Delete { key } if self.removed_keys.contains(&**key))
        {
            return true;
        }
        if !cache.keeps(record, offset, time, now) {
            return false;
        }
        if let Keyed::Add {
            key, once: Some(_), ..
        } = record
        {
            self.pinned.insert(Key::from(key.as_ref()));
        }
        let Keyed::DeleteCounter { key } = record else {
            return true;
        };
        let key: &[u8] = key;
        offset >= cache.shard.committed()
            || cache.has_counter(key)
            || self.pinned.contains(key)
            || now.since(time) < cache.options.tombstone_grace_ms
    }
}

impl CacheShard {
    /// Deletes expired entries, so that watchers see them expire, and expired counters.
    pub(super) fn expire(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        self.catch_up_overlay();
        let due: Vec<_> = self
            .index
            .due(now)
            .filter(|key| self.intents.holder(key, Lock::Exclusive).is_none())
            .map(|key| self.index.hashed(Key::clone(key)))
            .filter(|key| self.overlay.entry(key.borrowed()).is_none())
            .take(EXPIRED_PER_PASS_MAX)
            .collect();
        self.stats.expired += due.len() as u64;
        for key in due {
            self.stage_own(now, Staged::Delete { key }, effects);
        }
        self.expire_counters(now, effects);
        self.submit(now, effects);
    }

    /// Evicts the least recently used entries of an in-memory cache until it fits its budget.
    pub(super) fn evict(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        while !self.is_durable() && self.values.is_over() {
            for _ in 0..EVICTED_PER_BATCH {
                if !self.values.is_over() {
                    break;
                }
                let Some((key, _)) = self.values.pop() else {
                    break;
                };
                self.stats.evicted += 1;
                let key = self.index.hashed(key);
                self.stage_own(now, Staged::Delete { key }, effects);
            }
            if self.building.is_none() {
                return;
            }
            self.submit(now, effects);
        }
    }

    /// Writes checkpoint records, which hold a counter's sum, so that compaction can drop the earlier adds. A counter
    /// is skipped if it has had no adds since its last checkpoint, or if that checkpoint is at or above offset `below`.
    ///
    /// Each call examines a limited number of counters, starting after the key `after`. It returns the key to pass to
    /// the next call, or `None` when no counters are left.
    pub fn checkpoint(
        &mut self,
        now: TimeMs,
        below: Offset,
        after: Option<&Key>,
        effects: &mut Vec<CacheEffect>,
    ) -> Option<Key> {
        let needs = |sum: &Sum| sum.is_open() && sum.checkpoint.is_none_or(|at| at < below);
        let seen: Vec<(Key, Sum)> = self
            .sums
            .walk(after.map(|key| &**key))
            .take(CHECKPOINTS_PER_TURN)
            .map(|(key, sum)| (Key::clone(key), sum))
            .collect();
        let last = seen.last().map(|(key, _)| Key::clone(key));
        for (key, _) in seen.into_iter().filter(|(_, sum)| needs(sum)) {
            self.submit_full(now, effects);
            let key = self.sums.hashed(key);
            // The checkpoint follows the adds in flight, so its sum must include them.
            if let (Some(count), _) = self.count_at_tail(key.borrowed()) {
                self.stage_own(now, Staged::Checkpoint { key, count }, effects);
            }
        }
        self.submit(now, effects);
        last
    }

    /// Whether compaction must keep a record. Always true for a counter's last deletion, because [`Compaction`] decides
    /// when to drop that record.
    ///
    /// The record that supersedes a dropped record need not be flushed yet, because the journal flushes before it drops
    /// anything.
    #[must_use]
    pub fn keeps(&self, record: &Keyed, offset: Offset, time: TimeMs, now: TimeMs) -> bool {
        // The index does not include uncommitted records.
        if offset >= self.shard.committed() {
            return true;
        }
        match record {
            Keyed::Put { key, .. } => self.index.get(key).is_some_and(|it| it.offset <= offset),
            Keyed::Delete { key } => match self.index.get(key) {
                Some(entry) => entry.offset <= offset,
                None => now.since(time) < self.options.tombstone_grace_ms,
            },
            Keyed::Add { key, once, .. } => {
                let needed = once
                    .as_ref()
                    .is_some_and(|once| self.once.needs(&once.id, offset));
                needed || (self.has_counter(key) && !self.is_in_checkpoint(key, offset))
            }
            Keyed::Checkpoint { key, .. } => {
                self.has_counter(key) && !self.is_in_checkpoint(key, offset)
            }
            Keyed::DeleteCounter { key } => !self.is_in_checkpoint(key, offset),
        }
    }

    /// Whether compaction must keep the record at `offset`, because no checkpoint covers its numbered writes.
    #[must_use]
    pub fn keeps_series(&self, offset: Offset) -> bool {
        self.series.is_used()
            && self
                .series_saved_below()
                .is_none_or(|below| offset >= below)
    }

    /// Whether a later checkpoint covers the counter's record at `offset`.
    fn is_in_checkpoint(&self, key: &[u8], offset: Offset) -> bool {
        let checkpoint = self.sums.get(key).and_then(|sum| sum.checkpoint);
        checkpoint.is_some_and(|at| at > offset)
    }

    /// Whether a committed counter has this key.
    #[must_use]
    pub fn has_counter(&self, key: &[u8]) -> bool {
        self.sums.get(key).is_some()
    }

    /// The committed counters whose keys are greater than `after`.
    pub fn counters<'a>(&'a self, after: Option<&'a [u8]>) -> impl Iterator<Item = (&'a Key, Sum)> {
        self.sums.walk(after)
    }

    /// The remembered idempotency keys of the committed adds at or above offset `from`, in offset order.
    pub fn remembered(&self, from: Offset) -> impl Iterator<Item = (&Key, &FirstUse<i64>)> {
        let committed = self.shard.committed();
        self.once
            .walk(from)
            .take_while(move |(_, known)| known.offset < committed)
    }
}
