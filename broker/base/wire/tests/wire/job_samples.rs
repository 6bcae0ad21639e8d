//! One of every call on jobs, and of every reply, in the order of their numbers.

use felix_wire::extension::requests::{
    Ask, Claim, GroupPauseGet, GroupPauseSet, GroupSeekPlan, GroupSeekPlanned, GroupsPaused,
    JobCancel, JobCount, JobCounts, JobFinish, JobFound, JobGet, JobList, JobListed, JobRetry,
    JobState, JobStatus, JobsCounted, List, OffsetRange, Reply, ScheduleFound, ScheduleGet,
    ScheduleRun, Settled,
};
use felix_wire::message::Start;

use crate::samples::Parts;

fn state(p: &Parts) -> JobState {
    if p.set {
        JobState::Retrying
    } else {
        JobState::Running
    }
}

pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let shard = p.narrow;
    let offset = p.wide;
    let incarnation = p.number();
    let attempts = p.narrow;
    vec![
        ScheduleGet {
            shard,
            id: p.text(),
        }
        .into(),
        ScheduleRun {
            shard,
            id: p.text(),
        }
        .into(),
        GroupSeekPlan {
            shard,
            group: p.text(),
            start: Start::Offset(offset),
        }
        .into(),
        JobCount {
            shard,
            group: p.text(),
        }
        .into(),
        GroupPauseGet {
            shard,
            group: p.maybe(p.text()),
        }
        .into(),
        GroupPauseSet {
            shard,
            group: p.text(),
            paused: p.set,
        }
        .into(),
        JobList {
            shard,
            group: p.text(),
            state: state(p),
            limit: p.narrow,
            after: p.number(),
        }
        .into(),
        JobGet {
            shard,
            group: p.text(),
            offset,
            incarnation,
        }
        .into(),
        JobRetry {
            shard,
            group: p.text(),
            offset,
            incarnation,
        }
        .into(),
        JobCancel {
            shard,
            group: p.text(),
            offset,
            incarnation,
        }
        .into(),
        JobFinish {
            shard,
            group: p.text(),
            claim: Claim { offset, attempts },
            receipt: p.wide,
            consumer: p.maybe(p.text()),
            incarnation,
        }
        .into(),
    ]
}

pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    let shards = p.narrow;
    let due = ScheduleFound {
        shards,
        due_ms: p.number(),
    };
    let paused = GroupsPaused {
        shards,
        groups: List::build(p.maybe(p.text())).unwrap(),
    };
    let job = JobStatus {
        offset: p.wide,
        state: state(p),
        attempts: p.narrow,
        at_ms: p.number(),
        worker: p.maybe(p.text()),
        error: p.maybe(p.text()),
        receipt: p.number(),
    };
    let jobs = List::build(p.maybe(job.clone())).unwrap();
    let found = JobFound { job };
    vec![
        Reply::ScheduleGet(due.clone()),
        Reply::ScheduleRun(due),
        Reply::GroupSeekPlan(GroupSeekPlanned {
            offset: p.wide,
            repeated: 1,
            restarted: 2,
            dropped: 3,
            dropped_offsets: List::build(p.maybe(OffsetRange { start: 4, end: 7 })).unwrap(),
        }),
        Reply::JobCount(JobsCounted {
            shards,
            period_ms: p.wide,
            now_ms: p.wide,
            periods: List::build(p.maybe(JobCounts {
                start_ms: p.wide,
                done: 1,
                retried: 2,
                dead: 3,
            }))
            .unwrap(),
        }),
        Reply::GroupPauseGet(paused.clone()),
        Reply::GroupPauseSet(paused),
        Reply::JobList(JobListed {
            shards,
            jobs,
            more: p.set,
        }),
        Reply::JobGet(found.clone()),
        Reply::JobRetry(found.clone()),
        Reply::JobCancel(found),
        Reply::JobFinish(Settled {
            unsettled: List::default(),
        }),
    ]
}
