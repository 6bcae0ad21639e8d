//! Removes the oldest records of an open log. Every method blocks its caller, but writes continue.

use felix_model::{Offset, TimeMs};

use super::LogHandle;
use crate::disk::DiskError;
use crate::log::{Log, RetentionPolicy, Sweep};

impl LogHandle {
    /// Applies retention as [`Log::retain`] does.
    pub fn retain(
        &self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Result<Offset, DiskError> {
        let plan = |log: &mut Log| log.plan_sweep(policy, now, never_past);
        self.sweep(plan, |sweep| self.remove(sweep))
    }

    /// Returns the first offset that [`LogHandle::retain`] would keep, but removes nothing. The caller can make that
    /// offset durable first, and then call [`LogHandle::forget_before`].
    pub fn first_retained(
        &self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Result<Offset, DiskError> {
        let plan = |log: &mut Log| log.plan_sweep(policy, now, never_past);
        self.sweep(plan, |sweep| sweep.first_kept(self.reader.shared()))
    }

    /// Removes the records below an offset, even in the middle of a segment. The removed records may stay on disk while
    /// they make up less than an eighth of the log.
    pub fn forget_before(&self, offset: Offset) -> Result<(), DiskError> {
        self.sweep(|log| log.plan_removal(offset), |sweep| self.remove(sweep))
            .map(drop)
    }

    fn sweep(
        &self,
        plan: impl FnOnce(&mut Log) -> Sweep,
        finish: impl FnOnce(&Sweep) -> Result<Offset, DiskError>,
    ) -> Result<Offset, DiskError> {
        let queued_log = &self.owner.queued_log;
        // Remove nothing from a closed log, because its directory may have been opened again.
        let Some(_open) = queued_log.stay_open() else {
            return Ok(self.reader.start());
        };
        let sweep = plan(&mut queued_log.log());
        if sweep.rolls
            && let Err(error) = queued_log.roll_open()
        {
            tracing::warn!(%error, "retention cannot start a new segment");
        }
        finish(&sweep)
    }

    fn remove(&self, sweep: &Sweep) -> Result<Offset, DiskError> {
        self.owner.queued_log.log().drop_segments(sweep);
        sweep.finish(self.reader.shared())
    }
}
