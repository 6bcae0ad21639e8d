//! Pauses groups, and lists, inspects, retries and cancels their jobs.

use std::ops::Bound;
use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::core::{Core, Settled};
use super::fold::{Open, Phase};
use super::group::Group;
use super::log::Change;
use super::ranges::Run;
use super::request::{
    GroupName, GroupRefused, GroupReply, Holder, Item, Outcome, SettleRefused, Ticket,
};
use super::settle::{RecordState, at_once, shortened};
use super::{Groups, limits};

/// The state of a job in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// No attempt counts yet.
    Waiting,
    Running,
    /// An attempt failed or lost its claim, and another will follow.
    Retrying,
    Done,
    Dead,
    /// The job was cancelled, or its dead letter was discarded.
    Cancelled,
    /// The job will not run, but the group no longer knows how it ended.
    Forgotten,
    /// The offset holds no record.
    Absent,
    /// A queue's job is not due yet.
    Scheduled,
    /// A queue's job did not start in time.
    Expired,
}

impl JobState {
    /// Whether the job runs, or will run without anybody's help.
    pub(super) fn is_unfinished(self) -> bool {
        matches!(
            self,
            Self::Scheduled | Self::Waiting | Self::Running | Self::Retrying
        )
    }
}

/// An operation on one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    /// Changes nothing.
    Inspect,
    /// Ends the delay of a retrying job.
    Retry,
    /// Finishes a waiting, retrying or running job.
    Cancel,
}

/// A job's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobView {
    pub offset: Offset,
    pub state: JobState,
    /// The attempts so far, including a running one. Only unfinished jobs and dead letters keep their count.
    pub attempts: u32,
    /// The last error, or a dead letter's reason.
    pub error: Option<Arc<str>>,
    /// The [`Holder::member`] that runs the job.
    pub member: Option<Arc<[u8]>>,
    /// By the wall clock, when a running job was claimed, a retrying one is due, or a dead one was set aside.
    pub at: Option<TimeMs>,
    /// The receipt with which a worker finished the job.
    pub receipt: Option<u64>,
}

impl JobView {
    pub(super) fn new(offset: u64, state: JobState) -> Self {
        Self {
            offset: Offset(offset),
            state,
            attempts: 0,
            error: None,
            member: None,
            at: None,
            receipt: None,
        }
    }
}

impl Groups {
    pub(super) fn set_paused(&mut self, ticket: Ticket, name: GroupName, is_paused: bool) {
        if !is_paused && self.find(&name).is_none() {
            let description = self.unused(name).describe(&self.core);
            return self
                .core
                .answer(ticket, GroupReply::Description(description));
        }
        self.with_group(ticket, &name, |group, core| {
            group.inheritance.has_own_pause = true;
            if group.fold.notes.is_paused != is_paused {
                group.configure(core, &Change::Paused(is_paused));
            }
            core.answer(ticket, GroupReply::Description(group.describe(core)));
            group.serve(core);
        });
    }

    pub(super) fn list_jobs(
        &mut self,
        ticket: Ticket,
        name: &GroupName,
        state: JobState,
        after: Option<Offset>,
        limit: u32,
    ) {
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.0));
        let mut jobs = Vec::new();
        if let Some((group, core)) = self.find(name) {
            let open = group.fold.open.range((from, Bound::Unbounded));
            let found = open.filter(|(_, open)| open.job_state() == state);
            let views = found.map(|(offset, open)| group.open_job(core, *offset, open));
            jobs.extend(views.take(limit + 1));
        }
        let more = jobs.len() > limit;
        jobs.truncate(limit);
        self.core.answer(ticket, GroupReply::Jobs { jobs, more });
    }

    pub(super) fn act_on_job(
        &mut self,
        ticket: Ticket,
        name: GroupName,
        offset: u64,
        action: JobAction,
    ) {
        // Only a cancellation creates the group.
        if action != JobAction::Cancel && self.find(&name).is_none() {
            let job = self.unused(name).job(&self.core, offset);
            return self.core.answer(ticket, GroupReply::Job(job));
        }
        self.with_group(ticket, &name, |group, core| {
            let job = match action {
                JobAction::Inspect => Ok(group.job(core, offset)),
                JobAction::Retry => Ok(group.retry_now(core, offset)),
                JobAction::Cancel => group.cancel(core, offset),
            };
            core.answer(
                ticket,
                job.map_or_else(GroupReply::Refused, GroupReply::Job),
            );
            group.serve(core);
        });
    }
}

impl Group {
    pub(super) fn job(&self, core: &Core, offset: u64) -> JobView {
        if let Some(open) = self.fold.open.get(&offset) {
            return self.open_job(core, offset, open);
        }
        if let Some(letter) = self.fold.dead_letters.get(&offset) {
            return JobView {
                attempts: letter.attempts,
                error: Some(Arc::clone(&letter.reason)),
                at: Some(letter.at),
                ..JobView::new(offset, JobState::Dead)
            };
        }
        let notes = &self.fold.notes;
        let receipt = notes.receipts.get(&offset).copied();
        let state = if notes.cancelled.contains(offset) {
            JobState::Cancelled
        } else if receipt.is_some() {
            JobState::Done
        } else if offset < core.moment.start.0 {
            JobState::Forgotten
        } else if is_absent(core, Offset(offset)) {
            JobState::Absent
        } else if !self.fold.has_passed(offset) {
            JobState::Waiting
        } else if offset < notes.known_from {
            JobState::Forgotten
        } else {
            JobState::Done
        };
        JobView {
            receipt,
            ..JobView::new(offset, state)
        }
    }

