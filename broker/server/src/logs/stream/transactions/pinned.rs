//! Measures what open transactions keep on disk, and finds those that must be aborted to free it.
//!
//! A transaction *pins* every record from its `Begin` on: retention, purges, compaction and uploads all stop there.

use felix_engine::transactions::OpenTransaction;
use felix_meta::Cleanup;

use crate::clock::now;
use crate::logs::registry::OpenShard;
use crate::logs::stream::{Kind, StreamSpec, Streams};

/// A transaction may pin this fraction of the free space. The rest must last until the records are removed.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Compacting or uploading less than this is not worth an abort, even on a full disk.
const SMALL_BYTES: u64 = 1 << 20;

/// From this share of a storage quota on, a transaction that blocks the removal of records is aborted.
const QUOTA_PERCENT_MAX: u64 = 75;

/// A transaction that is open on a shard.
pub(crate) struct Pinning {
    pub(crate) served: OpenShard<StreamSpec>,
    pub(crate) begun: OpenTransaction,
    pub(crate) bytes: u64,
    /// Whether retention or a purge would remove some of those bytes.
    pub(crate) blocks_removal: bool,
    /// Whether it keeps a quota from being met, or a filling disk from being freed.
    pub(crate) is_too_much: bool,
}

impl Streams {
    /// The transactions that are open on this broker's durable shards. Blocking.
    pub(crate) fn pinning_transactions(&self) -> Vec<Pinning> {
        let mut found = Vec::new();
        for served in self.open_shards() {
            let OpenShard { handle, actor, .. } = &served;
            let open = actor.open_transactions();
            let Some(log) = actor.log().filter(|_| !open.is_empty()) else {
                continue;
            };
            let spec = handle.spec();
            let limits = Self::limits_of(&spec, actor);
            let quota = self.common.quotas.of(&spec);
            let is_near_quota = quota.is_some_and(|it| it.storage_percent() >= QUOTA_PERCENT_MAX);
            let reader = log.reader();
            for begun in open {
                // In this order, a retention pass in between can only make the result smaller.
                let below = reader.bytes_below(begun.offset);
                let pinned = reader.bytes().saturating_sub(below);
                let is_over = |limit: Option<u64>| limit.is_some_and(|limit| pinned > limit);
                let is_over_quota = is_over(limits.max_bytes) && is_over(spec.quota_bytes);
                let is_large = pinned > log.space.least_free() / FREE_SPACE_DIVISOR;
                let blocks_removal = is_over(limits.max_bytes)
                    || limits
                        .max_age_ms
                        .is_some_and(|age| now().since(begun.at) > age)
                    || begun.offset < actor.marks().start;
                let fills_disk = match blocks_removal {
                    true => is_large || is_near_quota || log.space.is_low(),
                    false => is_large && pinned > SMALL_BYTES && shrinks_otherwise(&spec),
                };
                found.push(Pinning {
                    served: served.clone(),
                    begun,
                    bytes: pinned,
                    blocks_removal,
                    is_too_much: is_over_quota || fills_disk,
                });
            }
        }
        found
    }
}

/// Whether compaction or uploads might free some of a stream's space.
fn shrinks_otherwise(spec: &StreamSpec) -> bool {
    spec.local_retention.is_some()
        || matches!(spec.kind, Kind::Durable { cleanup, .. } if cleanup != Cleanup::Delete)
}
