//! Tells what became of a job, waits for its result, and cancels it.

use std::time::Duration;

use bytes::Bytes;
use felix_wire::error::Code;
use felix_wire::extension::requests::JobState;
use tokio::time::{Instant, sleep};

use super::Queue;
use super::store::{IdEntry, NO_RECEIPT, Store, Whereabouts};
use crate::clock::now_ms;
use crate::error::{CallFailed, ResultFailed};
use crate::groups::{JobAddress, JobStatus};

/// The first and the longest pause between two looks at a job.
pub(super) const POLL_PAUSE_MIN: Duration = Duration::from_millis(2);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(250);

/// A job of a queue. Made by [`Queue::add`] and [`Queue::job`].
#[derive(Clone, Debug)]
pub struct JobHandle {
    queue: Queue,
    id: String,
}

/// The state of a job of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueJobState {
    /// The job is not due yet.
    Scheduled,
    /// The job waits for its first attempt.
    Waiting,
    /// A worker has claimed the job.
    Running,
    /// An attempt failed, and another will follow.
    Retrying,
    /// An attempt succeeded.
    Done,
    /// The job is a dead letter.
    Dead,
    /// The job was cancelled.
    Cancelled,
    /// There never was such a job, or the queue no longer knows it.
    Unknown,
}

/// What a queue knows about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueJobStatus {
    /// The state.
    pub state: QueueJobState,
    /// The attempts so far, including a running one. `None` if the queue does not know.
    pub attempts: Option<u32>,
    /// What the latest attempt has last [reported](Queue::report_progress).
    pub progress: Option<Bytes>,
    /// The last error of an unfinished job, or the reason of a dead letter.
    pub error: Option<String>,
    /// When a scheduled or retrying job is due, in Unix milliseconds.
    pub due_ms: Option<u64>,
}

/// The result of looking up a job. `T` holds the details of a job that is already in the stream.
#[derive(Clone, Debug)]
enum Found<T = JobStatus> {
    Scheduled { shard: u32, due_ms: u64 },
    InStream(T),
    Cancelled,
    Nowhere,
}

impl QueueJobState {
    /// The state's stable name, such as `retrying`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Unknown => "unknown",
        }
    }
}

impl Queue {
    /// The job with this id. It makes no call yet.
    #[must_use]
    pub fn job(&self, id: &str) -> JobHandle {
        JobHandle {
            queue: self.clone(),
            id: id.to_owned(),
        }
    }
}

impl JobHandle {
    /// The id. For a job that has neither an id of its own nor a delay, it is its [`JobAddress`].
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The job's status.
    pub async fn status(&self) -> Result<QueueJobStatus, CallFailed> {
        let store = self.store().await?;
        let found = self.find(store).await?;
        let mut status = QueueJobStatus {
            state: found.state(),
            attempts: None,
            progress: None,
            error: None,
            due_ms: None,
        };
        match found {
            Found::Scheduled { due_ms, .. } => {
                status.attempts = Some(0);
                status.due_ms = Some(due_ms);
            }
            Found::InStream(job) => {
                status.attempts = job.attempts;
                if job.state == JobState::Done && self.queue.0.options.keeps_results {
                    let receipt = job.receipt.unwrap_or(NO_RECEIPT);
                    let finished = store.result(job.address, receipt).await?;
                    status.attempts = finished.map(|it| it.attempts);
                }
                if let Some(attempt @ 1..) = status.attempts {
                    status.progress = store.progress(job.address, attempt).await?;
                }
                status.error = job.error;
                status.due_ms = job.retry_at_ms;
            }
            Found::Cancelled | Found::Nowhere => {}
        }
        Ok(status)
    }

    /// Waits until the job has ended, and returns what its handler returned. Cancel-safe.
    pub async fn result(&self) -> Result<Option<Bytes>, ResultFailed> {
        loop {
            match self.result_within(Duration::from_secs(60)).await {
                Err(ResultFailed::Unfinished { .. }) => {}
                ended => return ended,
            }
        }
    }

    /// Like [`result`](Self::result), but fails with [`ResultFailed::Unfinished`] if the job has not ended after `wait`.
    pub async fn result_within(&self, wait: Duration) -> Result<Option<Bytes>, ResultFailed> {
        let started = Instant::now();
        let store = self.store().await?;
        let mut pause = POLL_PAUSE_MIN;
        let id = self.id.clone();
        loop {
            let found = self.find(store).await?;
            match (found.state(), found) {
                (QueueJobState::Done, _) if !self.queue.0.options.keeps_results => return Ok(None),
                (QueueJobState::Done, Found::InStream(job)) => {
                    let receipt = job.receipt.unwrap_or(NO_RECEIPT);
                    let finished = store.result(job.address, receipt).await?;
                    return Ok(finished.ok_or(ResultFailed::Missing { id })?.result);
                }
                (QueueJobState::Dead, Found::InStream(job)) => {
                    let reason = job.error.unwrap_or_default();
                    return Err(ResultFailed::Dead { id, reason });
                }
                (QueueJobState::Cancelled, _) => return Err(ResultFailed::Cancelled { id }),
                (QueueJobState::Unknown, _) => return Err(ResultFailed::Unknown { id }),
                _ if started.elapsed() >= wait => return Err(ResultFailed::Unfinished { id }),
                _ => sleep(pause.min(wait.saturating_sub(started.elapsed()))).await,
            }
            pause = longer_pause(pause);
        }
    }

