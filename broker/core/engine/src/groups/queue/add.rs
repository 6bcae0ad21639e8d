//! Adds jobs, and notes their ids once they are in the stream.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::lookup::Place;
use super::records::{Named, QueueRecord};
use super::senders::Stamp;
use super::tag::batch_of;
use super::{Added, Deferred, JobId, JobName, JobTag, NewJob, QueueReply};
use crate::groups::core::Core;
use crate::groups::{Effect, GroupRefused, GroupReply, Groups, NewSchedule, Ticket, limits};
use crate::refused::AppendRefused;

#[derive(Debug)]
pub(super) struct Add {
    pub(super) sender: u64,
    pub(super) request: u64,
    pub(super) owner: Arc<str>,
    pub(super) jobs: Vec<NewJob>,
    /// The end of the group log when the request arrived.
    pub(super) arrived_at: u64,
}

/// An add that was admitted. Its delayed jobs are scheduled last, so that a refused append adds nothing.
#[derive(Debug)]
pub(super) struct Appending {
    pub(super) ticket: Ticket,
    sender: u64,
    /// The outcome of each job. Those of `immediate` lack their offsets.
    outcomes: Vec<Added>,
    /// The jobs of the batch, each with its index in the request.
    immediate: Vec<(usize, JobTag)>,
    delayed: Vec<(Stamp, NewSchedule)>,
}

impl Appending {
    fn ids(&self) -> impl Iterator<Item = &JobId> {
        let immediate = self.immediate.iter().filter_map(|(_, it)| it.id.as_ref());
        immediate.chain(self.delayed.iter().map(|(_, it)| &it.id))
    }
}

impl Groups {
    pub(super) fn add_jobs(&mut self, ticket: Ticket, add: Add) {
        if self.must_wait(&add) {
            return self.core.queue.deferred.push((ticket, Deferred::Add(add)));
        }
        if let Err(refused) = self.start_add(ticket, &add) {
            self.refuse(ticket, refused);
        }
    }

    /// Whether an earlier add or a transaction must end first.
    fn must_wait(&self, add: &Add) -> bool {
        let queue = &self.core.queue;
        let is_contested = |job: &NewJob| {
            (job.id.as_ref()).is_some_and(|id| queue.is_busy(id) || self.is_being_freed(id))
                || job.key.as_ref().is_some_and(|it| queue.intents.has_key(it))
        };
        self.core.committed() < queue.adds_wait_for
            || queue.appending_senders.contains(&add.sender)
            || self.schedules.has_immediate_before(add.arrived_at)
            || add.jobs.iter().any(is_contested)
    }

    /// Whether a crash could still bring back the delayed job that had this id. A new job would then have it too.
    pub(super) fn is_being_freed(&self, id: &JobId) -> bool {
        let entry = self.core.queue.table.id(id);
        let cancelled = entry.filter(|it| matches!(it.named, Named::Cancelled { .. }));
        // The record that cancels the schedule follows that of the id.
        let end = cancelled.and_then(|it| it.group_log).map_or(0, |at| at + 2);
        self.core.committed() < end.min(self.core.group_log.end())
    }

    fn start_add(&mut self, ticket: Ticket, add: &Add) -> Result<(), GroupRefused> {
        let now = self.core.wall();
        if self.core.queue.is_in_doubt || !self.has_queue() {
            return Err(GroupRefused::Closed);
        }
        let senders = &mut self.core.queue.table.senders;
        if !senders.admit(add.sender, add.request, now) {
            return Err(GroupRefused::StaleAdd);
        }
        let appending = self.admit_jobs(ticket, add)?;
        if appending.immediate.is_empty() {
            self.finish_add(appending, Offset::ZERO);
            return Ok(());
        }
        let jobs = appending.immediate.iter();
        let jobs = jobs.filter_map(|(index, tag)| Some((add.jobs.get(*index)?, tag)));
        let batch = batch_of(jobs, now).map_err(|_| GroupRefused::JobsTooLarge)?;
        let append = self.core.name();
        let queue = &mut self.core.queue;
        queue.appending_ids.extend(appending.ids().cloned());
        queue.appending_senders.insert(add.sender);
        queue.appending.insert(append, appending);
        self.core.effects.push(Effect::AppendJobs { append, batch });
        Ok(())
    }

