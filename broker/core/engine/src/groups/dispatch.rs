//! Passes each request to its group, and creates, moves, deletes and lists groups.

use felix_model::{Offset, RetryPolicy, TimeMs};

use super::core::{Core, GroupId, Mode, WaitingPoll};
use super::fold::Fold;
use super::group::Group;
use super::io::Moment;
use super::log::{Change, kind};
use super::request::{
    DeadLetterSelection, GroupName, GroupRefused, GroupReply, GroupRequest, Poll, SeekTo, Ticket,
    Verb,
};
use super::{Groups, Retained, ShardSettings, limits};

impl Groups {
    pub(super) fn ask(&mut self, ticket: Ticket, request: GroupRequest) {
        let Some(request) = self.schedules.hold_during_check(ticket, request) else {
            return;
        };
        match request {
            GroupRequest::Poll(poll) => self.poll(ticket, poll, Mode::Poll),
            GroupRequest::Wait(poll) => self.poll(ticket, poll, Mode::Wait),
            GroupRequest::Claim { poll, sequential } => {
                let mode = if sequential {
                    Mode::ClaimSequence
                } else {
                    Mode::Claim
                };
                self.poll(ticket, poll, mode);
            }
            GroupRequest::Acquire {
                poll,
                start,
                policy,
            } => self.acquire(ticket, poll, start, policy),
            GroupRequest::Settings { group } => {
                let settings = self
                    .find(&group)
                    .and_then(|(group, _)| Some(group.fold.settings?.group));
                self.core.answer(ticket, GroupReply::Settings(settings));
            }
            GroupRequest::SetSettings { group, settings } => {
                self.set_settings(ticket, &group, settings)
            }
            GroupRequest::Policy { group } => {
                let policy = self.find(&group).and_then(|(group, _)| group.fold.policy);
                self.core.answer(ticket, GroupReply::Policy(policy));
            }
            GroupRequest::SetPolicy { group, policy } => self.set_policy(ticket, &group, policy),
            GroupRequest::Settle(settle) => {
                let count = settle.items.len();
                if count > limits::MOVED_MAX {
                    return self.refuse(ticket, too_many(count));
                }
                let name = settle.group.clone();
                let tracked = if let Verb::Complete { keep_ms, .. } = settle.verb {
                    self.track_if_used(&name, keep_ms)
                } else if matches!(settle.verb, Verb::Progress(_))
                    && !self.core.queue.table.tracks(&name)
                {
                    self.track_if_used(&name, None)
                } else {
                    Ok(())
                };
                if let Err(refused) = tracked {
                    return self.refuse(ticket, refused);
                }
                self.with_group(ticket, &name, |group, core| {
                    group.settle(core, ticket, settle);
                });
            }
            GroupRequest::Letters {
                group,
                after,
                limit,
                payloads,
            } => match self.find(&group) {
                Some((group, core)) => {
                    group.list_dead_letters(core, ticket, after, limit, payloads)
                }
                None => {
                    let letters = Vec::new();
                    let more = false;
                    self.core
                        .answer(ticket, GroupReply::Letters { letters, more });
                }
            },
            GroupRequest::Redrive { group, which } | GroupRequest::Discard { group, which }
                if which.len() > limits::MOVED_MAX =>
            {
                let _ = group;
                self.refuse(ticket, too_many(which.len()));
            }
            GroupRequest::Redrive { group, which } => match self.find(&group) {
                Some((group, core)) => group.redrive(core, ticket, &which),
                None => self.no_dead_letters(ticket, &which),
            },
            GroupRequest::Discard { group, which } => match self.find(&group) {
                Some((group, core)) => group.discard(core, ticket, &which),
                None => self.no_dead_letters(ticket, &which),
            },
            GroupRequest::Seek {
                group,
                to,
                if_new,
                shares,
            } => self.seek(ticket, &group, to, if_new, shares),
            GroupRequest::PlanSeek { group, to } => {
                let plan = self.seek_target(to).map(|to| match self.find(&group) {
                    Some((group, core)) => group.plan_seek(core, to),
                    None => self.unused(group).plan_seek(&self.core, to),
                });
                let answer = plan.map_or_else(GroupReply::Refused, GroupReply::SeekPlan);
                self.core.answer(ticket, answer);
            }
            GroupRequest::Describe { group } => {
                let description = match self.find(&group) {
                    Some((group, core)) => group.describe(core),
                    None => self.unused(group).describe(&self.core),
                };
                self.core
                    .answer(ticket, GroupReply::Description(description));
            }
            GroupRequest::Delete { group } => self.delete(ticket, group),
            GroupRequest::List { after, limit } => self.list(ticket, after.as_ref(), limit),
            GroupRequest::SetPaused { group, is_paused } => {
                self.set_paused(ticket, group, is_paused)
            }
            GroupRequest::Counts { group } => {
                let found = self.find(&group);
                let day = found.map(|(group, core)| group.fold.notes.counts.last_day(core.wall()));
                self.core
                    .answer(ticket, GroupReply::Counts(day.unwrap_or_default()));
            }
            GroupRequest::Jobs {
                group,
                state,
                after,
                limit,
            } => self.list_jobs(ticket, &group, state, after, limit),
            GroupRequest::Job {
                group,
                offset,
                action,
            } => self.act_on_job(ticket, group, offset.0, action),
            GroupRequest::Queue(request) => self.ask_queue(ticket, request),
            GroupRequest::Schedule { .. }
            | GroupRequest::FindSchedule { .. }
            | GroupRequest::RunSchedule { .. }
            | GroupRequest::Recur { .. }
            | GroupRequest::Cancel { .. }
            | GroupRequest::AsOwner { .. }
            | GroupRequest::Schedules { .. }
                if !self.schedules.is_loaded() =>
            {
                self.schedules.defer(&mut self.core, ticket, request);
            }
            GroupRequest::Schedule { id, .. } if self.is_job_id(&id) => {
                let (due, created) = (self.core.wall(), false);
                self.core
                    .answer(ticket, GroupReply::Scheduled { due, created });
            }
            GroupRequest::Schedule { id, due, batch } => {
                self.schedules.add(&mut self.core, ticket, id, due, batch);
            }
            GroupRequest::Recur { id, .. } if self.knows_job(&id) => {
                self.refuse(ticket, GroupRefused::IdOfJob);
            }
            GroupRequest::Recur { id, cron, batch } => {
                let answer = self
                    .schedules
                    .add_recurring(&mut self.core, id, cron, batch);
                self.core
                    .answer(ticket, answer.unwrap_or_else(GroupReply::Refused));
            }
            GroupRequest::FindSchedule { id } => {
                self.core
                    .answer(ticket, GroupReply::Due(self.schedules.find(&id)));
            }
            GroupRequest::RunSchedule { id } => {
                let due = self.schedules.run_now(&mut self.core, &id);
                self.core.answer(ticket, GroupReply::Due(due));
            }
            GroupRequest::AsOwner { principal, request } => {
                self.ask_as_owner(ticket, principal, *request);
            }
            GroupRequest::Recurrences => self.core.answer(ticket, self.schedules.recurrences()),
            GroupRequest::Retain(change) => self.retain(ticket, *change),
            GroupRequest::Cancel { id } => match self.schedules.cancel(&mut self.core, &id) {
                Ok(existed) => self.core.answer(ticket, GroupReply::Cancelled { existed }),
                Err(refused) => self.refuse(ticket, refused),
            },
            GroupRequest::Schedules {
                after,
                limit,
                records,
            } => {
                self.schedules
                    .list(&mut self.core, ticket, after, limit, records);
            }
        }
    }

