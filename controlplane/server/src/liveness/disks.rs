//! Remembers the disk space that brokers report, and shares it with the other instances.

use felix_meta::BrokerId;
use felix_meta::http::DiskSpace;
use parking_lot::{Mutex, MutexGuard};

use crate::authority::Instance;
use crate::ledger::DiskReports;
use crate::limits::DISK_ROUND;

/// The latest disk space of each broker. It is not durable.
#[derive(Debug, Default)]
pub(crate) struct Disks(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    known: DiskReports,
    /// Reports that this instance received and has not yet shared with the other instances. Each is shared only once,
    /// because sharing it again could overwrite a newer report.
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

    /// Returns how many more MiB a broker can store before it refuses new records. The value is rounded down by up to
    /// an eighth, so that small changes do not trigger a new placement check.
    pub(super) fn room_mib(&self, id: BrokerId) -> Option<u64> {
        let disk = self.get(id)?;
        let free = disk.free_bytes >> 20;
        let total = disk.total_bytes >> 20;
        // A broker reserves this much space for its internal writes.
        let reserve = (total / 50).clamp(64, 1024).min(total / 4);
        let room = free.saturating_sub(reserve);
        let step = 1 << room.max(8).ilog2().saturating_sub(3);
        // A total of 0 means that the disk was not measured yet.
        (total > 0).then_some(room / step * step)
    }

    pub(super) async fn keep_sharing(&self, instance: &impl Instance) {
        loop {
            tokio::time::sleep(DISK_ROUND).await;
            let unshared = std::mem::take(&mut self.lock().unshared);
            if let Some(pooled) = instance.pool_disks(unshared).await {
                self.lock().known.extend(pooled);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.0.lock()
    }
}
