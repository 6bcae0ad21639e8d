//! Remembers the disk space that brokers report, and shares it with the other instances.

use std::sync::{Mutex, MutexGuard, PoisonError};

use felix_meta::BrokerId;
use felix_meta::http::DiskSpace;

use crate::authority::Authority;
use crate::ledger::DiskReports;
use crate::limits::DISK_ROUND;

/// The latest disk space of each broker. Nothing of it is durable.
#[derive(Debug, Default)]
pub(crate) struct Disks(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    known: DiskReports,
    /// What arrived here since the last round. Sharing older reports would overwrite newer ones.
    unshared: DiskReports,
}

impl Disks {
    pub(crate) fn report(&self, id: BrokerId, disk: DiskSpace) {
        let mut reports = self.lock();
        reports.known.insert(id, disk);
        reports.unshared.insert(id, disk);
    }

    pub(crate) fn get(&self, id: BrokerId) -> Option<DiskSpace> {
        self.lock().known.get(&id).copied()
    }

    pub(super) async fn keep_sharing(&self, authority: &Authority) {
        loop {
            tokio::time::sleep(DISK_ROUND).await;
            let unshared = std::mem::take(&mut self.lock().unshared);
            if let Some(pooled) = authority.pool_disks(unshared).await {
                self.lock().known.extend(pooled);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
