//! Saves the table of idempotent producers beside a log, so that opening it replays only what came later.

use std::path::{Path, PathBuf};

use felix_engine::{ProducerSnapshot, ProducerTable};
use felix_journal::durable;
use felix_model::{Offset, ShardIndex};

use super::shard::Cell;
use super::{StreamHandle, Streams};
use crate::logs::lock;
use crate::logs::log::{Opened, RecoveryError, Store};
use crate::logs::position::cut_below;
use crate::logs::registry::{OpenShard, Spec};

/// Fills the table from the snapshot and returns the offset from which the log must be replayed. A snapshot that is
/// damaged, or knows records that the log has lost, is removed.
pub(super) fn load(
    store: &Store,
    directory: &Path,
    opened: &Opened,
    producers: &mut ProducerTable,
) -> Result<Offset, RecoveryError> {
    let path = path(directory);
    let Some(bytes) = durable::read(store.disk.as_ref(), &path)? else {
        return Ok(Offset::ZERO);
    };
    if let Some(snapshot) = ProducerSnapshot::decode(&bytes)
        && snapshot.generation <= opened.generation
        && cut_below(&opened.log.reader(), snapshot.generation, snapshot.end)?.is_none()
    {
        snapshot.restore(producers);
        return Ok(snapshot.end);
    }
    tracing::warn!(path = %path.display(), "the producer snapshot does not fit the log, which is read instead");
    durable::unlink(store.disk.as_ref(), &path)?;
    Ok(Offset::ZERO)
}

impl StreamHandle {
    pub(super) fn set_producers_saved(&self, shard: ShardIndex, end: Offset) {
        if let Some(files) = self.state(shard) {
            *lock(&files.producers_saved) = end;
        }
    }
}

impl Streams {
    /// Saves the producers of every log that has closed a segment since its last snapshot. Blocking.
    pub(crate) fn save_all_producers(&self) {
        for (handle, shard, cell) in self.open_shards() {
            if let Some(log) = cell.log() {
                self.save_producers(&handle, shard, &cell, log.reader().closed_end());
            }
        }
    }

    /// Saves the producers of a shard, unless the last snapshot reaches `wanted`. Blocking.
    pub(super) fn save_producers(
        &self,
        handle: &StreamHandle,
        shard: ShardIndex,
        cell: &Cell,
        wanted: Offset,
    ) {
        let (Some(store), Some(files), Some(log)) = (&self.store, handle.state(shard), cell.log())
        else {
            return;
        };
        let mut saved = lock(&files.producers_saved);
        if *saved >= wanted {
            return;
        }
        // Flushed, so that a power cut does not leave a snapshot that is ahead of its log and useless.
        let Some(snapshot) = cell.producer_snapshot().filter(|_| log.flush().is_ok()) else {
            return;
        };
        let path = path(&handle.spec().directory(&store.root, shard));
        match durable::replace(store.disk.as_ref(), &path, &snapshot.encode()) {
            Ok(()) => *saved = snapshot.end,
            Err(error) => {
                tracing::warn!(%error, "producers not saved; the next opening takes longer")
            }
        }
    }
}

fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("producers.snapshot")
}
