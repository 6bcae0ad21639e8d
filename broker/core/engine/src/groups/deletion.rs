//! Deletes groups, and keeps their workers from creating them again.
//!
//! A worker that created its group again would repeat every finished job. So a shard remembers when a group was
//! deleted, and refuses the polls of workers that are older than that. Both times are durations, so the clocks of
//! worker and broker need not agree.

use felix_model::TimeMs;

use super::core::Mode;
use super::io::Moment;
use super::log::Change;
use super::request::{GroupName, GroupRefused, GroupReply, Poll, Ticket};
use super::{Groups, limits};

/// The time of a deletion: `earlier_ms` before the monotonic time `known_at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deletion {
    pub(super) known_at: TimeMs,
    pub(super) earlier_ms: u64,
}

impl Deletion {
    fn age_ms(self, now: TimeMs) -> u64 {
        now.since(self.known_at).saturating_add(self.earlier_ms)
    }

    pub(super) fn wall_time(self, moment: Moment) -> TimeMs {
        TimeMs(moment.wall.0.saturating_sub(self.age_ms(moment.now)))
    }
}

impl Groups {
    pub(super) fn delete(&mut self, ticket: Ticket, name: GroupName) {
        if self.core.queue.is_group(&name) {
            return self.refuse(ticket, GroupRefused::QueueGroup);
        }
        let was_tracked = self.core.queue.table.tracks(&name);
        let mut existed = false;
        if let Some(id) = self.names.remove(&name)
            && let Some(mut group) = self.groups.remove(&id)
        {
            let core = &mut self.core;
            existed = group.fold.persisted || !group.fold.open.is_empty();
            group.void(core);
            if group.fold.persisted {
                group.commit(core, &Change::Deleted);
            }
            // The claim that follows a wait gets the refusal.
            for wait in std::mem::take(&mut group.waiting) {
                if wait.mode == Mode::Wait {
                    group.answer_empty(core, &wait);
                } else {
                    group.waiting.push_back(wait);
                }
            }
            group.refuse_waiting(core, GroupRefused::Deleted);
            group.resume_deferred(core);
        }
        if was_tracked {
            self.note_all_ends();
        }
        if self.deletions.len() >= limits::GROUPS_MAX {
            let oldest = self.deletions.values().map(|it| it.known_at).min();
            self.deletions.retain(|_, it| Some(it.known_at) != oldest);
        }
        let deletion = Deletion {
            known_at: self.core.now(),
            earlier_ms: 0,
        };
        self.deletions.insert(name, deletion);
        self.core.answer(ticket, GroupReply::Deleted { existed });
    }

    /// Refuses a worker that joined before its group was deleted. Any other poll creates the group again.
    pub(super) fn check_not_deleted(&mut self, poll: &Poll) -> Result<(), GroupRefused> {
        let Some(deletion) = self.deletions.get(&poll.group) else {
            return Ok(());
        };
        if poll.worker_age_ms > deletion.age_ms(self.core.now()) {
            return Err(GroupRefused::Deleted);
        }
        self.deletions.remove(&poll.group);
        Ok(())
    }
}
