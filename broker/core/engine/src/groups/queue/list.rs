//! Lists and counts a queue's jobs by their state.

use std::collections::BTreeMap;

use felix_model::Offset;

use super::{QueueCounts, QueueReply};
use crate::groups::core::Core;
use crate::groups::group::Group;
use crate::groups::{GroupName, GroupReply, Groups, JobState, Ticket, limits};

impl Groups {
    pub(super) fn list_queue(
        &mut self,
        ticket: Ticket,
        name: GroupName,
        state: JobState,
        after: Option<Offset>,
        limit: u32,
    ) {
        let unused = self.unused(name);
        let (group, core) = (
            self.group_named(&unused.name).unwrap_or(&unused),
            &self.core,
        );
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        let mut jobs = Vec::new();
        let mut last = after;
        let mut looked_at = 0;
        let next = loop {
            let from = last.map_or(0, |last| last.0.saturating_add(1));
            let Some(offset) = group.next_candidate(core, state, from) else {
                break None;
            };
            if jobs.len() == limit || looked_at == limits::LISTING_LOOKS_MAX {
                break last;
            }
            let job = group.job_with_end(core, offset);
            if job.state == state {
                jobs.push((job, core.queue.table.by_offset.get(&offset).cloned()));
            }
            (last, looked_at) = (Some(Offset(offset)), looked_at + 1);
        };
        let answer = GroupReply::Queue(QueueReply::Listed { jobs, next });
        self.core.answer(ticket, answer);
    }

    /// Counts the jobs of the catalogue's group, or else of the first tracked one.
    pub fn queue_counts(&self) -> Option<QueueCounts> {
        let named = self.tracked().find(|it| self.core.queue.is_group(&it.name));
        let group = named.or_else(|| self.tracked().next())?;
        let description = group.describe(&self.core);
        let in_state = |state| {
            let open = group.fold.open.iter();
            open.filter(move |(_, open)| open.job_state() == state)
        };
        let running = in_state(JobState::Running).count() as u64;
        let retrying = in_state(JobState::Retrying).count() as u64;
        let waiting = description.lag.saturating_sub(running + retrying);
        let open = in_state(JobState::Waiting).next().map(|(at, _)| *at);
        let first_waiting = open.into_iter().chain(group.next_unopened(&self.core, 0));
        Some(QueueCounts {
            scheduled: self.schedules.one_time_len() as u64,
            waiting,
            running,
            retrying,
            dead: description.dead_letters,
            polls: description.waiting,
            first_waiting: first_waiting.min().filter(|_| waiting > 0).map(Offset),
        })
    }
}

impl Group {
    /// The first offset at or above `from` whose job may be in this state.
    fn next_candidate(&self, core: &Core, state: JobState, from: u64) -> Option<u64> {
        let open = first_key(&self.fold.open, from);
        let outcomes = core.queue.table.groups.get(&self.name);
        let ended = outcomes.and_then(|it| first_key(&it.jobs, from));
        let candidates = match state {
            JobState::Waiting => [open, self.next_unopened(core, from)],
            JobState::Running | JobState::Retrying => [open, None],
            JobState::Dead => [first_key(&self.fold.dead_letters, from), None],
            JobState::Done => {
                let from = from.max(self.fold.notes.known_from);
                [
                    ended,
                    next_record(core, from).filter(|at| *at < self.fold.next),
                ]
            }
            JobState::Cancelled | JobState::Expired => [ended, None],
            JobState::Scheduled | JobState::Forgotten | JobState::Absent => [None, None],
        };
        candidates.into_iter().flatten().min()
    }

    /// The first record at or above `from` that is in the backlog, or that the group has not reached.
    fn next_unopened(&self, core: &Core, from: u64) -> Option<u64> {
        self.fold.backlog.offsets_from(from).next().or_else(|| {
            let from = from.max(self.fold.next);
            next_record(core, self.fold.ahead.end_of(from).unwrap_or(from))
        })
    }
}

fn first_key<T>(map: &BTreeMap<u64, T>, from: u64) -> Option<u64> {
    map.range(from..).next().map(|(offset, _)| *offset)
}

fn next_record(core: &Core, from: u64) -> Option<u64> {
    let mut offset = Offset(from).max(core.moment.start);
    while let Some(gap) = core.skipped.iter().find(|gap| gap.contains(&offset)) {
        offset = gap.end;
    }
    (offset < core.moment.visible_end).then_some(offset.0)
}
