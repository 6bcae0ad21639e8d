//! Tells a queue about its jobs that are still schedules.

use felix_model::TimeMs;

use super::Schedules;
use crate::groups::ScheduleId;
use crate::groups::core::Core;
use crate::groups::queue::JobTag;

impl Schedules {
    pub(in crate::groups) fn one_time_len(&self) -> usize {
        self.len() - self.recurring
    }

    pub(in crate::groups) fn recurs(&self, id: &ScheduleId) -> bool {
        self.by_id.get(id).is_some_and(|it| it.recurring.is_some())
    }

    pub(in crate::groups) fn is_appending(&self, id: &ScheduleId) -> bool {
        self.firing.sizes.contains_key(id)
    }

    pub(in crate::groups) fn has_appends(&self) -> bool {
        !self.firing.sizes.is_empty()
    }

    /// The tag of the job that is being appended for this schedule.
    pub(in crate::groups) fn take_job(&mut self, id: &ScheduleId) -> Option<JobTag> {
        self.by_id.get_mut(id)?.progress.job.take()
    }

    /// Whether a transaction's job from below this offset of the group log has yet to be passed to the stream.
    pub(in crate::groups) fn has_immediate_before(&self, group_log: u64) -> bool {
        let unsent = self
            .firing
            .unsent
            .iter()
            .filter_map(|id| self.by_id.get(id));
        let held = self.due.first().map(|(due, at, _)| (*due, *at));
        let shelved = self.shelved.waiting.first(&self.shelved.unreadable);
        let mut first = unsent
            .map(|it| (it.due, it.group_log))
            .chain(held)
            .chain(shelved);
        !self.is_held
            && !self.is_paused
            && first.any(|(due, at)| due == TimeMs::ZERO && at < group_log)
    }

    /// Whether an open transaction may cancel the next schedule, which must then not be appended.
    pub(in crate::groups) fn awaits_cancellation(&self, core: &Core) -> bool {
        let next = self.due.first().filter(|(due, ..)| *due <= core.wall());
        next.is_some_and(|(_, _, id)| core.queue.intents.unschedules(id))
    }
}
