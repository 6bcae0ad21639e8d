//! Checks that a stream may be a queue.

use super::Refused;
use crate::catalogue::Catalogue;
use crate::check;
use crate::cluster::{ClusterConflict, SAFE_DEFAULTS};
use crate::record::StreamRecord;

impl Catalogue {
    /// Checks a stream's queue settings, if it has any, against its other settings and the cluster.
    pub(crate) fn check_queue(&self, stream: &StreamRecord) -> Result<(), Refused> {
        let Some(queue) = &stream.queue else {
            return Ok(());
        };
        check::queue(queue)?;
        check::queue_storage(stream.durable, stream.cleanup)?;
        self.check_queues_enabled()
    }

    /// An older broker would apply a queue's retention to its waiting jobs.
    pub(super) fn check_queues_enabled(&self) -> Result<(), Refused> {
        match self.cluster().awaits_finalize(SAFE_DEFAULTS) {
            true => Err(ClusterConflict::NotFinalized(SAFE_DEFAULTS).into()),
            false => Ok(()),
        }
    }
}