    /// Decides which jobs are new, and changes nothing.
    fn admit_jobs(&self, ticket: Ticket, add: &Add) -> Result<Appending, GroupRefused> {
        let now = self.core.wall();
        let mut appending = Appending {
            ticket,
            sender: add.sender,
            outcomes: Vec::with_capacity(add.jobs.len()),
            immediate: Vec::new(),
            delayed: Vec::new(),
        };
        let mut seen = BTreeSet::new();
        let mut is_behind_transaction = false;
        for (index, job) in add.jobs.iter().enumerate() {
            let stamp = Stamp {
                sender: add.sender,
                request: add.request,
                index: index as u64,
            };
            let is_twice = job.id.as_ref().is_some_and(|id| !seen.insert(id));
            let earlier = self.core.queue.table.senders.find(stamp);
            let known = (earlier.map(|offset| Added::New(offset.map(Offset))))
                .or_else(|| is_behind_transaction.then_some(Added::Elsewhere))
                .or_else(|| is_twice.then_some(Added::Exists))
                .or_else(|| self.why_not_added(job.id.as_ref()?));
            is_behind_transaction |= known == Some(Added::Elsewhere);
            appending.outcomes.push(known.unwrap_or(Added::New(None)));
            if known.is_some() {
                continue;
            }
            self.check_room_for_job()?;
            let tag = JobTag::new(job, &add.owner, Some(stamp));
            match job.due.filter(|due| *due > now).zip(job.id.clone()) {
                Some((due, id)) => {
                    let schedule = self.schedule_of_job(id, due, job, &tag)?;
                    appending.delayed.push((stamp, schedule));
                }
                None => appending.immediate.push((index, tag)),
            }
        }
        Ok(appending)
    }

    fn why_not_added(&self, id: &JobId) -> Option<Added> {
        match self.locate(id) {
            Place::Recurring => Some(Added::Recurs),
            Place::Named(Named::Elsewhere { .. }) => Some(Added::Elsewhere),
            place @ (Place::Scheduled { .. } | Place::Named(_) | Place::Nowhere) => {
                self.taken_by(place).map(|_| Added::Exists)
            }
        }
    }

    pub(super) fn check_room_for_job(&self) -> Result<(), GroupRefused> {
        let limit = limits::QUEUE_JOBS_MAX;
        match self.core.queue.table.len() < limit {
            true => Ok(()),
            false => Err(GroupRefused::QueueFull { limit }),
        }
    }

    pub(super) fn schedule_of_job(
        &self,
        id: JobId,
        due: TimeMs,
        job: &NewJob,
        tag: &JobTag,
    ) -> Result<NewSchedule, GroupRefused> {
        let now = self.core.wall();
        self.schedules.admit(&id, now, due)?;
        let batch = batch_of([(job, tag)], now).map_err(|_| GroupRefused::JobsTooLarge)?;
        let batch = batch.freeze();
        Ok(NewSchedule { id, due, batch })
    }

    pub(in crate::groups) fn jobs_appended(
        &mut self,
        append: u64,
        outcome: Result<Offset, AppendRefused>,
    ) {
        let queue = &mut self.core.queue;
        let Some(appending) = queue.appending.remove(&append) else {
            return;
        };
        queue.appending_senders.remove(&appending.sender);
        for id in appending.ids() {
            queue.appending_ids.remove(id);
        }
        let refused = match outcome {
            Ok(first) => return self.finish_add(appending, first),
            Err(AppendRefused::OutcomeUnknown) => {
                queue.is_in_doubt = true;
                GroupRefused::OutcomeUnknown
            }
            Err(AppendRefused::StorageFull) => GroupRefused::StorageFull,
            Err(_) => GroupRefused::Closed,
        };
        self.refuse(appending.ticket, refused);
    }