    fn retain(&mut self, ticket: Ticket, change: Retained) {
        let core = &mut self.core;
        let before = self.retained.start;
        let now = core.now();
        let record = change.encode(kind::RETAINED);
        core.group_log.push_shard(now, &record, &mut core.effects);
        self.retained.merge(change);
        let offset = self.retained.start;
        let moved = offset > before;
        core.answer(ticket, GroupReply::Position { offset, moved });
    }

    pub(super) fn refuse(&mut self, ticket: Ticket, refused: GroupRefused) {
        self.core.answer(ticket, GroupReply::Refused(refused));
    }

    fn no_dead_letters(&mut self, ticket: Ticket, which: &DeadLetterSelection) {
        let missing = match which {
            DeadLetterSelection::These(offsets) => offsets.clone(),
            DeadLetterSelection::All => Vec::new(),
        };
        let count = 0;
        let left = 0;
        let answer = GroupReply::Moved {
            count,
            left,
            missing,
        };
        self.core.answer(ticket, answer);
    }

    pub(super) fn find(&mut self, name: &GroupName) -> Option<(&mut Group, &mut Core)> {
        let group = self.groups.get_mut(self.names.get(name)?)?;
        Some((group, &mut self.core))
    }

    /// Runs `act` on a group, and creates the group if it is new.
    pub(super) fn with_group(
        &mut self,
        ticket: Ticket,
        name: &GroupName,
        act: impl FnOnce(&mut Group, &mut Core),
    ) {
        match self.make(name) {
            Ok(id) => {
                if let Some(group) = self.groups.get_mut(&id) {
                    act(group, &mut self.core);
                }
            }
            Err(refused) => self.refuse(ticket, refused),
        }
    }

