//! The calls that pause groups, and that list, count and operate on single jobs.

use felix_engine::groups::{GroupReply, GroupRequest, JobAction, JobState, JobView, limits};
use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    self as wire, Answered, GroupPauseGet, GroupPauseSet, GroupsPaused, JobCancel, JobCount,
    JobCounts, JobFound, JobGet, JobList, JobListed, JobRetry, JobStatus, JobsCounted, Text,
};

use super::{Context, GroupCall, Prepared, page};
use crate::clock::now;
use crate::operations::groups::errors::mismatch;
use crate::operations::groups::{consumer_of, name};
use crate::operations::kafka::shards::list;

impl GroupCall for GroupPauseGet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = match &self.group {
            Some(group) => GroupRequest::Describe {
                group: name(group.as_str())?,
            },
            // One page holds every group of a shard.
            None => GroupRequest::List {
                after: None,
                limit: page(0),
            },
        };
        let shards = context.spec.shards;
        let reply = move |answer| paused(answer, shards);
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

impl GroupCall for GroupPauseSet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::SetPaused {
            group: name(self.group.as_str())?,
            is_paused: self.paused,
        };
        let shards = context.spec.shards;
        let reply = move |answer| paused(answer, shards);
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

fn paused(answer: GroupReply, shards: u32) -> Result<GroupsPaused, Failure> {
    let groups = if let GroupReply::Description(group) = answer {
        vec![group]
    } else if let GroupReply::Listed { groups, .. } = answer {
        groups
    } else {
        return Err(mismatch());
    };
    let paused = groups.iter().filter(|group| group.is_paused);
    let groups = list(paused.map(|group| Text::from(group.group.as_str())))?;
    Ok(GroupsPaused { shards, groups })
}

impl GroupCall for JobList {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let request = GroupRequest::Jobs {
            group: name(self.group.as_str())?,
            state: listed_state(self.state)?,
            after: self.after.map(Offset),
            limit: page(self.limit),
        };
        let shards = context.spec.shards;
        Ok(Prepared::new::<Self>(self.shard, request, move |answer| {
            let GroupReply::Jobs { jobs, more } = answer else {
                return Err(mismatch());
            };
            let jobs = list(jobs.iter().map(status))?;
            Ok(JobListed { shards, jobs, more })
        }))
    }
}

fn listed_state(state: wire::JobState) -> Result<JobState, Failure> {
    let mut listed = [JobState::Running, JobState::Retrying].into_iter();
    listed.find(|it| wire_state(*it) == state).ok_or_else(|| {
        let message =
            format!("`state` is {state}, but only running and retrying jobs can be listed");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_job_state")
    })
}

impl GroupCall for JobCount {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let request = GroupRequest::Counts { group };
        let shards = context.spec.shards;
        Ok(Prepared::new::<Self>(self.shard, request, move |answer| {
            let GroupReply::Counts(periods) = answer else {
                return Err(mismatch());
            };
            let periods = periods.iter().map(|(start, counts)| JobCounts {
                start_ms: start.0,
                done: counts.done,
                retried: counts.retried,
                dead: counts.dead,
            });
            Ok(JobsCounted {
                shards,
                period_ms: limits::COUNTS_PERIOD_MS,
                now_ms: now().0,
                periods: list(periods)?,
            })
        }))
    }
}

impl GroupCall for JobGet {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let prepared = on_job::<Self>(self.shard, &self.group, self.offset, JobAction::Inspect)?;
        Ok(prepared.pinned_to(self.incarnation))
    }
}

impl GroupCall for JobRetry {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let prepared = on_job::<Self>(self.shard, &self.group, self.offset, JobAction::Retry)?;
        Ok(prepared.pinned_to(self.incarnation))
    }
}

impl GroupCall for JobCancel {
    fn prepare(&self, _: &Context<'_>) -> Result<Prepared, Failure> {
        let prepared = on_job::<Self>(self.shard, &self.group, self.offset, JobAction::Cancel)?;
        Ok(prepared.pinned_to(self.incarnation))
    }
}

fn on_job<A: Answered<Reply = JobFound>>(
    shard: u32,
    group: &Text,
    offset: u64,
    action: JobAction,
) -> Result<Prepared, Failure> {
    let request = GroupRequest::Job {
        group: name(group.as_str())?,
        offset: Offset(offset),
        action,
    };
    Ok(Prepared::new::<A>(shard, request, |answer| {
        let GroupReply::Job(job) = answer else {
            return Err(mismatch());
        };
        Ok(JobFound { job: status(&job) })
    }))
}

pub(super) fn status(job: &JobView) -> JobStatus {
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

pub(super) fn wire_state(state: JobState) -> wire::JobState {
    match state {
        JobState::Waiting => wire::JobState::Waiting,
        JobState::Running => wire::JobState::Running,
        JobState::Retrying => wire::JobState::Retrying,
        JobState::Done => wire::JobState::Done,
        JobState::Dead => wire::JobState::Dead,
        JobState::Cancelled => wire::JobState::Cancelled,
        JobState::Forgotten => wire::JobState::Forgotten,
        JobState::Absent => wire::JobState::Absent,
        JobState::Scheduled => wire::JobState::Scheduled,
        JobState::Expired => wire::JobState::Expired,
    }
}
