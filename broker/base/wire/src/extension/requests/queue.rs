//! Calls that add a queue's jobs, finish them with results, and find them by their ids.

use bytes::Bytes;

use super::field::{List, Text, item, layout};
use super::group::{Claim, Header};
use super::job::{JobState, JobStatus};

/// The header in which the readers of a job's record find its id.
pub const JOB_ID_HEADER: &str = "felix-job-id";

/// The most jobs in one [`QueueAdd`].
pub const JOBS_PER_ADD_MAX: usize = 10_000;

/// The reason of a refusal for a queue that an earlier release made, and that has not been adopted.
pub const NOT_ADOPTED: &str = "not_adopted";

item! {
    /// A job to add.
    JobToAdd {
        /// The id. A job with a delay or an expiry must have one.
        id: Option<Text>,
        /// How long the job waits before it joins the queue, in milliseconds.
        delay_ms: Option<u64>,
        /// When it joins the queue instead, in Unix milliseconds.
        at_ms: Option<u64>,
        /// How long from now the job may take to start, in milliseconds.
        expires_ms: Option<u64>,
        /// The record's key.
        key: Option<Bytes>,
        /// The record's headers. The broker replaces [`JOB_ID_HEADER`].
        headers: List<Header>,
        /// The record's value.
        value: Bytes,
    }
}

layout! {
    /// Adds jobs to one shard, which must be the home of their ids.
    QueueAdd {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// A random number that identifies the sender. A sender has one request under way.
        sender: u64,
        /// A number that rises with each request of the sender. A repeat has the same number and the same jobs.
        request: u64,
        /// The jobs, in their order.
        jobs: List<JobToAdd>,
        /// How long an ordinary stream should know a job after its end, in milliseconds.
        keep_ms: Option<u64> = 0x0001,
    }
}

item! {
    /// What became of one job of a [`QueueAdd`].
    AddedJob {
        /// One of the outcomes from [`AddedJob::ADDED`] to [`AddedJob::RECURS`].
        outcome: u16,
        /// The offset of a job that was added without a delay.
        offset: Option<u64>,
    }
}

impl AddedJob {
    /// The job is new.
    pub const ADDED: u16 = 0;
    /// Another job has the id.
    pub const EXISTS: u16 = 1;
    /// The id points to another shard, so only a transaction can add the job. To keep their order, the later jobs of
    /// the request are not added either, and get this outcome too.
    pub const ELSEWHERE: u16 = 2;
    /// A recurring schedule has the id.
    pub const RECURS: u16 = 3;
}

layout! {
    /// The outcome of each job, in the order of the request.
    QueueAdded {
        /// The outcomes.
        jobs: List<AddedJob>,
    }
}

layout! {
    /// Asks for a job's status, or waits for its end. The call names either an id or an offset.
    QueueGet {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// How long to wait for the job to end, in milliseconds.
        wait_ms: u32,
        /// The job's id.
        id: Option<Text> = 0x0001,
        /// The job's offset.
        offset: Option<u64> = 0x0002,
        /// Asks for the result of a job that is done.
        wants_result: bool = 0x0004,
        /// Asks for the progress instead.
        wants_progress: bool = 0x0008,
        /// Asks only whether the id is taken, which any publisher may. The state is then waiting, done or absent.
        only_taken: bool = 0x0010,
    }
}

layout! {
    /// Cancels a job that has not ended. The call names either an id or an offset.
    QueueCancel {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// The job's id.
        id: Option<Text> = 0x0001,
        /// The job's offset.
        offset: Option<u64> = 0x0002,
    }
}

layout! {
    /// What a shard knows about a job.
    QueueGot {
        /// The status. A job that is not in the stream has the offset `u64::MAX`.
        job: JobStatus,
        /// The shard to ask instead.
        elsewhere: Option<u32> = 0x0001,
        /// Whether the worker that finished the job stored a result, even if that was nothing.
        has_result: bool = 0x0002,
        /// The result or the progress, whichever the call asked for.
        value: Option<Bytes> = 0x0004,
    }
}

item! {
    /// A claim, and what its handler returned.
    FinishedJob {
        /// The delivery.
        claim: Claim,
        /// The result.
        result: Option<Bytes>,
    }
}

layout! {
    /// Acknowledges claims, and stores their results.
    QueueFinish {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// The worker's name.
        consumer: Text,
        /// The jobs.
        jobs: List<FinishedJob>,
        /// As in [`QueueAdd`].
        keep_ms: Option<u64> = 0x0001,
        /// The stream's incarnation when the claims were made.
        incarnation: Option<u64> = 0x0002,
    }
}

