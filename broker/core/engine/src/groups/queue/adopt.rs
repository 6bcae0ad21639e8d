//! Stores what release 55996a6f kept about jobs in a cache. A client reads it there.

use felix_model::TimeMs;

use super::lookup::Place;
use super::records::Named;
use super::{AdoptedJob, Ended, Ending, QueueReply};
use crate::groups::core::Core;
use crate::groups::group::Group;
use crate::groups::log::Change;
use crate::groups::{GroupName, GroupReply, Groups, JobState, Ticket};

impl Groups {
    pub(super) fn adopt(&mut self, ticket: Ticket, name: &GroupName, jobs: Vec<AdoptedJob>) {
        for mut job in jobs {
            let id = job.id.take().filter(|id| self.locate(id) == Place::Nowhere);
            let Some((group, core)) = self.find(name) else {
                break;
            };
            // The time at which a job must have ended to be forgotten when its entry would have expired.
            let until = core.wall().plus(job.kept_ms);
            let at = TimeMs(until.0.saturating_sub(core.queue.table.keep_ms));
            let named = match (job.offset, job.elsewhere) {
                (Some(offset), _) => group.adopt(core, offset.0, job, at),
                (None, Some(shard)) => Some(Named::Elsewhere { at, shard }),
                (None, None) => Some(Named::Cancelled { at, schedule: None }),
            };
            if let Some((id, named)) = id.zip(named) {
                core.write_id(&id, named);
            }
        }
        let answer = GroupReply::Queue(QueueReply::Adopted);
        self.core.answer(ticket, answer);
    }
}

impl Group {
    /// Stores a job's progress and end. Returns what its id stands for, unless the job is gone or has an id.
    fn adopt(
        &mut self,
        core: &mut Core,
        offset: u64,
        job: AdoptedJob,
        at: TimeMs,
    ) -> Option<Named> {
        let how = match self.job(core, offset).state {
            JobState::Absent | JobState::Forgotten => return None,
            JobState::Done => Some(Ending::Done),
            JobState::Cancelled | JobState::Expired => Some(Ending::Cancelled),
            JobState::Scheduled
            | JobState::Waiting
            | JobState::Running
            | JobState::Retrying
            | JobState::Dead => None,
        };
        let known = core.queue.table.outcome(&self.name, offset);
        let (known, attempts) = (known.unwrap_or_default(), job.attempts);
        let result = job.result.filter(|_| how == Some(Ending::Done));
        // Another group's adoption, or a restart, may have noted the end without its result.
        if let Some(how) = how
            && known
                .end
                .is_none_or(|end| !end.has_result && result.is_some())
        {
            let ended = Ended {
                attempts,
                at,
                result,
                ..self.ended(core, offset, how)
            };
            self.write(core, &Change::Ended(ended));
        }
        if let Some(value) = job.progress.filter(|_| known.progress.is_none()) {
            let progress = Change::Progress {
                offset,
                attempts,
                value,
            };
            self.write(core, &progress);
        }
        let expires = None;
        let has_id = core.queue.table.by_offset.contains_key(&offset);
        (!has_id).then_some(Named::InStream { offset, expires })
    }
}
