//! Calls that pause groups, and that list, inspect, retry, cancel and finish single jobs.

use std::fmt;

use bytes::BytesMut;

use super::field::{Field, List, Text, item, layout};
use super::group::Claim;
use crate::cursor::{Cursor, Malformed};
use crate::publish::PublishTooLong;

layout! {
    /// Finds a scheduled record by its id.
    ScheduleGet {
        /// The shard.
        shard: u32,
        /// The schedule's id.
        id: Text,
    }
}

layout! {
    /// Makes a scheduled record due at once. A recurring schedule gets one extra run.
    ScheduleRun {
        /// The shard.
        shard: u32,
        /// The schedule's id.
        id: Text,
    }
}

layout! {
    /// When a scheduled record is due.
    ScheduleFound {
        /// The stream's shard count.
        shards: u32,
        /// The due time in Unix milliseconds; absent if no such record is pending on the shard.
        due_ms: Option<u64> = 0x0001,
    }
}

layout! {
    /// Asks how the attempts of a group ended on one shard in the last day.
    JobCount {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
    }
}

item! {
    /// How the attempts of one period ended.
    JobCounts {
        /// The period's start, in Unix milliseconds.
        start_ms: u64,
        /// The jobs that workers finished.
        done: u64,
        /// The failures that workers reported, and that were to be retried.
        retried: u64,
        /// The jobs that became dead letters.
        dead: u64,
    }
}

layout! {
    /// The counts of the last day.
    JobsCounted {
        /// The stream's shard count.
        shards: u32,
        /// The length of a period, in milliseconds.
        period_ms: u64,
        /// The broker's time, in Unix milliseconds.
        now_ms: u64,
        /// The periods in which an attempt ended, oldest first.
        periods: List<JobCounts>,
    }
}

layout! {
    /// Pauses or resumes a group on one shard. Pausing creates the group if it is new.
    GroupPauseSet {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// Set to pause, and unset to resume.
        paused: bool = 0x0001,
    }
}

layout! {
    /// Asks which groups are paused on a shard.
    GroupPauseGet {
        /// The shard.
        shard: u32,
        /// Only this group; absent for all.
        group: Option<Text> = 0x0001,
    }
}

layout! {
    /// The paused groups among those that the call named.
    GroupsPaused {
        /// The stream's shard count.
        shards: u32,
        /// Their names, in ascending order.
        groups: List<Text>,
    }
}

layout! {
    /// Lists the running or the retrying jobs of a shard.
    JobList {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// [`JobState::Running`] or [`JobState::Retrying`].
        state: JobState,
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// Only offsets greater than this one.
        after: Option<u64> = 0x0001,
    }
}

item! {
    /// The status of one job.
    JobStatus {
        /// The job's offset.
        offset: u64,
        /// Its state.
        state: JobState,
        /// The attempts so far, including a running one; 0 for a job that is finished and not a dead letter.
        attempts: u32,
        /// When a running job was claimed, a retrying one is due, or a dead one was set aside, in Unix milliseconds.
        at_ms: Option<u64>,
        /// The consumer name of the worker that runs it.
        worker: Option<Text>,
        /// The last error, or a dead letter's reason.
        error: Option<Text>,
        /// The receipt of the [`JobFinish`] that finished it.
        receipt: Option<u64>,
    }
}

layout! {
    /// One page of jobs.
    JobListed {
        /// The stream's shard count.
        shards: u32,
        /// Ascending by offset.
        jobs: List<JobStatus>,
        /// Whether more jobs follow this page on the shard.
        more: bool = 0x0001,
    }
}

/// Declares calls that name one job.
macro_rules! job_calls {
    ($( $(#[$meta:meta])* $name:ident, )*) => {
        $(layout! {
            $(#[$meta])*
            $name {
                /// The shard.
                shard: u32,
                /// The group.
                group: Text,
                /// The job's offset.
                offset: u64,
                /// The incarnation of the stream to which the offset belongs.
                incarnation: Option<u64> = 0x0001,
            }
        })*
    };
}

job_calls! {
    /// Asks for a job's status.
    JobGet,
    /// Ends the delay of a retrying job. A job in any other state is left as it is.
    JobRetry,
    /// Cancels a waiting, retrying or running job. A job in any other state is left as it is.
    JobCancel,
}

layout! {
    /// A job's status after the call.
    JobFound {
        /// The status.
        job: JobStatus,
    }
}

layout! {
    /// Acknowledges one claim, and stores a receipt that the job's status then shows.
    JobFinish {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The delivery.
        claim: Claim,
        /// Any number by which the worker can recognise this claim.
        receipt: u64,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The stream's incarnation when the claim was made.
        incarnation: Option<u64> = 0x0002,
    }
}

/// The state of a job in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(u16)]
pub enum JobState {
    /// The job waits for its first attempt.
    Waiting = 0,
    /// A worker has claimed the job.
    Running = 1,
    /// An attempt failed or lost its claim, and another will follow.
    Retrying = 2,
    /// The job was acknowledged.
    Done = 3,
    /// The job is a dead letter.
    Dead = 4,
    /// The job was cancelled, or its dead letter was discarded.
    Cancelled = 5,
    /// The job will not run, but the group no longer knows how it ended.
    Forgotten = 6,
    /// The offset holds no record, or none yet.
    Absent = 7,
    /// A queue's job is not due yet.
    Scheduled = 8,
    /// A queue's job did not start in time.
    Expired = 9,
}

impl JobState {
    const ALL: [Self; 10] = [
        Self::Waiting,
        Self::Running,
        Self::Retrying,
        Self::Done,
        Self::Dead,
        Self::Cancelled,
        Self::Forgotten,
        Self::Absent,
        Self::Scheduled,
        Self::Expired,
    ];

    /// The state's stable name, such as `retrying`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Forgotten => "forgotten",
            Self::Absent => "absent",
            Self::Scheduled => "scheduled",
            Self::Expired => "expired",
        }
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Field for JobState {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        (*self as u16).put(into, field)
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let number = cursor.u16(field)?;
        let value = number.into();
        let state = Self::ALL.into_iter().find(|state| *state as u16 == number);
        state.ok_or(Malformed::Value { field, value })
    }
}
