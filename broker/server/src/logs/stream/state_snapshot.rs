//! Recovers a shard's entity state from its snapshot and its log, and saves new snapshots periodically.

use std::io;
use std::io::{IoSlice, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_engine::keyed::{OnceBounds, snapshot};
use felix_engine::state::{StateFold, StateOptions, StateView};
use felix_journal::{Disk, DiskError, DiskFile, SyncFailed, durable};
use felix_model::{BatchHeader, Offset, Records, ShardIndex};

use super::shard::BegunSnapshot;
use super::shard::{KeptState, Saved, StreamActor};
use super::{StreamHandle, StreamSpec, Streams};
use crate::logs::cluster::standby::Standby;
use crate::logs::log::{RecoveredLog, RecoveryError, Store};
use crate::logs::registry::spec::Spec;

/// Memory for the cached values of one shard's state.
const VALUE_BYTES: u64 = 32 * 1024 * 1024;

/// A snapshot is saved once the log has grown by this much. Replaying that much takes well under a second.
const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;

/// The state options for a stream's shards.
pub(crate) fn options(spec: &StreamSpec) -> StateOptions {
    StateOptions {
        commit_bytes_max: u64::from(spec.max_record_bytes),
        value_bytes: VALUE_BYTES,
        once: OnceBounds::default(),
    }
}

/// Recovers a shard's state. `None` if the log has no commits.
///
/// # Errors
/// The log cannot be read. An unreadable snapshot is not an error, because the log is replayed instead.
pub(super) fn load(
    store: &Store,
    directory: &Path,
    opened: &RecoveredLog,
    standby: &Standby<StateFold>,
    options: StateOptions,
) -> Result<Option<KeptState>, RecoveryError> {
    let reader = opened.log.reader();
    let mut saved = Saved::default();
    let (mut fold, from) = if let Some(ready) = standby.take(&reader) {
        saved.bytes_since = reader.bytes();
        ready
    } else {
        let mut fold = from_snapshot(store.disk.as_ref(), &path(directory), opened.end);
        // Discard the snapshot if retention or compaction may have removed deletions that are newer than it.
        if fold.covered() < reader.start().max(reader.tombstone_floor()) {
            fold = StateFold::new(options.once);
        }
        saved.covered = fold.covered();
        (fold, saved.covered)
    };
    opened.log.replay(from..opened.end, |batch| {
        saved.bytes_since += batch.len() as u64;
        apply(&mut fold, batch)
    })?;
    Ok(fold.has_commits().then(|| KeptState {
        view: StateView::new(options, fold),
        saved,
    }))
}

pub(super) fn apply(fold: &mut StateFold, batch: &bytes::Bytes) -> Result<(), RecoveryError> {
    // Ordinary records do not affect the state.
    if !BatchHeader::parse(batch)?.is_internal() {
        return Ok(());
    }
    let records = Records::new(batch).into_iter().flatten();
    for record in records {
        let observed = record.and_then(|record| fold.observe(&record));
        if let Err(error) = observed {
            tracing::error!(%error, "a commit cannot be read; its changes are left out of the state");
            break;
        }
    }
    Ok(())
}

fn from_snapshot(disk: &dyn Disk, path: &Path, end: Offset) -> StateFold {
    let bounds = OnceBounds::default();
    let Ok(file) = disk.open_read_only(path) else {
        return StateFold::new(bounds);
    };
    let mut source = io::BufReader::with_capacity(1 << 20, FileReader { file, position: 0 });
    let loaded = snapshot::read(&mut source);
    let fold = loaded
        .ok()
        .and_then(|loaded| StateFold::from_snapshot(loaded, end, bounds));
    fold.unwrap_or_else(|| {
        tracing::warn!(path = %path.display(), "the state snapshot is unusable; replaying the log instead");
        // Remove the snapshot now. Otherwise it could look valid again after the log has grown past
        // it.
        if let Err(error) = durable::unlink(disk, path) {
            tracing::warn!(%error, "failed to remove an unusable state snapshot");
        }
        StateFold::new(bounds)
    })
}

struct FileReader {
    file: Arc<dyn DiskFile>,
    position: u64,
}

impl Read for FileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

/// The snapshot's path, beside the log.
fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("state")
}

impl Streams {
    /// Saves the state of each shard whose log has grown enough. Blocking.
    pub(crate) fn save_states(&self) {
        for handle in self.handles() {
            for (shard, actor) in handle.open_actors() {
                if is_worth_saving(actor.state_unsaved()) {
                    self.save_state(&handle, shard, &actor);
                }
            }
        }
    }

    /// Saves one shard's state, if it has unsaved changes. Blocking.
    pub(super) fn save_state(&self, handle: &StreamHandle, shard: ShardIndex, actor: &StreamActor) {
        let Some(slot) = handle.state(shard) else {
            return;
        };
        let store = &self.store;
        // Only one save may run at a time, because they share a temporary file.
        let _saving = slot.saving.lock();
        if actor.state_unsaved().is_none() {
            return;
        }
        let spec = handle.spec();
        let path = path(&spec.directory(&store.root, shard));
        if let Err(error) = write(store.disk.as_ref(), &path, actor) {
            // No data is lost, but the next recovery replays more of the log.
            tracing::warn!(stream = %spec.id, shard = shard.0, %error, "failed to save a state snapshot");
        }
    }
}

/// Whether the next recovery would replay enough log to justify a snapshot.
fn is_worth_saving(unsaved: Option<u64>) -> bool {
    unsaved.is_some_and(|bytes| bytes >= SNAPSHOT_BYTES)
}

/// Why a snapshot was not saved. The previous snapshot is still valid.
#[derive(Debug, thiserror::Error)]
enum NotWritten {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the log could not be flushed: {0}")]
    Flush(#[from] SyncFailed),
}

fn write(disk: &dyn Disk, path: &Path, actor: &StreamActor) -> Result<(), NotWritten> {
    let (
        Some(BegunSnapshot {
            front,
            mut snapshot,
            begun,
        }),
        Some(log),
    ) = (actor.state_snapshot(), actor.log())
    else {
        return Ok(());
    };
    let mut temporary = path.as_os_str().to_os_string();
    temporary.push(durable::TEMPORARY);
    let temporary = PathBuf::from(temporary);
    durable::unlink(disk, &temporary)?;
    let file = durable::create(disk, &temporary)?;
    let failed = |error: io::Error| DiskError::new("write", &temporary, &error);
    let mut position = 0;
    let mut piece = Some(front);
    while let Some(bytes) = piece {
        file.write_at(&[IoSlice::new(&bytes)], position)
            .map_err(failed)?;
        position += bytes.len() as u64;
        piece = actor.state_piece(&mut snapshot);
    }
    file.sync_data().map_err(failed)?;
    // Everything in the snapshot must also be in the log, even after a power cut.
    log.flush()?;
    durable::rename(disk, &temporary, path)?;
    actor.state_saved(begun);
    Ok(())
}
