//! Runs the periodic work of caches: memory budgets, index snapshots and gauges.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use felix_engine::cache::CacheStats;
use felix_model::{CacheId, ShardIndex, TenantId};

use super::open::index_file;
use super::shard::CacheActor;
use super::{CacheHandle, Caches, IndexState, snapshot};
use crate::logs::log::Log;
use crate::logs::registry::OpenShard;
use crate::logs::registry::spec::Spec;

/// Memory for the cached values of all durable caches together.
const VALUE_BYTES_TOTAL: u64 = 512 * 1024 * 1024;

/// The smallest share of that memory that a shard gets.
const VALUE_BYTES_MIN: u64 = 1024 * 1024;

/// An index is saved again only after its log has grown by at least this much. A large index needs more growth; see
/// [`INDEX_BYTES_PER_KEY`]. The threshold bounds how much log is replayed after a crash.
const GROWTH_BYTES: u64 = 32 * 1024 * 1024;

/// The index is saved once the log has grown by this many bytes per key. A key takes about 64 bytes in the index. The
/// threshold is only a quarter of that, because replaying records is slower than loading an index.
const INDEX_BYTES_PER_KEY: u64 = 64 / 4;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheUsage {
    /// The bytes of keys and values.
    pub(crate) bytes: u64,
    pub(crate) counters: u64,
}

impl Caches {
    /// Divides the value memory among the shards, saves indexes and refreshes gauges. Runs every other second.
    /// Blocking.
    pub(crate) fn tend(&self) {
        let open = self.open_shards();
        let share = VALUE_BYTES_TOTAL / (open.len() as u64).max(1);
        for OpenShard {
            handle,
            shard,
            actor,
        } in &open
        {
            actor.set_value_bytes(share.max(VALUE_BYTES_MIN));
            self.write_index_if_grown(handle, *shard, actor);
        }
        self.refresh_gauges();
    }

    /// Compacts every cache log with enough obsolete data. Runs every other second. It may block for a long time, so no
    /// other work may wait for it.
    pub(crate) fn compact_all(&self, is_over_quota: impl Fn(&CacheId) -> bool + Sync) {
        self.compact_each(
            &self.open_shards(),
            |OpenShard {
                 handle,
                 shard,
                 actor,
             }| {
                self.compact_if_worth(handle, *shard, actor, is_over_quota(&handle.spec().id));
            },
        );
    }

    /// The usage of the open caches of each namespace.
    pub(crate) fn held(&self) -> BTreeMap<(TenantId, String), CacheUsage> {
        let mut held = BTreeMap::<_, CacheUsage>::new();
        for OpenShard { handle, actor, .. } in self.open_shards() {
            let id = &handle.spec().id;
            let namespace = (id.tenant.clone(), id.namespace.to_string());
            let usage = held.entry(namespace).or_default();
            let stats = actor.stats();
            usage.bytes += stats.live_bytes;
            usage.counters += stats.counters;
        }
        held
    }

    /// Samples the current values of the cache metrics.
    pub(crate) fn refresh_gauges(&self) {
        let mut sum = CacheStats::default();
        for OpenShard { actor, .. } in self.open_shards() {
            let stats = actor.stats();
            sum.keys += stats.keys;
            sum.counters += stats.counters;
            sum.value_bytes += stats.value_bytes;
            sum.hits += stats.hits;
            sum.misses += stats.misses;
            sum.reads += stats.reads;
            sum.expired += stats.expired;
            sum.evicted += stats.evicted;
        }
        let metrics = &self.metrics;
        let gauge = crate::metrics::as_gauge;
        metrics.cache_keys.set(gauge(sum.keys));
        metrics.cache_counters.set(gauge(sum.counters));
        metrics.cache_value_bytes.set(gauge(sum.value_bytes));
        metrics.cache_hits.absolute(sum.hits);
        metrics.cache_misses.absolute(sum.misses);
        metrics.cache_reads.absolute(sum.reads);
        metrics.cache_expired.absolute(sum.expired);
        metrics.cache_evicted.absolute(sum.evicted);
    }

    fn write_index_if_grown(&self, handle: &CacheHandle, shard: ShardIndex, actor: &CacheActor) {
        let (Some(log), Some(IndexState { snapshot_at, .. })) = (actor.log(), handle.state(shard))
        else {
            return;
        };
        let grown = log.reader().bytes();
        let before = snapshot_at.load(Ordering::Relaxed);
        let index_bytes = actor.stats().keys * INDEX_BYTES_PER_KEY;
        // Compaction shrinks the log, so it may be smaller than at the last save.
        let growth = grown.saturating_sub(before.min(grown));
        if growth < GROWTH_BYTES.max(index_bytes) {
            return;
        }
        if self.write_index(handle, shard, actor, &log) {
            snapshot_at.store(grown, Ordering::Relaxed);
        }
    }

    /// Saves a shard's index. On failure, logs the error and returns `false`.
    pub(super) fn write_index(
        &self,
        handle: &CacheHandle,
        shard: ShardIndex,
        actor: &CacheActor,
        log: &Log,
    ) -> bool {
        let store = &self.store;
        let path = index_file(&handle.spec().directory(&store.root, shard));
        match snapshot::write(actor, log, store.disk.as_ref(), &path) {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(cache = %handle.spec().id, shard = shard.0, %error, "failed to save a cache's index");
                false
            }
        }
    }
}
