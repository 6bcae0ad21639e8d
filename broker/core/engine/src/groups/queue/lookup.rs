//! Finds one job, to answer for it, to wait for its end or to cancel it.
//!
//! A lookup starts over after each read and each wait, because the job may have changed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::records::Named;
use super::{
    Deferred, Ended, Ending, FoundJob, JobId, JobName, JobPart, JobTag, Queue, QueueReply,
};
use crate::groups::core::{Core, Reading, Timer};
use crate::groups::group::Group;
use crate::groups::{
    GroupName, GroupRefused, GroupReply, Groups, JobState, JobView, LogKind, RecordRead,
    RecordToRead, Ticket, limits, log, owner_of,
};

/// The offset in the view of a job that is not in the stream.
const NO_OFFSET: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Lookup {
    group: GroupName,
    job: JobName,
    only_for: Option<Arc<str>>,
    action: Action,
    /// The record that has shown the caller to be the owner.
    owned: Option<JobRecord>,
    /// A progress or a result that was read, with its offset in the group log.
    value: Option<(u64, Bytes)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get { deadline: TimeMs, part: JobPart },
    IsTaken,
    Cancel,
}

/// Where the job with some id is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Scheduled {
        due: TimeMs,
        group_log: u64,
        is_firing: bool,
    },
    Recurring,
    Named(Named),
    Nowhere,
}

/// Where a job's record can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobRecord {
    Stream(u64),
    Copy(u64),
    Schedule(u64),
}

/// A job, and the records that say more about it.
struct Sighting {
    job: FoundJob,
    record: Option<JobRecord>,
    progress: Option<u64>,
    result: Option<u64>,
}

/// A lookup that waits for a read.
#[derive(Debug)]
pub(in crate::groups) struct JobRead {
    pub(in crate::groups) ticket: Ticket,
    lookup: Lookup,
    wanted: Wanted,
}

#[derive(Clone, Copy, Debug)]
enum Wanted {
    Owner(JobRecord),
    Value(u64),
}

/// The lookups that wait for their jobs to end.
#[derive(Debug, Default)]
pub(super) struct Waits {
    lookups: BTreeMap<Ticket, (JobName, Lookup)>,
    by_job: BTreeSet<(JobName, Ticket)>,
    woken: Vec<Ticket>,
}

impl Lookup {
    pub(super) fn new(
        group: GroupName,
        job: JobName,
        only_for: Option<Arc<str>>,
        action: Action,
    ) -> Self {
        Self {
            group,
            job,
            only_for,
            action,
            owned: None,
            value: None,
        }
    }
}

impl Sighting {
    fn of(view: JobView, record: Option<JobRecord>) -> Self {
        let job = FoundJob {
            view,
            elsewhere: None,
            has_result: false,
            value: None,
        };
        Self {
            job,
            record,
            progress: None,
            result: None,
        }
    }

    fn outside(state: JobState, at: Option<TimeMs>, schedule: Option<u64>) -> Self {
        let view = JobView {
            at,
            ..JobView::new(NO_OFFSET, state)
        };
        Self::of(view, schedule.map(JobRecord::Schedule))
    }

    fn absent() -> Self {
        Self::outside(JobState::Absent, None, None)
    }

    fn stored(&self, part: JobPart) -> Option<u64> {
        match part {
            JobPart::Nothing => None,
            JobPart::Progress => self.progress,
            JobPart::Result => self.result,
        }
    }
}

impl Waits {
    fn tickets(&self, job: JobName) -> Vec<Ticket> {
        let waiting = (job.clone(), Ticket(0))..=(job, Ticket(u64::MAX));
        self.by_job.range(waiting).map(|(_, it)| *it).collect()
    }

    pub(super) fn wake(&mut self, job: JobName) {
        if !self.lookups.is_empty() {
            self.woken.extend(self.tickets(job));
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.woken.extend(self.lookups.keys());
    }

    /// Gives a result to those who wait for it, which saves them a read.
    pub(super) fn offer(&mut self, ended: &Ended, group_log: u64) {
        let Some(Some(result)) = &ended.result else {
            return;
        };
        for ticket in self.tickets(JobName::Offset(Offset(ended.offset))) {
            if let Some((_, lookup)) = self.lookups.get_mut(&ticket) {
                lookup.value = Some((group_log, result.clone()));
            }
        }
    }

    pub(super) fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.lookups.into_keys()
    }
}

