//! One of every call on queues, and of every reply, in the order of their numbers.

use felix_wire::extension::requests::{
    AddedJob, AdoptedJob, Ask, Claim, FinishedJob, JobState, JobStatus, JobToAdd, JobWrite, List,
    ListedJob, QueueAdd, QueueAdded, QueueAdopt, QueueAdopted, QueueCancel, QueueFinish, QueueGet,
    QueueGot, QueueList, QueueListed, QueueProgress, Reply, Settled,
};

use crate::samples::Parts;

fn state(p: &Parts) -> JobState {
    if p.set {
        JobState::Expired
    } else {
        JobState::Scheduled
    }
}

fn job_to_add(p: &Parts) -> JobToAdd {
    JobToAdd {
        id: p.maybe(p.text()),
        delay_ms: p.maybe(1),
        at_ms: p.maybe(2),
        expires_ms: p.maybe(3),
        key: p.maybe(p.key()),
        headers: p.headers(),
        value: p.value(),
    }
}

/// The jobs of a transaction, if it has any.
pub(crate) fn job_writes(p: &Parts) -> Option<List<JobWrite>> {
    let write = JobWrite {
        namespace: p.text(),
        stream: p.text(),
        shard: p.narrow,
        group: p.text(),
        kind: JobWrite::POINT,
        job: job_to_add(p),
        offset: p.number(),
        target: 4,
        pointed_to: p.maybe(5),
        keep_ms: p.maybe(6),
        incarnation: p.maybe(7),
        sender: p.maybe(8),
        request: 9,
    };
    p.maybe(List::build([write]).unwrap())
}

pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let shard = p.narrow;
    let claim = || Claim {
        offset: p.wide,
        attempts: p.narrow,
    };
    let finished = FinishedJob {
        claim: claim(),
        result: p.maybe(p.value()),
    };
    let adopted = AdoptedJob {
        id: p.maybe(p.text()),
        offset: p.number(),
        elsewhere: p.maybe(1),
        attempts: 2,
        kept_ms: 3,
        has_result: 1,
        result: p.maybe(p.value()),
        progress: p.maybe(p.key()),
    };
    vec![
        QueueAdd {
            shard,
            group: p.text(),
            sender: p.wide,
            request: 1,
            jobs: List::build(p.maybe(job_to_add(p))).unwrap(),
            keep_ms: p.number(),
        }
        .into(),
        QueueGet {
            shard,
            group: p.text(),
            wait_ms: p.narrow,
            id: p.maybe(p.text()),
            offset: p.number(),
            wants_result: p.set,
            wants_progress: p.set,
            only_taken: p.set,
        }
        .into(),
        QueueCancel {
            shard,
            group: p.text(),
            id: p.maybe(p.text()),
            offset: p.number(),
        }
        .into(),
        QueueFinish {
            shard,
            group: p.text(),
            consumer: p.text(),
            jobs: List::build(p.maybe(finished)).unwrap(),
            keep_ms: p.maybe(1),
            incarnation: p.number(),
        }
        .into(),
        QueueProgress {
            shard,
            group: p.text(),
            claim: claim(),
            progress: p.value(),
            incarnation: p.number(),
        }
        .into(),
        QueueList {
            shard,
            group: p.text(),
            state: state(p),
            limit: p.narrow,
            after: p.number(),
        }
        .into(),
        QueueAdopt {
            shard,
            group: p.text(),
            jobs: List::build(p.maybe(adopted)).unwrap(),
            keep_ms: p.number(),
        }
        .into(),
    ]
}

pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    let job = JobStatus {
        offset: p.wide,
        state: state(p),
        attempts: p.narrow,
        at_ms: p.number(),
        worker: p.maybe(p.text()),
        error: p.maybe(p.text()),
        receipt: None,
    };
    let added = AddedJob {
        outcome: AddedJob::EXISTS,
        offset: p.number(),
    };
    let listed = ListedJob {
        job: job.clone(),
        id: p.maybe(p.text()),
    };
    let got = QueueGot {
        job,
        elsewhere: p.maybe(p.narrow),
        has_result: p.set,
        value: p.maybe(p.value()),
    };
    let settled = Settled {
        unsettled: List::default(),
    };
    vec![
        Reply::QueueAdd(QueueAdded {
            jobs: List::build(p.maybe(added)).unwrap(),
        }),
        Reply::QueueGet(got.clone()),
        Reply::QueueCancel(got),
        Reply::QueueFinish(settled.clone()),
        Reply::QueueProgress(settled),
        Reply::QueueList(QueueListed {
            shards: p.narrow,
            jobs: List::build(p.maybe(listed)).unwrap(),
            next: p.number(),
        }),
        Reply::QueueAdopt(QueueAdopted {}),
    ]
}
