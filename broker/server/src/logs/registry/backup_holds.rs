//! Pauses compaction and retention while a backup copies logs.
//!
//! A backup copies each log up to an end offset that it noted earlier. Compaction could drop a
//! record whose replacement lies beyond that offset, and the backup would then have neither record.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use felix_meta::backup::{BackupId, HOLD_MS};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

const HOLD: Duration = Duration::from_millis(HOLD_MS);

/// The running backups that have paused compaction and retention on this broker. Each pause is called a hold.
#[derive(Debug, Default)]
pub(crate) struct BackupHolds {
    /// When each hold was last renewed. A hold that has ended cannot be renewed.
    renewed: Mutex<BTreeMap<BackupId, Instant>>,
    /// Every job that removes records takes this lock for reading while it runs.
    jobs: RwLock<()>,
}

impl BackupHolds {
    /// Starts a hold, and waits until the running jobs have stopped. Blocking.
    pub(crate) fn take(&self, backup: BackupId) {
        self.current().insert(backup, Instant::now());
        drop(self.jobs.write());
    }

    /// Extends a hold. `false` if it has ended.
    pub(crate) fn renew(&self, backup: BackupId) -> bool {
        let mut current = self.current();
        let renewed = current.get_mut(&backup);
        renewed.map(|at| *at = Instant::now()).is_some()
    }

    pub(crate) fn release(&self, backup: BackupId) {
        self.current().remove(&backup);
    }

    pub(in crate::logs) fn is_held(&self) -> bool {
        !self.current().is_empty()
    }

    /// Ends every hold, so that compaction and retention can free space.
    pub(in crate::logs) fn release_all(&self) {
        if !std::mem::take(&mut *self.current()).is_empty() {
            tracing::warn!(
                "a disk is running out of space, so compaction and retention no longer wait for the running backup"
            );
        }
    }

    /// Call this before starting a job that removes records. Returns `None` if a backup holds the
    /// logs. The job must stop soon after [`Self::is_held`] becomes true.
    pub(in crate::logs) fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.jobs.try_read().filter(|_| !self.is_held())
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<BackupId, Instant>> {
        let mut renewed = self.renewed.lock();
        renewed.retain(|_, at| at.elapsed() < HOLD);
        renewed
    }
}
