//! Pauses groups, and lists, inspects, retries and cancels their jobs.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use felix_wire::extension::requests::{
    self as wire, GroupPauseGet, GroupPauseSet, JobCancel, JobGet, JobList, JobRetry, JobState,
};

use super::Group;
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::error::CallFailed;

/// Identifies a job in its stream. As text it is `SHARD/OFFSET`, such as `0/41`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobAddress {
    /// The shard.
    pub shard: u32,
    /// The job's offset in its shard.
    pub offset: u64,
}

/// A text that is not a [`JobAddress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a job as SHARD/OFFSET, such as 0/41")]
#[non_exhaustive]
pub struct BadJobAddress;

/// The status of a job in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The job.
    pub address: JobAddress,
    /// Its state.
    pub state: JobState,
    /// The attempts so far, including a running one. `None` for a job that is finished and not a dead letter, because
    /// the group keeps no count for it.
    pub attempts: Option<u32>,
    /// The name of the worker that runs the job, if it gave one. After a failover, the name returns with the worker's
    /// next renewal.
    pub worker: Option<String>,
    /// For a running job, when it was claimed or the shard's leader last changed, in Unix milliseconds.
    pub running_since_ms: Option<u64>,
    /// For a retrying job, when its delay ends, in Unix milliseconds. `None` if it waits only for a worker.
    pub retry_at_ms: Option<u64>,
    /// For a dead letter, when it was set aside, in Unix milliseconds.
    pub set_aside_at_ms: Option<u64>,
    /// The last error of an unfinished job, or the reason of a dead letter.
    pub error: Option<String>,
}

/// One page of jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPage {
    /// The jobs, ordered by shard and offset.
    pub jobs: Vec<JobStatus>,
    /// The `after` of the next page. `None` on the last page.
    pub next: Option<JobAddress>,
}

impl Client {
    /// The names of the groups that are paused on one shard of a stream.
    pub async fn paused_groups(&self, stream: &str, shard: u32) -> Result<Vec<String>, CallFailed> {
        let names = self.named(stream)?;
        let request = GroupPauseGet { shard, group: None };
        let how = CallOptions::new(Repeat::Always);
        let groups = self.inner.ask(&names, request, how).await?.groups;
        Ok(groups.iter().map(|name| name.to_string()).collect())
    }
}

impl Group {
    /// Stops handing out jobs on every shard. Running jobs can still be renewed and settled. If the group does not
    /// exist, it is created at the oldest record.
    ///
    /// # Errors
    /// [`CallFailed`]. Only some shards may be paused then, so call this method again.
    pub async fn pause(&self) -> Result<(), CallFailed> {
        self.set_paused(true).await
    }

    /// Ends a [pause](Self::pause) on every shard.
    ///
    /// # Errors
    /// [`CallFailed`]. Some shards may still be paused then, so call this method again.
    pub async fn resume(&self) -> Result<(), CallFailed> {
        self.set_paused(false).await
    }

    async fn set_paused(&self, paused: bool) -> Result<(), CallFailed> {
        let set = |shard| {
            self.ask(GroupPauseSet {
                shard,
                group: self.name.clone(),
                paused,
            })
        };
        for shard in 1..set(0).await?.shards {
            set(shard).await?;
        }
        Ok(())
    }

    /// Whether the group is paused on a shard.
    pub async fn is_paused(&self, shard: u32) -> Result<bool, CallFailed> {
        let group = Some(self.name.clone());
        let paused = self.ask(GroupPauseGet { shard, group }).await?;
        Ok(!paused.groups.is_empty())
    }

    /// Lists up to `most` jobs of all shards, and at least one if there is any. `state` is [`JobState::Running`] or
    /// [`JobState::Retrying`]. `after` is the previous page's [`JobPage::next`], which stays valid through a failover.
    ///
    /// # Errors
    /// [`CallFailed`]; the reason is `bad_job_state` for any other state.
    pub async fn jobs(
        &self,
        state: JobState,
        after: Option<JobAddress>,
        most: usize,
    ) -> Result<JobPage, CallFailed> {
        let first = after.map_or(0, |after| after.shard);
        let after = after.map(|after| after.offset);
        self.jobs_within(first..=u32::MAX, state, after, most).await
    }

