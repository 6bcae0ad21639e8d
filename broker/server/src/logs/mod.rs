//! Serves logs: opens them, runs the pure cores on them and closes them.
//!
//! This layer knows nothing of frames, connections or requests. It reports each outcome to a callback.

pub(crate) mod cache;
pub(crate) mod cluster;
pub(crate) mod coordinator;
pub(crate) mod disk;
pub(crate) mod driver;
pub(crate) mod groups;
pub(crate) mod log;
mod losses;
pub(crate) mod readers;
pub(crate) mod registry;
pub(crate) mod stream;
pub(crate) mod transactions;

use felix_journal::SyncMode;
use tokio_util::task::TaskTracker;

/// Creates a tracker in which each request in flight holds one token. Its `wait` returns whenever no token is left.
pub(crate) fn tracker() -> TaskTracker {
    let tracker = TaskTracker::new();
    tracker.close();
    tracker
}

/// Milliseconds between flushes of streams with `sync: periodic`.
const PERIODIC_SYNC_MS: u64 = 250;

/// Converts the catalogue's sync mode into the journal's.
pub(crate) fn sync_mode(mode: felix_meta::SyncMode) -> SyncMode {
    match mode {
        felix_meta::SyncMode::OnCommit => SyncMode::OnCommit,
        felix_meta::SyncMode::Periodic => SyncMode::Periodic {
            ms: PERIODIC_SYNC_MS,
        },
        felix_meta::SyncMode::None => SyncMode::None,
    }
}

/// The snapshot files beside a data log: a cache's index, and the entity state that a stream's commits produce.
pub(crate) const SNAPSHOT_FILES: [&str; 2] = ["index", "state"];