    fn finish_add(&mut self, appending: Appending, first: Offset) {
        let mut outcomes = appending.outcomes;
        let needs_group_log = appending.immediate.len() < outcomes.len();
        for ((index, tag), offset) in appending.immediate.into_iter().zip(first.0..) {
            self.index(offset, tag);
            if let Some(outcome) = outcomes.get_mut(index) {
                *outcome = Added::New(Some(Offset(offset)));
            }
        }
        for (stamp, schedule) in appending.delayed {
            let now = self.core.wall();
            self.core.queue.table.senders.note(stamp, None, now);
            self.schedule_job(schedule);
        }
        let answer = GroupReply::Queue(QueueReply::Added(outcomes));
        match needs_group_log {
            true => self.core.answer(appending.ticket, answer),
            false => self.core.answer_now(appending.ticket, answer),
        }
    }

    pub(super) fn schedule_job(&mut self, schedule: NewSchedule) {
        self.retire(&schedule.id);
        self.schedules.add_reserved(&mut self.core, vec![schedule]);
    }

    /// Notes a job that is in the stream. Call it in the order of the offsets.
    pub(in crate::groups) fn index(&mut self, offset: u64, tag: JobTag) {
        if !self.has_queue() {
            return;
        }
        let now = self.core.wall();
        let queue = &mut self.core.queue;
        if !queue.is_in_doubt {
            queue.indexed = queue.indexed.max(offset + 1);
        }
        if let Some(stamp) = tag.stamp {
            queue.table.senders.note(stamp, Some(offset), now);
        }
        let Some(id) = tag.id else { return };
        // Recovery may read jobs again whose ids were saved.
        let known = queue.table.id(&id).map(|entry| entry.named);
        if matches!(known, Some(Named::InStream { offset: later, .. }) if later >= offset) {
            return;
        }
        if known.is_some() {
            self.retire(&id);
        }
        let expires = tag.expires;
        let queue = &mut self.core.queue;
        queue.waits.wake(JobName::Id(id.clone()));
        let named = Named::InStream { offset, expires };
        queue.table.set_id(id, named, None);
        queue.unsaved.push(offset);
        // A worker may have finished the job already.
        if self.tracked().any(|group| group.fold.has_passed(offset)) {
            self.for_tracked(|group, core| group.note_ends(core, offset..=offset, None));
        }
        if self.core.queue.unsaved.len() >= limits::UNSAVED_IDS_MAX {
            self.core.save_index();
        }
    }

    /// Ends the job that had this id for good, because a new one replaces it. Its dead letter could otherwise be
    /// redriven.
    pub(super) fn retire(&mut self, id: &JobId) {
        let named = self.core.queue.table.id(id).map(|entry| entry.named);
        if let Some(Named::InStream { offset, .. }) = named {
            self.for_tracked(|group, core| group.end_unless_ended(core, offset));
        }
    }
}

impl Core {
    /// Writes the ids, senders and marks that only memory has.
    pub(super) fn save_index(&mut self) {
        for offset in std::mem::take(&mut self.queue.unsaved) {
            let table = &self.queue.table;
            if let Some(id) = table.by_offset.get(&offset).cloned()
                && let Some(entry) = table.id(&id)
            {
                self.write_queue(id.as_bytes(), &QueueRecord::Id(entry.named));
            }
        }
        let senders = self.queue.table.senders.take_unsaved();
        let index = self.queue.table.index(self.queue.indexed, senders);
        self.write_queue(&[], &index);
    }

    /// Stores what an id stands for.
    pub(super) fn write_id(&mut self, id: &JobId, named: Named) {
        // Recovery must not take an earlier job with this id for a later one.
        if self.queue.table.saved < self.queue.indexed {
            self.save_index();
        }
        self.write_queue(id.as_bytes(), &QueueRecord::Id(named));
        self.queue.waits.wake(JobName::Id(id.clone()));
    }

    /// Notes that the schedule at this offset of the group log is being cancelled.
    pub(in crate::groups) fn note_cancelled(&mut self, id: &JobId, schedule: u64) {
        self.queue.waits.wake(JobName::Id(id.clone()));
        if self.queue.table.is_tracking() {
            let (at, schedule) = (self.wall(), Some(schedule));
            self.write_id(id, Named::Cancelled { at, schedule });
        }
    }
}