impl Queue {
    /// Whether no group's change can concern the queue.
    pub(in crate::groups) fn is_unused(&self) -> bool {
        !self.table.is_tracking() && self.waits.lookups.is_empty()
    }

    /// Whether a new job is about to get the id of the job at this offset.
    pub(in crate::groups) fn is_replacing(&self, offset: u64) -> bool {
        let id = self.table.by_offset.get(&offset);
        id.is_some_and(|id| self.is_busy(id))
    }

    /// Whether an append or a transaction is about to give this id to a job.
    pub(super) fn is_busy(&self, id: &JobId) -> bool {
        self.appending_ids.contains(id) || self.intents.takes(id)
    }
}

impl Core {
    pub(super) fn take_wait(&mut self, ticket: Ticket) -> Option<Lookup> {
        let (job, lookup) = self.queue.waits.lookups.remove(&ticket)?;
        self.queue.waits.by_job.remove(&(job, ticket));
        if let Action::Get { deadline, .. } = lookup.action {
            self.clear_timer(deadline, Timer::Job(ticket));
        }
        Some(lookup)
    }
}

impl Group {
    /// A job's status, with what the table knows of its end.
    pub(in crate::groups) fn job_with_end(&self, core: &Core, offset: u64) -> JobView {
        let outcome = core.queue.table.outcome(&self.name, offset);
        match outcome.and_then(|it| it.end) {
            Some(end) => JobView {
                attempts: end.stored.attempts,
                at: Some(end.at),
                ..JobView::new(offset, end.how.state())
            },
            None => self.job(core, offset),
        }
    }

    fn sight(&self, core: &Core, offset: u64) -> Sighting {
        let view = self.job_with_end(core, offset);
        let outcome = core.queue.table.outcome(&self.name, offset);
        let (progress, end) = outcome.map_or((None, None), |it| (it.progress, it.end));
        let progress = progress.filter(|it| it.attempts == view.attempts);
        let copy = end.map_or_else(|| self.copy_of(offset), |end| end.copy);
        let record = copy.map_or(JobRecord::Stream(offset), JobRecord::Copy);
        let mut sighting = Sighting::of(view, Some(record));
        sighting.job.has_result = end.is_some_and(|end| end.has_result);
        sighting.progress = progress.map(|it| it.group_log);
        sighting.result = end.filter(|it| it.has_value).map(|it| it.stored.group_log);
        sighting
    }
}

impl Groups {
    pub(super) fn locate(&self, id: &JobId) -> Place {
        if self.schedules.recurs(id) {
            return Place::Recurring;
        }
        if let Some((due, group_log)) = self.schedules.due_at(id).zip(self.schedules.offset_of(id))
        {
            return Place::Scheduled {
                due,
                group_log,
                is_firing: self.schedules.is_appending(id),
            };
        }
        let entry = self.core.queue.table.id(id);
        entry.map_or(Place::Nowhere, |entry| Place::Named(entry.named))
    }

    /// Waiting if an unfinished job holds an id, and done if a job that succeeded does.
    pub(super) fn taken_by(&self, place: Place) -> Option<JobState> {
        let offset = match place {
            Place::Scheduled { .. } => return Some(JobState::Waiting),
            Place::Named(Named::InStream { offset, .. }) => offset,
            Place::Recurring | Place::Named(_) | Place::Nowhere => return None,
        };
        let states = || (self.tracked()).map(|it| it.job_with_end(&self.core, offset).state);
        if states().any(JobState::is_unfinished) {
            return Some(JobState::Waiting);
        }
        let has_failed = |it| {
            matches!(
                it,
                JobState::Dead
                    | JobState::Cancelled
                    | JobState::Expired
                    | JobState::Forgotten
                    | JobState::Absent
            )
        };
        (!states().any(has_failed)).then_some(JobState::Done)
    }

    /// Whether a plain schedule with this id would replace an unfinished job.
    pub(in crate::groups) fn is_job_id(&self, id: &JobId) -> bool {
        let queue = &self.core.queue;
        let named = queue.table.id(id).map(|entry| Place::Named(entry.named));
        queue.is_busy(id) || named.and_then(|it| self.taken_by(it)) == Some(JobState::Waiting)
    }

    /// Whether a recurring schedule with this id would replace or hide a queue's job.
    pub(in crate::groups) fn knows_job(&self, id: &JobId) -> bool {
        match self.locate(id) {
            Place::Scheduled { .. } => self.core.queue.table.is_tracking(),
            Place::Named(Named::InStream { .. } | Named::Elsewhere { .. }) => true,
            Place::Named(Named::Cancelled { .. }) | Place::Nowhere => self.core.queue.is_busy(id),
            Place::Recurring => false,
        }
    }

