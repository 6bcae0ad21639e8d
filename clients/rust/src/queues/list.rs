//! Lists the jobs of a queue that are in one state.

use bytes::Bytes;
use felix_wire::extension::requests::{ListedJob, QueueGet, QueueList};

use super::layout::WhenMissing;
use super::work::problem_in;
use super::{Queue, QueueJobState, QueueJobStatus, read_all};
use crate::calls::{CallOptions, Repeat};
use crate::error::{CallFailed, Refused};
use crate::groups::JobAddress;

/// A job in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueJob {
    /// The id.
    pub id: String,
    /// The status. It has the progress only of a running job. For a job whose result is unusable, `error` says why.
    pub status: QueueJobStatus,
    /// The result of a job that is done, as it is stored.
    pub result: Option<Bytes>,
}

/// One page of a queue's jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueJobPage {
    /// The jobs, shard by shard. Scheduled jobs come soonest first, and others in the order of the stream.
    pub jobs: Vec<QueueJob>,
    /// The `after` of the next page, which may be empty. `None` on the last page.
    pub next: Option<String>,
}

impl Queue {
    /// Lists up to `limit` jobs. `after` is the previous page's [`QueueJobPage::next`]. A delayed job that ended before it
    /// was due is not listed.
    ///
    /// # Errors
    /// The code is `invalid_argument` for the state unknown, a limit of 0, or a bad `after`.
    pub async fn jobs(
        &self,
        state: QueueJobState,
        after: Option<&str>,
        limit: usize,
    ) -> Result<QueueJobPage, CallFailed> {
        let invalid = |message| CallFailed::from(Refused::invalid_argument(message));
        if state == QueueJobState::Unknown {
            return Err(invalid("state cannot be unknown"));
        }
        if limit == 0 {
            return Err(invalid("limit must be at least 1"));
        }
        self.layout(WhenMissing::Fail).await?;
        if state == QueueJobState::Scheduled {
            return self.scheduled_jobs(after, limit).await;
        }
        let after = after.map(str::parse).transpose();
        let after = after.map_err(|_| invalid("after must be the `next` of the previous page"))?;
        let mut listed = self.list(state, after, limit.saturating_add(1)).await?;
        let has_more = listed.len() > limit;
        listed.truncate(limit);
        let last = listed.last().filter(|_| has_more);
        let next = last.map(|(address, _)| address.to_string());
        let mut reads = Vec::new();
        for (address, job) in listed {
            reads.push(self.clone().with_value(address, job));
        }
        let jobs = read_all(reads).await?;
        Ok(QueueJobPage { jobs, next })
    }

    async fn list(
        &self,
        state: QueueJobState,
        after: Option<JobAddress>,
        most: usize,
    ) -> Result<Vec<(JobAddress, ListedJob)>, CallFailed> {
        let mut shard = after.map_or(0, |it| it.shard);
        let mut after = after.map(|it| it.offset);
        let mut jobs = Vec::new();
        while jobs.len() < most {
            let list = QueueList {
                shard,
                group: self.group_name(),
                state: state.on_wire(),
                limit: u32::try_from(most - jobs.len()).unwrap_or(u32::MAX),
                after,
            };
            let how = CallOptions::new(Repeat::Always);
            let page = self.ask(shard, list, how).await?;
            for listed in page.jobs.iter() {
                let offset = listed.job.offset;
                jobs.push((JobAddress { shard, offset }, listed));
            }
            after = page.next;
            if after.is_none() {
                shard += 1;
                if shard >= page.shards {
                    break;
                }
            }
        }
        Ok(jobs)
    }

    /// Adds the result of a job that is done, or the progress of one that is running.
    async fn with_value(self, at: JobAddress, listed: ListedJob) -> Result<QueueJob, CallFailed> {
        let mut job = QueueJob {
            id: listed
                .id
                .map_or_else(|| at.to_string(), |id| id.to_string()),
            status: QueueJobStatus::of(listed.job, None),
            result: None,
        };
        let get = QueueGet {
            offset: Some(at.offset),
            wants_result: job.status.state == QueueJobState::Done,
            wants_progress: job.status.state == QueueJobState::Running,
            ..self.get_call(at.shard)
        };
        if get.wants_result {
            job.result = self.get(get).await?.value;
            job.status.error = job.result.as_deref().and_then(problem_in);
        } else if get.wants_progress {
            job.status.progress = self.get(get).await?.value;
        }
        Ok(job)
    }

    async fn scheduled_jobs(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<QueueJobPage, CallFailed> {
        let schedule = self.0.client.schedule(self.name())?;
        let mut jobs = Vec::new();
        let mut next = after.map(str::to_owned);
        loop {
            let page = schedule.page(next.as_deref(), limit - jobs.len()).await?;
            let delayed = page.records.into_iter();
            let delayed = delayed.filter(|it| it.recurrence.is_none());
            jobs.extend(delayed.map(|it| QueueJob {
                id: it.id,
                status: QueueJobStatus {
                    attempts: Some(0),
                    due_ms: Some(it.due_ms),
                    ..QueueJobStatus::bare(QueueJobState::Scheduled)
                },
                result: None,
            }));
            next = page.next;
            if next.is_none() || jobs.len() >= limit {
                return Ok(QueueJobPage { jobs, next });
            }
        }
    }
}
