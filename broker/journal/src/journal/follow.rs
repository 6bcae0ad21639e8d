//! Repeats a leader's compaction on a follower's open log.

use std::ops::ControlFlow;

use super::LogHandle;
use crate::limits::COMPACT_BYTES_PER_SECOND;
use crate::log::{CompactFailed, CompactOptions, Compacted};
use crate::replica::Survivors;

impl LogHandle {
    /// Like [`LogHandle::compact`], but also calls `pause` once before it changes anything, after waiting for any other
    /// log's compaction.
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