    pub(super) fn place_of(&self, job: &JobName) -> Place {
        match job {
            JobName::Id(id) => self.locate(id),
            JobName::Offset(Offset(offset)) => Place::Named(Named::InStream {
                offset: *offset,
                expires: None,
            }),
        }
    }

    fn sight(&self, name: &GroupName, place: Place) -> Sighting {
        match place {
            Place::Scheduled { due, group_log, .. } if due > self.core.wall() => {
                Sighting::outside(JobState::Scheduled, Some(due), Some(group_log))
            }
            Place::Scheduled { group_log, .. } => {
                Sighting::outside(JobState::Waiting, None, Some(group_log))
            }
            Place::Named(Named::InStream { offset, .. }) => match self.group_named(name) {
                Some(group) => group.sight(&self.core, offset),
                None => self.unused(name.clone()).sight(&self.core, offset),
            },
            Place::Named(Named::Cancelled { at, schedule }) => {
                Sighting::outside(JobState::Cancelled, Some(at), schedule)
            }
            Place::Named(Named::Elsewhere { shard, .. }) => {
                let mut sighting = Sighting::absent();
                sighting.job.elsewhere = Some(shard);
                sighting
            }
            Place::Recurring | Place::Nowhere => Sighting::absent(),
        }
    }

    pub(super) fn look_up(&mut self, ticket: Ticket, lookup: Lookup) {
        if self.core.queue.is_in_doubt {
            return self.refuse(ticket, GroupRefused::Closed);
        }
        let place = self.place_of(&lookup.job);
        let is_busy = matches!(&lookup.job, JobName::Id(id) if self.core.queue.is_busy(id));
        let is_firing = matches!(place, Place::Scheduled { is_firing, .. } if is_firing);
        if is_busy || (is_firing && lookup.action == Action::Cancel) {
            let deferred = &mut self.core.queue.deferred;
            return deferred.push((ticket, Deferred::Lookup(lookup)));
        }
        let sighting = self.sight(&lookup.group, place);
        let state = sighting.job.view.state;
        if lookup.only_for.is_some() && !matches!(state, JobState::Absent | JobState::Forgotten) {
            match sighting.record {
                None => return self.refuse(ticket, GroupRefused::NotJobOwner),
                Some(record) if lookup.owned != Some(record) => {
                    return self.read_for(ticket, lookup, Wanted::Owner(record));
                }
                Some(_) => {}
            }
        }
        match lookup.action {
            Action::IsTaken => {
                let state = self.taken_by(place).unwrap_or(JobState::Absent);
                let mut job = Sighting::outside(state, None, None).job;
                job.elsewhere = sighting.job.elsewhere;
                self.answer_job(ticket, job);
            }
            Action::Cancel if state.is_unfinished() => match self.cancel_job(&lookup, place) {
                Ok(()) => {
                    let cancelled = self.sight(&lookup.group, self.place_of(&lookup.job));
                    self.answer_job(ticket, cancelled.job);
                }
                Err(refused) => self.refuse(ticket, refused),
            },
            Action::Cancel => self.answer_job(ticket, sighting.job),
            Action::Get { deadline, .. } if state.is_unfinished() && deadline > self.core.now() => {
                self.wait(ticket, lookup, sighting.job.view.offset, deadline);
            }
            Action::Get { part, .. } => self.answer_with_part(ticket, lookup, sighting, part),
        }
    }

    fn answer_with_part(&mut self, ticket: Ticket, lookup: Lookup, of: Sighting, part: JobPart) {
        let value = match (of.stored(part), &lookup.value) {
            (None, _) => None,
            (Some(stored), Some((read, value))) if stored == *read => Some(value.clone()),
            (Some(stored), _) => return self.read_for(ticket, lookup, Wanted::Value(stored)),
        };
        self.answer_job(ticket, FoundJob { value, ..of.job });
    }

    fn answer_job(&mut self, ticket: Ticket, job: FoundJob) {
        let answer = GroupReply::Queue(QueueReply::Job(job));
        self.core.answer(ticket, answer);
    }