layout! {
    /// Stores how far an attempt has come.
    QueueProgress {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// The delivery.
        claim: Claim,
        /// The progress.
        progress: Bytes,
        /// The stream's incarnation when the claim was made.
        incarnation: Option<u64> = 0x0001,
    }
}

layout! {
    /// Lists the jobs of a shard that are in one state. Jobs that are not in the stream yet are listed as schedules.
    QueueList {
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// The state.
        state: JobState,
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// Only offsets greater than this one.
        after: Option<u64> = 0x0001,
    }
}

item! {
    /// A job in a listing.
    ListedJob {
        /// The status.
        job: JobStatus,
        /// The id, if the job has one.
        id: Option<Text>,
    }
}

layout! {
    /// One page of a queue's jobs. It may be short or empty although another follows.
    QueueListed {
        /// The stream's shard count.
        shards: u32,
        /// Ascending by offset.
        jobs: List<ListedJob>,
        /// The `after` of the shard's next page.
        next: Option<u64> = 0x0001,
    }
}

item! {
    /// What release 55996a6f stored about a job. With an id alone, it stands for a delayed job that was cancelled.
    AdoptedJob {
        /// The id.
        id: Option<Text>,
        /// The job's offset, if it is in this shard.
        offset: Option<u64>,
        /// The job's shard, if this one is only the home of its id.
        elsewhere: Option<u64>,
        /// The attempt that the result and the progress belong to.
        attempts: u32,
        /// How much longer a job that has ended must be known, in milliseconds.
        kept_ms: u64,
        /// 1 if a worker stored a result, even if that was nothing.
        has_result: u16,
        /// The result.
        result: Option<Bytes>,
        /// The progress.
        progress: Option<Bytes>,
    }
}

layout! {
    /// Gives a shard the ids, progress and results of release 55996a6f. What the shard already knows is left as it is.
    QueueAdopt {
        /// The shard.
        shard: u32,
        /// The group that ran the jobs.
        group: Text,
        /// The jobs.
        jobs: List<AdoptedJob>,
        /// As in [`QueueAdd`].
        keep_ms: Option<u64> = 0x0001,
    }
}

layout! {
    /// The jobs are stored.
    QueueAdopted {}
}

item! {
    /// What a transaction does to one job on one shard.
    JobWrite {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The shard.
        shard: u32,
        /// The queue's group.
        group: Text,
        /// One of the kinds from [`JobWrite::ADD`] to [`JobWrite::FINISH_EMPTY`].
        kind: u16,
        /// The job to add. Other kinds use only its id, and a finish has its result in the value.
        job: JobToAdd,
        /// The offset of the job to finish, or of the one to cancel if it has no id.
        offset: Option<u64>,
        /// The shard that a [`JobWrite::POINT`] makes the id point to.
        target: u32,
        /// The shard that the id pointed to when it was read. If it now points to another, the transaction aborts.
        pointed_to: Option<u64>,
        /// As in [`QueueAdd`].
        keep_ms: Option<u64>,
        /// The stream's incarnation when the id was read or the claim was made.
        incarnation: Option<u64>,
        /// As in [`QueueAdd`], if a [`JobWrite::ADD`] must keep its order with that sender's other requests.
        sender: Option<u64>,
        /// As in [`QueueAdd`]. It is ignored without a sender.
        request: u64,
    }
}

impl JobWrite {
    /// Adds the job, which must have an id. The transaction aborts if the id is taken on this shard.
    pub const ADD: u16 = 0;
    /// On the id's home shard, requires that the id is free, and makes it point to the shard of the new job.
    pub const POINT: u16 = 1;
    /// On the shard that the id pointed to before, requires that the id is free.
    pub const FREE: u16 = 2;
    /// Cancels the job, unless it has ended.
    pub const CANCEL: u16 = 3;
    /// The same, for an account that may cancel only its own jobs. Only brokers send it.
    pub const CANCEL_OWN: u16 = 4;
    /// Stores the result of a job that the transaction acknowledges.
    pub const FINISH: u16 = 5;
    /// The same, for a handler that returned nothing.
    pub const FINISH_EMPTY: u16 = 6;

    /// The most bytes of job writes in one transaction.
    pub const BYTES_MAX: usize = 8 << 20;
}

layout! {
    /// Asks a coordinator for the lowest position that its groups have in a queue's shard. Only brokers may send it.
    QueueReaders {
        /// The shard of `_groups`.
        coordinator: u32,
        /// The stream's incarnation.
        incarnation: u64,
        /// The queue's shard.
        shard: u32,
    }
}

layout! {
    /// Asks a shard which of these ids it knows. Only brokers may send it.
    QueueHolds {
        /// The stream's incarnation.
        incarnation: u64,
        /// The shard.
        shard: u32,
        /// The ids.
        ids: List<Text>,
    }
}
