//! Finds a schedule by its id, and makes it due at once.

use felix_model::TimeMs;

use super::Schedules;
use crate::groups::ScheduleId;
use crate::groups::core::Core;
use crate::groups::log::ScheduleChange;

impl Schedules {
    /// When a schedule is due. `None` if it was appended or cancelled, or never existed.
    pub(in crate::groups) fn due_at(&self, id: &ScheduleId) -> Option<TimeMs> {
        let held = self.by_id.get(id).map(|schedule| schedule.due);
        held.or_else(|| Some(self.shelved.find(id)?.job.due()))
    }

    /// Makes a schedule due now, unless it is due already, and returns its due time. A recurring schedule gets one extra
    /// run.
    pub(in crate::groups) fn run_now(
        &mut self,
        core: &mut Core,
        id: &ScheduleId,
    ) -> Option<TimeMs> {
        self.unshelve(core, id);
        let schedule = self.by_id.get(id)?;
        let due = schedule
            .recurring
            .as_ref()
            .map_or(schedule.due, |it| it.run);
        let now = core.wall();
        if due <= now || schedule.data_end.is_some() {
            return Some(due);
        }
        self.commit(core, id.clone(), &ScheduleChange::Advanced { due: now });
        self.fire(core);
        Some(now)
    }
}
