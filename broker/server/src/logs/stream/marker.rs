//! Writes the marker file that says that a log has commits, so that recovery loads entity state only where there is any.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use felix_journal::{DiskError, durable};
use felix_model::ShardIndex;
use felix_wire::error::{Code, Failure, Retry};
use parking_lot::Mutex;

use super::{StreamHandle, Streams};
use crate::logs::log::Store;
use crate::logs::registry::spec::Spec;

/// Whether a shard's marker is known to be on disk.
#[derive(Debug, Default)]
pub(super) struct Marked {
    /// Held while the marker is written, because a shard's first writers often arrive together.
    writing: Mutex<()>,
    is_written: AtomicBool,
}

/// The marker is beside the log, so removing the log's files does not remove it.
pub(crate) fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("commits")
}

/// Writes the marker unless it exists. Blocking.
pub(super) fn write(store: &Store, log_directory: &Path) -> Result<(), DiskError> {
    if exists(store, log_directory) {
        return Ok(());
    }
    durable::replace(store.disk.as_ref(), &path(log_directory), b"")
}

pub(crate) fn exists(store: &Store, log_directory: &Path) -> bool {
    store.disk.open_read_only(&path(log_directory)).is_ok()
}

impl StreamHandle {
    /// Also `true` for a shard that does not exist, which needs no marker.
    fn is_marked(&self, shard: ShardIndex) -> bool {
        let slot = self.state(shard);
        slot.is_none_or(|slot| slot.marked.is_written.load(Ordering::Acquire))
    }

    /// Removes a marker that recovery found unnecessary. Call it only while the shard is being opened, so that any
    /// commit comes later and writes it again. Blocking.
    pub(super) fn unmark_commits(&self, store: &Store, shard: ShardIndex) {
        let Some(slot) = self.state(shard) else {
            return;
        };
        let _writing = slot.marked.writing.lock();
        slot.marked.is_written.store(false, Ordering::Release);
        let path = path(&self.spec().directory(&store.root, shard));
        if let Err(error) = durable::unlink(store.disk.as_ref(), &path) {
            tracing::warn!(path = %path.display(), %error, "failed to remove an obsolete marker file");
        }
    }
}

impl Streams {
    /// Writes a shard's marker. Call it before any commit.
    ///
    /// # Errors
    /// `storage` or `overloaded`, retryable: nothing was appended.
    pub(crate) async fn mark_commits(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
    ) -> Result<(), Failure> {
        if handle.is_marked(shard) {
            return Ok(());
        }
        let shards = Arc::clone(self);
        let handle = Arc::clone(handle);
        let marking = tokio::task::spawn_blocking(move || {
            let slot = handle.state(shard)?;
            let _writing = slot.marked.writing.lock();
            if handle.is_marked(shard) {
                return None;
            }
            let store = &shards.store;
            let directory = handle.spec().directory(&store.root, shard);
            // Write it even if it exists, because an earlier attempt may have failed before syncing the directory.
            let written = durable::replace(store.disk.as_ref(), &path(&directory), b"");
            if written.is_ok() {
                slot.marked.is_written.store(true, Ordering::Release);
            }
            written.err()
        });
        match marking.await {
            Ok(None) => Ok(()),
            Ok(Some(error)) if error.is_full() => {
                Err(Failure::new(Code::Overloaded, "the disk is full").with_reason("storage_full"))
            }
            Ok(Some(error)) => {
                Err(Failure::new(Code::Storage, error.to_string()).with_retry(Retry::Retry))
            }
            Err(_) => Err(Failure::new(
                Code::Internal,
                "writing the shard's marker file was interrupted",
            )
            .with_retry(Retry::Retry)),
        }
    }
}
