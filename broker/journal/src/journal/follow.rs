//! Repeats a leader's retention and compaction on a follower's open log.

use std::ops::ControlFlow;

use felix_model::Offset;

use super::LogHandle;
use crate::disk::DiskError;
use crate::limits::COMPACT_BYTES_PER_SECOND;
use crate::log::{CompactFailed, CompactOptions, Compacted, Sweep};
use crate::replica::Survivors;

impl LogHandle {
    /// Removes the closed segments that end at or below an offset; blocking, while writes go on.
    ///
    /// # Errors
    /// See [`crate::Log::retain`].
    pub fn forget_before(&self, offset: Offset) -> Result<(), DiskError> {
        let Some(_open) = self.owner.queued_log.stay_open() else {
            return Ok(());
        };
        let job = self
            .owner
            .queued_log
            .log()
            .drop_segments(&Sweep::before(offset));
        job.map_or(Ok(()), |job| job.run())
    }

    /// Like [`LogHandle::compact`], but also calls `pause` when its turn has come and nothing has changed yet.
    ///
    /// # Errors
    /// See [`CompactFailed`].
    pub fn compact_to(
        &self,
        mut survivors: Survivors,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        let _turn = self.owner.pool.compaction_turn();
        if pause(0).is_break() {
            return Ok(Compacted::default());
        }
        let options = CompactOptions {
            below: survivors.below(),
            bytes_per_second: Some(COMPACT_BYTES_PER_SECOND),
        };
        self.owner
            .queued_log
            .compact(options, &mut survivors, pause)
    }
}
