//! Decodes and answers the calls that pause groups and operate on single jobs.

use felix_engine::groups::{
    Description, GroupReply, GroupRequest, JobAction, JobCounts, JobState, JobView, SeekPlan, Verb,
    limits,
};
use felix_model::{Offset, TimeMs};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    self as wire, GroupsPaused, JobFound, JobListed, JobStatus, JobsCounted, List, Reply,
    ScheduleFound, Text,
};
use felix_wire::publish::PublishTooLong;

use super::replies::{Form, Settles, mismatch, too_long};
use super::{Question, Settling, page, question, schedule_id, seek_to};
use crate::clock::now;
use crate::logs::stream::StreamSpec;
use crate::operations::groups::{consumer_of, name};
use crate::protocol::extensions::families::JobCall;
use crate::protocol::stream::StreamState;

/// The kind of reply that a call on jobs gets.
#[derive(Clone, Copy)]
pub(crate) enum JobForm {
    Due(fn(ScheduleFound) -> Reply),
    Paused(fn(GroupsPaused) -> Reply),
    Listed,
    Counted,
    Planned,
    Found(fn(JobFound) -> Reply),
}

/// The incarnation of the stream to which the call's offset belongs, if the call names it.
pub(super) fn incarnation(call: &JobCall) -> Option<u64> {
    match call {
        JobCall::JobGet(call) => call.incarnation,
        JobCall::JobRetry(call) => call.incarnation,
        JobCall::JobCancel(call) => call.incarnation,
        JobCall::JobFinish(call) => call.incarnation,
        JobCall::ScheduleGet(_)
        | JobCall::ScheduleRun(_)
        | JobCall::GroupPauseGet(_)
        | JobCall::GroupPauseSet(_)
        | JobCall::JobCount(_)
        | JobCall::GroupSeekPlan(_)
        | JobCall::JobList(_) => None,
    }
}

pub(super) fn read(
    state: &StreamState,
    spec: &StreamSpec,
    call: JobCall,
) -> Result<Question, Failure> {
    let shards = spec.shards;
    let ask = |shard, request, form| Ok(question(shard, request, Form::Job { shards, form }));
    match call {
        JobCall::ScheduleGet(get) => {
            let id = schedule_id(&get.id)?;
            let form = JobForm::Due(Reply::ScheduleGet);
            ask(get.shard, GroupRequest::FindSchedule { id }, form)
        }
        JobCall::ScheduleRun(run) => {
            let id = schedule_id(&run.id)?;
            let form = JobForm::Due(Reply::ScheduleRun);
            ask(run.shard, GroupRequest::RunSchedule { id }, form)
        }
        JobCall::GroupPauseGet(get) => {
            let request = match get.group.as_ref().map(name).transpose()? {
                Some(group) => GroupRequest::Describe { group },
                // One page holds every group of a shard.
                None => GroupRequest::List {
                    after: None,
                    limit: page(0),
                },
            };
            ask(get.shard, request, JobForm::Paused(Reply::GroupPauseGet))
        }
        JobCall::GroupPauseSet(set) => {
            let request = GroupRequest::SetPaused {
                group: name(&set.group)?,
                is_paused: set.paused,
            };
            ask(set.shard, request, JobForm::Paused(Reply::GroupPauseSet))
        }
        JobCall::JobList(list) => {
            let request = GroupRequest::Jobs {
                group: name(&list.group)?,
                state: listed_state(list.state)?,
                after: list.after.map(Offset),
                limit: page(list.limit),
            };
            ask(list.shard, request, JobForm::Listed)
        }
        JobCall::JobCount(count) => {
            let group = name(&count.group)?;
            ask(
                count.shard,
                GroupRequest::Counts { group },
                JobForm::Counted,
            )
        }
        JobCall::GroupSeekPlan(plan) => {
            let request = GroupRequest::PlanSeek {
                group: name(&plan.group)?,
                to: seek_to(plan.start),
            };
            ask(plan.shard, request, JobForm::Planned)
        }
        JobCall::JobGet(get) => {
            let request = on_job(&get.group, get.offset, JobAction::Inspect)?;
            ask(get.shard, request, JobForm::Found(Reply::JobGet))
        }
        JobCall::JobRetry(retry) => {
            let request = on_job(&retry.group, retry.offset, JobAction::Retry)?;
            ask(retry.shard, request, JobForm::Found(Reply::JobRetry))
        }
        JobCall::JobCancel(cancel) => {
            let request = on_job(&cancel.group, cancel.offset, JobAction::Cancel)?;
            ask(cancel.shard, request, JobForm::Found(Reply::JobCancel))
        }
        JobCall::JobFinish(finish) => {
            let claims = List::build([finish.claim]).map_err(|error| too_long(&error))?;
            let settling = Settling::new(state, &finish.group, &claims, finish.consumer.as_ref())?;
            let receipt = finish.receipt;
            let (request, items) = settling.ask(Verb::Finish { receipt });
            let form = Form::Settled(Settles::Finish, items);
            Ok(question(finish.shard, request, form))
        }
    }
}