    /// Like [`Self::jobs`], for the jobs of one shard after the offset `after`. This works while other shards are down.
    pub async fn jobs_on(
        &self,
        shard: u32,
        state: JobState,
        after: Option<u64>,
        most: usize,
    ) -> Result<JobPage, CallFailed> {
        self.jobs_within(shard..=shard, state, after, most).await
    }

    /// `after` is an offset in the first of `shards`.
    async fn jobs_within(
        &self,
        shards: RangeInclusive<u32>,
        state: JobState,
        mut after: Option<u64>,
        most: usize,
    ) -> Result<JobPage, CallFailed> {
        let most = most.max(1);
        let (mut shard, last) = shards.into_inner();
        let mut jobs: Vec<JobStatus> = Vec::new();
        // One job more than the page holds shows that another page follows.
        while jobs.len() <= most {
            let left = (most - jobs.len()).saturating_add(1);
            let request = JobList {
                shard,
                group: self.name.clone(),
                state,
                limit: u32::try_from(left).unwrap_or(u32::MAX),
                after,
            };
            let listed = self.ask(request).await?;
            let before = jobs.len();
            jobs.extend(listed.jobs.iter().map(|job| status(shard, job)));
            if listed.more && jobs.len() > before {
                after = jobs.last().map(|job| job.address.offset);
            } else if shard < last && shard + 1 < listed.shards {
                shard += 1;
                after = None;
            } else {
                break;
            }
        }
        let has_more = jobs.len() > most;
        jobs.truncate(most);
        let next = jobs.last().filter(|_| has_more).map(|job| job.address);
        Ok(JobPage { jobs, next })
    }

    /// The status of a job, from the group's own state.
    pub async fn job_status(&self, job: JobAddress) -> Result<JobStatus, CallFailed> {
        let request = JobGet {
            shard: job.shard,
            group: self.name.clone(),
            offset: job.offset,
            incarnation: self.incarnation,
        };
        Ok(status(job.shard, self.ask(request).await?.job))
    }

    /// Ends the delay of a retrying job, and returns its status. A job in any other state is left as it is.
    pub async fn retry_now(&self, job: JobAddress) -> Result<JobStatus, CallFailed> {
        let request = JobRetry {
            shard: job.shard,
            group: self.name.clone(),
            offset: job.offset,
            incarnation: self.incarnation,
        };
        Ok(status(job.shard, self.ask(request).await?.job))
    }

    /// Cancels a waiting, retrying or running job, so that it is not delivered again and no longer blocks its key. A
    /// worker that runs it is not stopped, but its renewals and its answer are refused with `stale_claim`.
    ///
    /// Returns the job's status, which is not [`JobState::Cancelled`] if the job had already ended in another way.
    pub async fn cancel(&self, job: JobAddress) -> Result<JobStatus, CallFailed> {
        let request = JobCancel {
            shard: job.shard,
            group: self.name.clone(),
            offset: job.offset,
            incarnation: self.incarnation,
        };
        Ok(status(job.shard, self.ask(request).await?.job))
    }
}

fn status(shard: u32, job: wire::JobStatus) -> JobStatus {
    let wire::JobStatus {
        offset,
        state,
        attempts,
        at_ms,
        worker,
        error,
        ..
    } = job;
    let at_ms_if = |wanted| at_ms.filter(|_| state == wanted);
    let is_counted = attempts > 0
        || matches!(
            state,
            JobState::Waiting | JobState::Retrying | JobState::Dead
        );
    JobStatus {
        address: JobAddress { shard, offset },
        state,
        attempts: is_counted.then_some(attempts),
        worker: worker.map(|name| name.to_string()),
        running_since_ms: at_ms_if(JobState::Running),
        retry_at_ms: at_ms_if(JobState::Retrying),
        set_aside_at_ms: at_ms_if(JobState::Dead),
        error: error.map(|error| error.to_string()),
    }
}

impl fmt::Display for JobAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.shard, self.offset)
    }
}

impl FromStr for JobAddress {
    type Err = BadJobAddress;

    fn from_str(text: &str) -> Result<Self, BadJobAddress> {
        let (shard, offset) = text.split_once('/').ok_or(BadJobAddress)?;
        Ok(Self {
            shard: shard.parse().map_err(|_| BadJobAddress)?,
            offset: offset.parse().map_err(|_| BadJobAddress)?,
        })
    }
}