    pub(super) fn make(&mut self, name: &GroupName) -> Result<GroupId, GroupRefused> {
        if let Some(id) = self.names.get(name) {
            return Ok(*id);
        }
        let limit = limits::GROUPS_MAX;
        if self.groups.len() >= limit {
            self.forget_empty(TimeMs(u64::MAX));
        }
        if self.groups.len() >= limit {
            return Err(GroupRefused::TooManyGroups { limit });
        }
        let id = GroupId(self.core.name());
        let group = Group::new(id, name.clone(), Fold::default(), &self.core);
        self.groups.insert(id, group);
        self.names.insert(name.clone(), id);
        Ok(id)
    }

    fn poll(&mut self, ticket: Ticket, poll: Poll, mode: Mode) {
        let limit = limits::POLLS_MAX;
        if self.core.polls.len() >= limit {
            return self.refuse(ticket, GroupRefused::TooManyPolls { limit });
        }
        if mode != Mode::Wait
            && let Err(refused) = self.check_not_deleted(&poll)
        {
            return self.refuse(ticket, refused);
        }
        let name = poll.group.clone();
        let deadline = self.core.now();
        let waiting = WaitingPoll {
            ticket,
            poll,
            mode,
            deadline,
        };
        self.with_group(ticket, &name, |group, core| group.poll(core, waiting));
    }

    fn acquire(&mut self, ticket: Ticket, poll: Poll, from: SeekTo, policy: Option<RetryPolicy>) {
        if let Some(Err(bad)) = policy.as_ref().map(RetryPolicy::check) {
            return self.refuse(ticket, GroupRefused::BadPolicy(bad));
        }
        let Moment { start, tail, .. } = self.core.moment;
        let to = match from {
            SeekTo::Earliest => start,
            SeekTo::Latest => tail,
            SeekTo::Offset(offset) => offset.min(tail).max(start),
        };
        let mut mode = None;
        self.with_group(ticket, &poll.group, |group, core| {
            if !group.fold.persisted && group.fold.open.is_empty() {
                group.void(core);
                group.commit(core, &Change::Moved { to: to.0 });
                group.commit(core, &Change::Settings(ShardSettings::default()));
                if policy.is_some() {
                    group.commit(core, &Change::Policy(policy));
                }
            }
            // A share consumer must not overtake the jobs of native workers.
            let keeps_order = group.settings().shared || group.has_ordered_claims;
            mode = Some(if keeps_order { Mode::Claim } else { Mode::Poll });
        });
        if let Some(mode) = mode {
            self.poll(ticket, poll, mode);
        }
    }

    fn seek_target(&self, to: SeekTo) -> Result<Offset, GroupRefused> {
        let Moment { start, tail, .. } = self.core.moment;
        match to {
            SeekTo::Earliest => Ok(start),
            SeekTo::Latest => Ok(tail),
            SeekTo::Offset(offset) if offset < start || offset > tail => {
                Err(GroupRefused::OutOfRange {
                    offset,
                    oldest: start,
                    tail,
                })
            }
            SeekTo::Offset(offset) => Ok(offset),
        }
    }

    fn seek(&mut self, ticket: Ticket, name: &GroupName, to: SeekTo, if_new: bool, shares: bool) {
        let to = match self.seek_target(to) {
            Ok(to) => to,
            Err(refused) => return self.refuse(ticket, refused),
        };
        self.with_group(ticket, name, |group, core| {
            group.used = core.now();
            if if_new && (group.fold.persisted || !group.fold.open.is_empty()) {
                let offset = Offset(group.fold.position());
                let moved = false;
                return core.answer(ticket, GroupReply::Position { offset, moved });
            }
            if shares {
                group.share_if_unused(core);
            }
            group.void(core);
            group.commit(core, &Change::Moved { to: to.0 });
            let moved = true;
            core.answer(ticket, GroupReply::Position { offset: to, moved });
            group.resume_deferred(core);
            group.serve(core);
        });
    }

    fn list(&mut self, ticket: Ticket, after: Option<&GroupName>, limit: u32) {
        use std::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.names.range((from, Bound::Unbounded));
        // The last calls of its workers leave an empty trace of a deleted group in memory.
        let mut left = names
            .filter_map(|(_, id)| self.groups.get(id))
            .filter(|group| group.fold.persisted || !self.deletions.contains_key(&group.name));
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        let groups = left
            .by_ref()
            .take(limit)
            .map(|group| group.describe(&self.core))
            .collect();
        let more = left.next().is_some();
        self.core
            .answer(ticket, GroupReply::Listed { groups, more });
    }

    /// A stand-in for a group that does not exist, to answer questions about it.
    pub(super) fn unused(&self, name: GroupName) -> Group {
        Group::new(GroupId(0), name, Fold::default(), &self.core)
    }
}

impl DeadLetterSelection {
    fn len(&self) -> usize {
        match self {
            Self::These(offsets) => offsets.len(),
            Self::All => 0,
        }
    }
}

fn too_many(count: usize) -> GroupRefused {
    let limit = limits::MOVED_MAX;
    GroupRefused::TooMany { count, limit }
}