fn on_job(group: &Text, offset: u64, action: JobAction) -> Result<GroupRequest, Failure> {
    Ok(GroupRequest::Job {
        group: name(group)?,
        offset: Offset(offset),
        action,
    })
}

fn listed_state(state: wire::JobState) -> Result<JobState, Failure> {
    let mut listed = [JobState::Running, JobState::Retrying].into_iter();
    listed.find(|it| wire_state(*it) == state).ok_or_else(|| {
        let message =
            format!("`state` is {state}, but only running and retrying jobs can be listed");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_job_state")
    })
}

/// Converts a group's answer to a reply of the given form.
pub(super) fn reply(answer: GroupReply, form: JobForm, shards: u32) -> Result<Reply, Failure> {
    let built = match (answer, form) {
        (GroupReply::Due(due), JobForm::Due(reply)) => {
            let due_ms = due.map(|due| due.0);
            Ok(reply(ScheduleFound { shards, due_ms }))
        }
        (GroupReply::Description(group), JobForm::Paused(reply)) => {
            paused(&[group], shards).map(reply)
        }
        (GroupReply::Listed { groups, .. }, JobForm::Paused(reply)) => {
            paused(&groups, shards).map(reply)
        }
        (GroupReply::Jobs { jobs, more }, JobForm::Listed) => List::build(jobs.iter().map(status))
            .map(|jobs| Reply::JobList(JobListed { shards, jobs, more })),
        (GroupReply::Counts(periods), JobForm::Counted) => {
            counted(&periods, shards).map(Reply::JobCount)
        }
        (GroupReply::SeekPlan(plan), JobForm::Planned) => planned(plan).map(Reply::GroupSeekPlan),
        (GroupReply::Job(job), JobForm::Found(reply)) => Ok(reply(JobFound { job: status(&job) })),
        _ => return Err(mismatch()),
    };
    built.map_err(|error| too_long(&error))
}

fn paused(groups: &[Description], shards: u32) -> Result<GroupsPaused, PublishTooLong> {
    let paused = groups.iter().filter(|group| group.is_paused);
    let groups = List::build(paused.map(|group| Text::from(group.group.as_str())))?;
    Ok(GroupsPaused { shards, groups })
}

fn counted(periods: &[(TimeMs, JobCounts)], shards: u32) -> Result<JobsCounted, PublishTooLong> {
    let periods = periods.iter().map(|(start, counts)| wire::JobCounts {
        start_ms: start.0,
        done: counts.done,
        retried: counts.retried,
        dead: counts.dead,
    });
    Ok(JobsCounted {
        shards,
        period_ms: limits::COUNTS_PERIOD_MS,
        now_ms: now().0,
        periods: List::build(periods)?,
    })
}

fn planned(plan: SeekPlan) -> Result<wire::GroupSeekPlanned, PublishTooLong> {
    let ranges = plan
        .dropped_offsets
        .into_iter()
        .map(|it| wire::OffsetRange {
            start: it.start,
            end: it.end,
        });
    Ok(wire::GroupSeekPlanned {
        offset: plan.offset.0,
        repeated: plan.repeated,
        restarted: plan.restarted,
        dropped: plan.dropped,
        dropped_offsets: List::build(ranges)?,
    })
}

fn status(job: &JobView) -> JobStatus {
    JobStatus {
        offset: job.offset.0,
        state: wire_state(job.state),
        attempts: job.attempts,
        at_ms: job.at.map(|at| at.0),
        worker: job.member.as_deref().and_then(consumer_of).map(Text::from),
        error: job.error.as_deref().map(Text::from),
        receipt: job.receipt,
    }
}

fn wire_state(state: JobState) -> wire::JobState {
    match state {
        JobState::Waiting => wire::JobState::Waiting,
        JobState::Running => wire::JobState::Running,
        JobState::Retrying => wire::JobState::Retrying,
        JobState::Done => wire::JobState::Done,
        JobState::Dead => wire::JobState::Dead,
        JobState::Cancelled => wire::JobState::Cancelled,
        JobState::Forgotten => wire::JobState::Forgotten,
        JobState::Absent => wire::JobState::Absent,
    }
}