    fn cancel_job(&mut self, lookup: &Lookup, place: Place) -> Result<(), GroupRefused> {
        if let (Place::Scheduled { .. }, JobName::Id(id)) = (place, &lookup.job) {
            return self.schedules.cancel(&mut self.core, id).map(drop);
        }
        let Place::Named(Named::InStream { offset, .. }) = place else {
            return Ok(());
        };
        // An owner must not be able to create a group.
        if lookup.only_for.is_some() && !self.core.queue.table.tracks(&lookup.group) {
            return Err(GroupRefused::NotJobOwner);
        }
        self.track(&lookup.group, None)?;
        if let Some((group, core)) = self.find(&lookup.group) {
            if group.parked.contains_key(&offset) {
                return Err(GroupRefused::Reserved);
            }
            group.end(core, offset, Ending::Cancelled);
            group.serve(core);
        }
        Ok(())
    }

    fn wait(&mut self, ticket: Ticket, lookup: Lookup, offset: Offset, deadline: TimeMs) {
        let (waits, limit) = (&mut self.core.queue.waits, limits::JOB_WAITS_MAX);
        if waits.lookups.len() >= limit {
            return self.refuse(ticket, GroupRefused::TooManyWaits { limit });
        }
        let job = match offset.0 {
            NO_OFFSET => lookup.job.clone(),
            _ => JobName::Offset(offset),
        };
        waits.by_job.insert((job.clone(), ticket));
        waits.lookups.insert(ticket, (job, lookup));
        self.core.set_timer(deadline, Timer::Job(ticket));
    }

    pub(super) fn wake_waits(&mut self) {
        for ticket in std::mem::take(&mut self.core.queue.waits.woken) {
            self.end_wait(ticket);
        }
    }

    pub(in crate::groups) fn end_wait(&mut self, ticket: Ticket) {
        if let Some(lookup) = self.core.take_wait(ticket) {
            self.look_up(ticket, lookup);
        }
    }

    fn read_for(&mut self, ticket: Ticket, lookup: Lookup, wanted: Wanted) {
        let (place, at) = match wanted {
            Wanted::Owner(JobRecord::Stream(at)) => (LogKind::Data, at),
            Wanted::Owner(JobRecord::Copy(at) | JobRecord::Schedule(at)) | Wanted::Value(at) => {
                (LogKind::Group, at)
            }
        };
        let read = JobRead {
            ticket,
            lookup,
            wanted,
        };
        let at = Offset(at);
        let wants = vec![RecordToRead { place, at }];
        self.core.read(Reading::Job(Box::new(read)), wants);
    }

    pub(in crate::groups) fn job_was_read(
        &mut self,
        read: JobRead,
        mut found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let JobRead {
            ticket,
            mut lookup,
            wanted,
        } = read;
        let Some((RecordToRead { at: offset, .. }, found)) = found.pop() else {
            return self.refuse(ticket, GroupRefused::Closed);
        };
        let now = self.sight(&lookup.group, self.place_of(&lookup.job));
        match (wanted, found) {
            (Wanted::Value(at), RecordRead::Record(record)) => {
                let Some(value) = log::read_job_value(&record) else {
                    return self.refuse(ticket, GroupRefused::Unreadable { offset });
                };
                // A busy worker could outrun every read, so the progress that was read is good enough.
                let is_progress =
                    matches!(lookup.action, Action::Get { part, .. } if part == JobPart::Progress);
                lookup.value = Some((now.progress.filter(|_| is_progress).unwrap_or(at), value));
            }
            (Wanted::Owner(record), found @ RecordRead::Record(_)) => {
                if owner(record, found).as_deref() != lookup.only_for.as_deref() {
                    return self.refuse(ticket, GroupRefused::NotJobOwner);
                }
                lookup.owned = Some(record);
            }
            (Wanted::Value(at), _) if now.progress != Some(at) && now.result != Some(at) => {}
            (Wanted::Owner(record), _) if now.record != Some(record) => {}
            // Retention has removed the record.
            (Wanted::Owner(_), RecordRead::Nothing) => {
                return self.answer_job(ticket, Sighting::absent().job);
            }
            (_, RecordRead::Nothing | RecordRead::Unreadable) => {
                return self.refuse(ticket, GroupRefused::Unreadable { offset });
            }
        }
        self.look_up(ticket, lookup);
    }
}

fn owner(of: JobRecord, found: RecordRead) -> Option<Arc<str>> {
    match (of, found) {
        (JobRecord::Schedule(_), found) => Some(owner_of(&log::read_schedule(found)?.1)?.into()),
        (_, RecordRead::Record(record)) => Some(JobTag::of(&record)?.owner),
        (_, RecordRead::Nothing | RecordRead::Unreadable) => None,
    }
}
