//! Repeats a leader's compaction on a follower's open log.

use std::ops::ControlFlow;

use super::LogHandle;
use crate::limits::COMPACT_BYTES_PER_SECOND;
use crate::log::{CompactFailed, CompactOptions, Compacted};
use crate::replica::Survivors;

impl LogHandle {
    /// Compacts a follower's log to match the leader's, keeping the records in `survivors`. Like
    /// [`LogHandle::compact`], it first waits for any other log's compaction. It then makes one extra call to `pause`,
    /// so that the caller can cancel before anything is changed.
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