    /// Cancels the job, and returns whether it is cancelled now. A handler that is running it is not stopped, but its
    /// result is refused.
    pub async fn cancel(&self) -> Result<bool, CallFailed> {
        let store = self.store().await?;
        loop {
            match self.find(store).await? {
                Found::Scheduled { shard, .. } => {
                    let schedules = self.queue.0.client.schedule(self.queue.name())?;
                    match schedules.cancel_on(shard, &self.id).await {
                        Ok(true) => return store.set_cancelled(&self.id).await.map(|()| true),
                        Ok(false) => {}
                        Err(CallFailed::Refused(refused))
                            if refused.reason.as_deref() == Some("being_appended") =>
                        {
                            sleep(POLL_PAUSE_MAX).await;
                        }
                        Err(failed) => return Err(failed),
                    }
                }
                Found::InStream(job) => {
                    let job = self.queue.group().cancel(job.address).await?;
                    return Ok(job.state == JobState::Cancelled);
                }
                Found::Cancelled => return Ok(true),
                Found::Nowhere => return Ok(false),
            }
        }
    }

    async fn store(&self) -> Result<Store<'_>, CallFailed> {
        Ok(Store {
            queue: &self.queue,
            incarnation: self.queue.open().await?.incarnation,
        })
    }

    async fn find(&self, store: Store<'_>) -> Result<Found, CallFailed> {
        if let Ok(address) = self.id.parse::<JobAddress>() {
            return match self.find_at(address).await {
                Err(CallFailed::Refused(_)) if address.shard >= self.queue.open().await?.shards => {
                    Ok(Found::Nowhere)
                }
                found => found,
            };
        }
        Ok(match self.locate(store, store.id(&self.id).await?).await? {
            Found::InStream(address) => self.find_at(address).await?,
            Found::Scheduled { shard, due_ms } => Found::Scheduled { shard, due_ms },
            Found::Cancelled => Found::Cancelled,
            Found::Nowhere => Found::Nowhere,
        })
    }

    /// Whether a job has this id. An operator may have cancelled it without changing its entry.
    pub(super) async fn exists(
        &self,
        store: Store<'_>,
        known: IdEntry,
    ) -> Result<bool, CallFailed> {
        match self.locate(store, known).await {
            Ok(found) => Ok(matches!(
                found,
                Found::Scheduled { .. } | Found::InStream(_)
            )),
            // A client that may only add jobs cannot search the stream.
            Err(failed) if failed.code() == Code::Forbidden.name() => Ok(true),
            Err(failed) => Err(failed),
        }
    }

    /// Follows the entry of a job with an id, and updates it.
    async fn locate(
        &self,
        store: Store<'_>,
        known: IdEntry,
    ) -> Result<Found<JobAddress>, CallFailed> {
        let schedule = match known.whereabouts {
            Some(Whereabouts::Scheduled(schedule)) => schedule,
            Some(Whereabouts::Appended(address)) => return Ok(Found::InStream(address)),
            Some(Whereabouts::Cancelled) => return Ok(Found::Cancelled),
            Some(Whereabouts::Gone) | None => return Ok(Found::Nowhere),
        };
        let shard = schedule.shard;
        let schedules = self.queue.0.client.schedule(self.queue.name())?;
        if let Some(due_ms) = schedules.due_on(shard, &self.id).await? {
            return Ok(Found::Scheduled { shard, due_ms });
        }
        let (whereabouts, found) = match Box::pin(self.queue.search(&self.id, schedule)).await? {
            Some(address) => (Whereabouts::Appended(address), Found::InStream(address)),
            None if now_ms() < schedule.due_ms => (Whereabouts::Cancelled, Found::Cancelled),
            None => (Whereabouts::Gone, Found::Nowhere),
        };
        let noted = store.set_id_if(&self.id, whereabouts, known.unchanged, Duration::ZERO);
        if let Err(failed) = noted.await {
            tracing::debug!(%failed, "cannot note where a job is; the next look searches again");
        }
        Ok(found)
    }

    async fn find_at(&self, address: JobAddress) -> Result<Found, CallFailed> {
        let job = self.queue.group().job_status(address).await?;
        Ok(Found::InStream(job))
    }
}

impl Found {
    fn state(&self) -> QueueJobState {
        match self {
            Self::Scheduled { .. } => QueueJobState::Scheduled,
            Self::Cancelled => QueueJobState::Cancelled,
            Self::Nowhere => QueueJobState::Unknown,
            Self::InStream(job) => match job.state {
                JobState::Waiting => QueueJobState::Waiting,
                JobState::Running => QueueJobState::Running,
                JobState::Retrying => QueueJobState::Retrying,
                JobState::Done => QueueJobState::Done,
                JobState::Dead => QueueJobState::Dead,
                JobState::Cancelled => QueueJobState::Cancelled,
                JobState::Forgotten | JobState::Absent | _ => QueueJobState::Unknown,
            },
        }
    }
}

pub(super) fn longer_pause(pause: Duration) -> Duration {
    (pause * 3 / 2).min(POLL_PAUSE_MAX)
}
