//! Repeats schedules according to their cron expressions.
//!
//! Each run is appended like a single scheduled record. A single group log record then marks the run as done and stores
//! the time of the next run. A crash can therefore neither repeat a run nor stop the schedule.

use std::sync::Arc;

use bytes::Bytes;
use felix_model::TimeMs;

use super::Schedules;
use crate::groups::core::Core;
use crate::groups::log::ScheduleChange;
use crate::groups::{Cron, GroupRefused, GroupReply, ScheduleId, limits};

/// The header that tells a job the time of its run, in Unix milliseconds.
pub(in crate::groups) const RUN_HEADER: &[u8] = b"felix-scheduled-at";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recurring {
    pub(super) cron: Arc<Cron>,
    /// The time of the next run. Retries change the schedule's due time, but not this time.
    pub(super) run: TimeMs,
}

impl Schedules {
    pub(in crate::groups) fn add_recurring(
        &mut self,
        core: &mut Core,
        id: ScheduleId,
        cron: Arc<Cron>,
        batch: Bytes,
    ) -> Result<GroupReply, GroupRefused> {
        if self.firing.sizes.contains_key(&id) {
            return Err(GroupRefused::RunInProgress);
        }
        if self.recurring >= limits::RECURRING_MAX && self.recurring(&id).is_none() {
            let count = self.len();
            let bytes = self.bytes();
            return Err(GroupRefused::TooManySchedules { count, bytes });
        }
        self.unshelve(core, &id);
        self.check_room(&id)?;
        let due = match self.recurring(&id) {
            Some(old) if old.cron.has_same_runs(&cron) => old.run,
            Some(_) | None => cron.after(core.wall()).ok_or(GroupRefused::NeverRuns)?,
        };
        let created = !self.by_id.contains_key(&id);
        self.commit(
            core,
            id,
            &ScheduleChange::Scheduled {
                due,
                batch,
                cron: Some(cron),
            },
        );
        Ok(GroupReply::Scheduled { due, created })
    }

    pub(in crate::groups) fn recurrences(&self) -> GroupReply {
        let all = self
            .by_id
            .keys()
            .filter_map(|id| Some((id.clone(), self.recurring(id)?.cron.recurrence().clone())));
        GroupReply::Recurrences(all.collect())
    }

    /// Skips the missed runs of a due schedule, as its policy for missed runs says. Returns whether a run is still due.
    pub(super) fn catch_up(&mut self, core: &mut Core, id: &ScheduleId) -> bool {
        let Some(recurring) = self.recurring(id) else {
            return true;
        };
        let due = recurring.cron.catch_up(recurring.run, core.wall());
        if due == recurring.run {
            return true;
        }
        self.commit(core, id.clone(), &ScheduleChange::Advanced { due });
        due <= core.wall()
    }

    /// The run after the current one.
    pub(super) fn next_run(&self, id: &ScheduleId) -> Option<TimeMs> {
        let recurring = self.recurring(id)?;
        recurring.cron.after(recurring.run)
    }

    fn recurring(&self, id: &ScheduleId) -> Option<&Recurring> {
        self.by_id.get(id)?.recurring.as_ref()
    }
}
