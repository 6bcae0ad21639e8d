//! The calls that add a queue's jobs, and that find, cancel, list and adopt them.

use std::sync::Arc;

use felix_engine::groups::{
    Added, AdoptedJob, GroupName, GroupReply, GroupRequest, JobName, JobPart, JobState, QueueCall,
    QueueReply, QueueRequest,
};
use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    self as wire, AddedJob, JOBS_PER_ADD_MAX, ListedJob, QueueAdd, QueueAdded, QueueAdopt,
    QueueAdopted, QueueCancel, QueueGet, QueueGot, QueueList, QueueListed,
};

use super::jobs::{status, wire_state};
use super::{Context, GroupCall, Prepared, page};
use crate::clock::now;
use crate::operations::groups::errors::mismatch;
use crate::operations::groups::name;
use crate::operations::groups::queues::{bad_job, check_home, job_id, job_name, new_job};
use crate::operations::groups::schedule::id_text;
use crate::operations::kafka::shards::list;
use crate::operations::permissions::{JobAccess, only_for};

impl GroupCall for QueueAdd {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        check_count(self.jobs.len())?;
        let now = now();
        let jobs = self.jobs.iter().map(|job| new_job(context.spec, job, now));
        let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
        for id in jobs.iter().filter_map(|job| job.id.as_ref()) {
            check_home(context.spec, id, self.shard)?;
        }
        let call = QueueCall::Add {
            sender: self.sender,
            request: self.request,
            owner: Arc::clone(&context.client.principal.subject),
            jobs,
        };
        let request = request(name(self.group.as_str())?, self.keep_ms, call);
        Ok(Prepared::new::<Self>(self.shard, request, |answer| {
            let GroupReply::Queue(QueueReply::Added(outcomes)) = answer else {
                return Err(mismatch());
            };
            let jobs = list(outcomes.into_iter().map(added))?;
            Ok(QueueAdded { jobs })
        }))
    }
}

fn added(outcome: Added) -> AddedJob {
    let (outcome, offset) = match outcome {
        Added::New(offset) => (AddedJob::ADDED, offset.map(|offset| offset.0)),
        Added::Exists => (AddedJob::EXISTS, None),
        Added::Elsewhere => (AddedJob::ELSEWHERE, None),
        Added::Recurs => (AddedJob::RECURS, None),
    };
    AddedJob { outcome, offset }
}

impl GroupCall for QueueGet {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let call = match job_name(self.id.as_ref(), self.offset)? {
            JobName::Id(id) if self.only_taken => QueueCall::IsTaken(id),
            JobName::Offset(_) if self.only_taken => {
                return Err(bad_job("only an id can be taken"));
            }
            job @ (JobName::Id(_) | JobName::Offset(_)) => QueueCall::Get {
                job,
                only_for: context.only_for(&group, JobAccess::See),
                wait_ms: self.wait_ms.into(),
                part: match (self.wants_result, self.wants_progress) {
                    (true, _) => JobPart::Result,
                    (false, true) => JobPart::Progress,
                    (false, false) => JobPart::Nothing,
                },
            },
        };
        let request = request(group, None, call);
        Ok(Prepared::new::<Self>(self.shard, request, got))
    }
}

impl GroupCall for QueueCancel {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let group = name(self.group.as_str())?;
        let call = QueueCall::Cancel {
            job: job_name(self.id.as_ref(), self.offset)?,
            only_for: context.only_for(&group, JobAccess::Cancel),
        };
        let request = request(group, None, call);
        Ok(Prepared::new::<Self>(self.shard, request, got))
    }
}

fn got(answer: GroupReply) -> Result<QueueGot, Failure> {
    let GroupReply::Queue(QueueReply::Job(found)) = answer else {
        return Err(mismatch());
    };
    Ok(QueueGot {
        job: status(&found.view),
        elsewhere: found.elsewhere,
        has_result: found.has_result,
        value: found.value,
    })
}

impl GroupCall for QueueList {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        let call = QueueCall::List {
            state: listed_state(self.state)?,
            after: self.after.map(Offset),
            limit: page(self.limit),
        };
        let request = request(name(self.group.as_str())?, None, call);
        let shards = context.spec.shards;
        Ok(Prepared::new::<Self>(self.shard, request, move |answer| {
            let GroupReply::Queue(QueueReply::Listed { jobs, next }) = answer else {
                return Err(mismatch());
            };
            let jobs = list(jobs.iter().map(|(view, id)| ListedJob {
                job: status(view),
                id: id.as_ref().map(id_text),
            }))?;
            let next = next.map(|offset| offset.0);
            Ok(QueueListed { shards, jobs, next })
        }))
    }
}

fn listed_state(state: wire::JobState) -> Result<JobState, Failure> {
    use JobState::{Cancelled, Dead, Done, Expired, Retrying, Running, Scheduled, Waiting};
    let listed = [
        Scheduled, Waiting, Running, Retrying, Done, Dead, Cancelled, Expired,
    ];
    let found = listed.into_iter().find(|it| wire_state(*it) == state);
    found.ok_or_else(|| {
        let message = format!("`state` is {state}, but such jobs cannot be listed");
        Failure::new(Code::InvalidRequest, message).with_reason("bad_job_state")
    })
}

impl GroupCall for QueueAdopt {
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure> {
        check_count(self.jobs.len())?;
        let jobs = self
            .jobs
            .iter()
            .map(|job| adopted(job, context.spec.shards));
        let call = QueueCall::Adopt(jobs.collect::<Result<_, _>>()?);
        let request = request(name(self.group.as_str())?, self.keep_ms, call);
        let reply = |_| Ok(QueueAdopted {});
        Ok(Prepared::new::<Self>(self.shard, request, reply))
    }
}

fn adopted(job: wire::AdoptedJob, shards: u32) -> Result<AdoptedJob, Failure> {
    let elsewhere = job.elsewhere.map(|shard| {
        let shard = u32::try_from(shard).ok().filter(|shard| *shard < shards);
        shard.ok_or_else(|| bad_job("`elsewhere` is not a shard of the queue"))
    });
    Ok(AdoptedJob {
        id: job.id.as_ref().map(job_id).transpose()?,
        offset: job.offset.map(Offset),
        elsewhere: elsewhere.transpose()?,
        attempts: job.attempts,
        kept_ms: job.kept_ms,
        result: (job.has_result != 0).then_some(job.result),
        progress: job.progress,
    })
}

impl Context<'_> {
    fn only_for(&self, group: &GroupName, access: JobAccess) -> Option<Arc<str>> {
        only_for(&self.client.principal, &self.spec.id, group, access)
    }
}

fn request(group: GroupName, keep_ms: Option<u64>, call: QueueCall) -> GroupRequest {
    GroupRequest::Queue(Box::new(QueueRequest {
        group,
        keep_ms,
        call,
    }))
}

fn check_count(count: usize) -> Result<(), Failure> {
    if count <= JOBS_PER_ADD_MAX {
        return Ok(());
    }
    let message = format!("{count} jobs at once are over the limit of {JOBS_PER_ADD_MAX}");
    Err(Failure::new(Code::InvalidRequest, message).with_reason("too_many"))
}