    fn open_job(&self, core: &Core, offset: u64, open: &Open) -> JobView {
        let mut job = JobView::new(offset, open.job_state());
        job.attempts = open.attempts;
        job.error = self.fold.notes.errors.get(&offset).cloned();
        match open.state {
            Phase::Claimed(lease) => {
                job.member = core.lease_of(lease).and_then(|lease| lease.worker());
                job.at = open.claimed_at;
            }
            Phase::Reserved(_) => {
                let claim = self.parked.get(&offset);
                job.member = claim.and_then(|claim| claim.holder.member.clone());
                job.at = open.claimed_at;
            }
            Phase::Resting(due) => job.at = Some(core.wall().plus(due.since(core.now()))),
            Phase::Owed | Phase::Fetching(_) | Phase::Burying => {}
        }
        job
    }

    fn retry_now(&mut self, core: &mut Core, offset: u64) -> JobView {
        if let Some(&Open {
            state: Phase::Resting(_),
            attempts,
            ..
        }) = self.fold.open.get(&offset)
        {
            self.leave(core, offset);
            self.commit(core, &Change::Redelivered(vec![(offset, attempts)]));
            self.owe(core, [offset]);
        }
        self.job(core, offset)
    }

    fn cancel(&mut self, core: &mut Core, offset: u64) -> Result<JobView, GroupRefused> {
        let job = self.job(core, offset);
        let is_open = self.fold.open.contains_key(&offset);
        if !is_open && job.state != JobState::Waiting {
            return Ok(job);
        }
        if self.parked.contains_key(&offset) {
            return Err(GroupRefused::Reserved);
        }
        let limit = limits::AHEAD_RANGES_MAX;
        if !is_open && self.fold.ahead.len() >= limit {
            return Err(GroupRefused::TooManyCancelled { limit });
        }
        self.leave(core, offset);
        let run = Run {
            start: offset,
            count: 1,
        };
        self.configure(core, &Change::Cancelled(vec![run]));
        Ok(JobView::new(offset, JobState::Cancelled))
    }

    /// Marks dead letters that are being discarded as cancelled, so that they do not count as done. After a backward
    /// seek, a dead letter's record may be due again, and is then left as it is.
    pub(super) fn cancel_dead_letters(&mut self, core: &mut Core, letters: &[Run]) {
        let mut runs = Vec::new();
        for offset in letters.iter().copied().flat_map(Run::offsets) {
            if self.fold.has_passed(offset) && !self.fold.open.contains_key(&offset) {
                Run::add(&mut runs, offset);
            }
        }
        if !runs.is_empty() {
            self.commit(core, &Change::Cancelled(runs));
        }
    }

    /// Stores the error of a job that will be retried.
    pub(super) fn store_error(&mut self, core: &mut Core, offset: u64, error: &Arc<str>) {
        let bytes_max = if core.error_bytes < limits::LONG_REASONS_BYTES_MAX {
            limits::REASON_BYTES_MAX
        } else {
            limits::SHORT_ERROR_BYTES_MAX
        };
        let error = shortened(Arc::clone(error), bytes_max);
        self.commit(core, &Change::Failed { offset, error });
    }

    /// Acknowledges records, and stores the receipt with each that was unfinished.
    pub(super) fn finish_with_receipt(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
        receipt: u64,
    ) -> Settled {
        let mut results = Vec::with_capacity(items.len());
        for &item in items {
            results.push(match self.record_state(core, item, holder) {
                Ok(RecordState::Claimed(_) | RecordState::Open(_)) => {
                    let offset = item.offset.0;
                    self.leave(core, offset);
                    self.commit(core, &Change::Receipt { offset, receipt });
                    Ok(Outcome::Done)
                }
                Ok(RecordState::Done) => Ok(Outcome::Done),
                Ok(RecordState::Inherited) => Err(SettleRefused::NotHandedOut),
                Err(refused) => Err(refused),
            });
        }
        at_once(core, results)
    }
}

impl Open {
    pub(super) fn job_state(&self) -> JobState {
        match self.state {
            Phase::Claimed(_) | Phase::Reserved(_) | Phase::Burying => JobState::Running,
            Phase::Owed | Phase::Fetching(_) if self.attempts == 0 => JobState::Waiting,
            Phase::Owed | Phase::Fetching(_) | Phase::Resting(_) => JobState::Retrying,
        }
    }
}

/// Whether an offset is known to hold no record. The group does not know every marker and aborted record.
fn is_absent(core: &Core, offset: Offset) -> bool {
    let moment = &core.moment;
    offset.0 >= core.stream_end()
        || (moment.visible_end..moment.tail).contains(&offset)
        || core.skipped.iter().any(|range| range.contains(&offset))
}
