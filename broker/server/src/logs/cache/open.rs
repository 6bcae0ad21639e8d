//! Recovers a cache shard from its index snapshot and its log.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use felix_engine::cache::{CacheOptions, CacheShard, Fold, KEY_BYTES_MAX};
use felix_engine::keyed::OnceBounds;
use felix_engine::{Input, Overflow, ProducerTable, Shard, ShardOptions};
use felix_model::{Offset, Records, ShardIndex};

use super::shard::{Cache, CacheActor};
use super::{CacheHandle, CacheSpec, Caches, Kind, snapshot};
use crate::logs::log::RecoveryError;
use crate::logs::registry::spec::Spec;

/// The file beside a log that holds its index.
const INDEX: &str = "index";

/// Bytes of recent changes that an in-memory cache keeps for watches, in addition to its entries.
const RING_BYTES: u64 = 8 * 1024 * 1024;

/// Extra room for a batch, on top of its largest record. A batch keeps taking records until it
/// reaches 4 MiB.
const BATCH_SLACK_BYTES: u64 = 5 * 1024 * 1024;

/// The path of a log's index. It is beside the log, so removing the log's files does not remove it.
pub(crate) fn index_file(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name(INDEX)
}

impl Caches {
    pub(super) fn recover(
        self: &Arc<Self>,
        handle: &Arc<CacheHandle>,
        shard: ShardIndex,
    ) -> Result<Arc<CacheActor>, RecoveryError> {
        let spec = handle.spec();
        if let Kind::Memory { bytes } = spec.kind {
            return Ok(self.open_memory(&spec, bytes));
        }
        let store = &self.store;
        let options = options(&spec);
        let opened = self.open_log(handle, shard)?;
        let path = index_file(&spec.directory(&store.root, shard));
        let state = handle.state(shard).ok_or("no such shard")?;
        let reader = opened.log.reader();
        let (mut fold, from) = if let Some(ready) = state.standby.take(&reader) {
            ready
        } else if let Some(index) = snapshot::read(store.disk.as_ref(), &path, opened.end)? {
            state.snapshot_at.store(reader.bytes(), Ordering::Relaxed);
            let covered = index.covered;
            (Fold::from_snapshot(index, options.once), covered)
        } else {
            (Fold::new(options.once), Offset::ZERO)
        };
        opened
            .log
            .replay(from..opened.end, |batch| apply(&mut fold, batch))?;
        let core = Shard::new(opened.shard_options(), ProducerTable::new(0))
            .with_visible_end(opened.visible_end());
        let core = CacheShard::new(core, options, fold);
        let actor = CacheActor::start(Cache::new(core), Some(opened.log.clone()), &self.timers);
        // Everything that recovery found is durable.
        actor.report(Input::Flushed { end: opened.end });
        Ok(actor)
    }

    fn open_memory(&self, spec: &CacheSpec, bytes: u64) -> Arc<CacheActor> {
        let ring = RING_BYTES
            .max(u64::from(spec.max_record_bytes) + BATCH_SLACK_BYTES + KEY_BYTES_MAX as u64);
        let shard = ShardOptions::memory(ring, ring, Overflow::DropOld);
        let options = CacheOptions {
            value_bytes: bytes,
            ..options(spec)
        };
        let core = CacheShard::new(
            Shard::new(shard, ProducerTable::new(0)),
            options,
            Fold::new(options.once),
        );
        CacheActor::start(Cache::new(core), None, &self.timers)
    }
}

pub(super) fn apply(fold: &mut Fold, batch: &bytes::Bytes) -> Result<(), RecoveryError> {
    for record in Records::new(batch)? {
        fold.observe(&record?)?;
    }
    Ok(())
}

fn options(spec: &CacheSpec) -> CacheOptions {
    CacheOptions {
        record_bytes_max: spec.max_record_bytes,
        once: OnceBounds::default(),
        ..CacheOptions::default()
    }
}
