//! Requests to a shard's queue, and their answers.

use std::sync::Arc;

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use crate::groups::{GroupName, JobState, JobView, ScheduleId};

/// A job's id. Jobs and schedules share their ids.
pub type JobId = ScheduleId;

/// What the catalogue says about a stream that is a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    pub group: GroupName,
    /// How long a job is known after its end, in milliseconds.
    pub keep_ms: u64,
}

/// A request about the jobs of one group.
#[derive(Clone, Debug)]
pub struct QueueRequest {
    pub group: GroupName,
    /// The caller's wish for `keep`. It applies only to a stream without [`QueueSettings`].
    pub keep_ms: Option<u64>,
    pub call: QueueCall,
}

#[derive(Clone, Debug)]
pub enum QueueCall {
    /// Answered by [`QueueReply::Added`].
    Add {
        /// Identifies the client, which has one request under way.
        sender: u64,
        /// Rises with each request of the sender, except for a repeat.
        request: u64,
        /// The caller's principal.
        owner: Arc<str>,
        jobs: Vec<NewJob>,
    },
    /// Answered by [`QueueReply::Job`], once the job has ended or `wait_ms` have passed.
    Get {
        job: JobName,
        /// If set, the request is refused unless this principal added the job.
        only_for: Option<Arc<str>>,
        wait_ms: u64,
        part: JobPart,
    },
    /// Answered by [`QueueReply::Job`] with no details, and with the state waiting, done or absent.
    IsTaken(JobId),
    /// Answered by [`QueueReply::Job`].
    Cancel {
        job: JobName,
        /// As in [`Self::Get`].
        only_for: Option<Arc<str>>,
    },
    /// Answered by [`QueueReply::Listed`].
    List {
        state: JobState,
        after: Option<Offset>,
        /// The page size, capped at [`PAGE_MAX`](crate::groups::limits::PAGE_MAX).
        limit: u32,
    },
    /// Answered by [`QueueReply::Adopted`].
    Adopt(Vec<AdoptedJob>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobName {
    Id(JobId),
    Offset(Offset),
}

/// The stored value that an answer includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPart {
    Nothing,
    Progress,
    Result,
}

/// A job to add. The caller has checked its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewJob {
    /// A job with a due time or an expiry must have an id, and so must every job of a transaction.
    pub id: Option<JobId>,
    /// By the wall clock. A time that has passed counts as none.
    pub due: Option<TimeMs>,
    /// By the wall clock, when the job ends unless it has started.
    pub expires: Option<TimeMs>,
    pub key: Option<Bytes>,
    /// The headers that readers see.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    pub value: Bytes,
}

/// What release 55996a6f stored about a job. With an id alone, it stands for a delayed job that was cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdoptedJob {
    pub id: Option<JobId>,
    pub offset: Option<Offset>,
    /// The job's shard, if this one is only the home of its id.
    pub elsewhere: Option<u32>,
    pub attempts: u32,
    /// How much longer a job that has ended must be known.
    pub kept_ms: u64,
    /// `Some(None)` if the handler returned nothing.
    pub result: Option<Option<Bytes>>,
    pub progress: Option<Bytes>,
}

/// What a transaction does to one job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobWrite {
    pub group: GroupName,
    /// As in [`QueueRequest`].
    pub keep_ms: Option<u64>,
    pub action: JobWriteAction,
}

/// Every action that takes an id is rejected unless the id is free, and points to no other shard than `pointed_to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobWriteAction {
    Add {
        job: NewJob,
        owner: Arc<str>,
        pointed_to: Option<u32>,
        /// Orders the job among its sender's requests, as the numbers of a [`QueueCall::Add`] do.
        request: Option<RequestId>,
    },
    /// Takes an id for a job that another shard gets. On the id's home, `target` is that shard.
    Take {
        id: JobId,
        target: Option<u32>,
        pointed_to: Option<u32>,
    },
    Cancel(JobName),
    /// Stores the result of a job that the transaction acknowledges.
    Finish {
        offset: Offset,
        result: Option<Bytes>,
    },
}

/// Names one request of a client that adds jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    pub sender: u64,
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueReply {
    /// One outcome for each job.
    Added(Vec<Added>),
    Job(FoundJob),
    Listed {
        jobs: Vec<(JobView, Option<JobId>)>,
        /// The `after` of the next page.
        next: Option<Offset>,
    },
    Adopted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Added {
    /// The job is new. A delayed one has no offset yet.
    New(Option<Offset>),
    Exists,
    /// The id points to another shard, or the job follows one in its request whose id does.
    Elsewhere,
    /// A recurring schedule has the id.
    Recurs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundJob {
    /// A job that is not in the stream has the offset `u64::MAX`. A job that has ended has the time of that in `at`.
    pub view: JobView,
    /// The shard to ask instead.
    pub elsewhere: Option<u32>,
    /// Whether the worker that finished the job stored a result, even if that was nothing.
    pub has_result: bool,
    /// The [`JobPart`] that was asked for.
    pub value: Option<Bytes>,
}

/// An id whose job is on another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub id: JobId,
    pub shard: u32,
    /// Tells this pointer from a later one with the same id.
    pub version: u64,
}

/// A queue's jobs on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    pub scheduled: u64,
    pub waiting: u64,
    pub running: u64,
    pub retrying: u64,
    pub dead: u64,
    /// The waiting polls of workers.
    pub polls: u64,
    /// The first job that waits for its first attempt.
    pub first_waiting: Option<Offset>,
}

/// An attempt of a queue's job that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedAttempt {
    pub ran_ms: u64,
    pub has_failed: bool,
}
