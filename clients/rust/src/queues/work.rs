//! Runs a queue's jobs, stores their progress and results, and notices their cancellation.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests::{self as wire, JOB_ID_HEADER, QueueGet, QueueProgress};
use tokio::time::sleep;

use super::handle::{LOOK_INTERVAL, WAIT_MAX};
use super::layout::WhenMissing;
use super::{Queue, QueueJobState};
use crate::calls::{CallOptions, Repeat, millis_u32};
use crate::error::{CallFailed, Refused, Retry};
use crate::groups::{
    AckedBy, ActiveJob, Claim, GroupRecord, JobAddress, JobFailed, JobResult, JobRunner, unsettled,
};
use crate::transactions::{Transaction, Transactions};

/// Begins a result that stands for a problem. No JSON and no UTF-8 begins so.
const PROBLEM_PREFIX: &[u8] = b"\xfffelix-problem:";

/// The longest text of a problem, in characters.
const PROBLEM_CHARS_MAX: usize = 1_000;

/// How long a job runs before the worker watches for its cancellation. Quick jobs so cost no call.
const WATCH_AFTER: Duration = Duration::from_millis(250);

impl JobRunner {
    /// Adds a queue, like [`serve`](Self::serve), or with a weight like [`serve_weighted`](Self::serve_weighted). What
    /// the handler returns is the job's result. If that is too large, the job is done with a
    /// [problem](Queue::problem_result).
    pub fn serve_queue<F>(
        self,
        queue: &Queue,
        weight: Option<u32>,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Option<Bytes>, JobFailed>> + Send + 'static,
    {
        let served = queue.clone();
        self.route_queue(queue, weight, AckedBy::Worker, move |job: ActiveJob| {
            let queue = served.clone();
            // A handler that acknowledges its job early has returned nothing.
            queue.note_result(&job, None);
            let handling = handler(job.clone());
            async move {
                let result = handling.await?;
                job.stop_time();
                if queue.excess(result.as_ref()).is_some() {
                    // The limit may have been raised. If that cannot be learned, the known one applies.
                    drop(queue.layout(WhenMissing::Fail).await);
                }
                queue.note_result(&job, result);
                Ok(())
            }
        })
    }

    /// Like [`serve_queue`](Self::serve_queue), for a handler that calls [`Transaction::finish_job`] in a transaction of
    /// its own. Use it with [`watch_transactions`](Self::watch_transactions).
    pub fn serve_queue_acking<F>(
        self,
        queue: &Queue,
        weight: Option<u32>,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobFailed>> + Send + 'static,
    {
        self.route_queue(queue, weight, AckedBy::Handler, handler)
    }

    /// Like [`serve_queue`](Self::serve_queue), but the handler's writes, its result and the job's acknowledgement commit
    /// together. So each job takes effect exactly once, although [`Transactions::run`] may call the handler several times.
    pub fn serve_queue_in_transactions<F>(
        self,
        queue: &Queue,
        weight: Option<u32>,
        transactions: &Transactions,
        handler: impl Fn(Transaction, ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Option<Bytes>, JobFailed>> + Send + 'static,
    {
        let shared = Arc::new((queue.clone(), transactions.clone(), handler));
        let transact = move |job: ActiveJob| {
            let shared = Arc::clone(&shared);
            async move {
                let (queue, transactions, handler) = &*shared;
                let job = &job;
                let body = |transaction: Transaction| async move {
                    transaction.ack(queue.group(), job)?;
                    let result = handler(transaction.clone(), job.clone()).await?;
                    transaction.finish_job(queue, job, result)?;
                    Ok::<_, JobFailed>(())
                };
                transactions.run(body).await
            }
        };
        self.watch_transactions(transactions)
            .serve_queue_acking(queue, weight, transact)
    }
}

impl Queue {
    /// The id of a job that this queue has delivered.
    #[must_use]
    pub fn id_of(job: &GroupRecord) -> String {
        let own = job.headers.iter().rfind(|(name, _)| name == JOB_ID_HEADER);
        let (shard, offset) = (job.shard, job.offset);
        match own.and_then(|(_, id)| id.as_ref()) {
            Some(id) => String::from_utf8_lossy(id).into_owned(),
            None => JobAddress { shard, offset }.to_string(),
        }
    }

    /// A result that makes [`JobHandle::result`](crate::JobHandle::result) fail with
    /// [`Unusable`](crate::ResultFailed::Unusable) and this text. Return it if the work is done but its value cannot be stored.
    #[must_use]
    pub fn problem_result(text: &str) -> Bytes {
        let text: String = text.chars().take(PROBLEM_CHARS_MAX).collect();
        [PROBLEM_PREFIX, text.as_bytes()].concat().into()
    }

    /// Stores how far this attempt has come, for the job's [status](crate::JobHandle::status). An outage or a quota must
    /// not fail the job, so this then logs a warning and stores nothing.
    ///
    /// # Errors
    /// The code is `stale_claim` if the attempt has ended, and `limit_exceeded` if the progress is too large.
    pub async fn report_progress(
        &self,
        job: &GroupRecord,
        progress: impl Into<Bytes>,
    ) -> Result<(), CallFailed> {
        let (offset, attempts) = (job.offset, job.attempts);
        let call = QueueProgress {
            shard: job.shard,
            group: self.group_name(),
            claim: wire::Claim { offset, attempts },
            progress: progress.into(),
            incarnation: job.origin.known_incarnation(),
        };
        let how = CallOptions::new(Repeat::Always);
        let settled = match self.ask(job.shard, call, how).await {
            Err(failed) if failed.retry() != Retry::Fatal => {
                let (queue, id) = (self.name(), Self::id_of(job));
                let message = format!(
                    "job {id} of queue `{queue}` goes on, but its progress was not stored: {failed}"
                );
                match self
                    .group()
                    .active_job(job.origin, job.shard, Claim { offset, attempts })
                {
                    Some(active) => active.warn(&message),
                    None => tracing::warn!("{message}"),
                }
                return Ok(());
            }
            settled => settled?,
        };
        match unsettled(&settled.unsettled).pop() {
            Some(stale) => {
                let message = "this attempt has ended, so its progress was not stored";
                Err(Refused::by_client(&stale.code, message).into())
            }
            None => Ok(()),
        }
    }

    /// Fails before any job has run, if the broker would refuse its result.
    pub(crate) async fn prepare_worker(&self) -> Result<(), CallFailed> {
        self.doubt_layout();
        self.layout(WhenMissing::Fail).await?;
        self.probe().await.map(drop)
    }

    /// Ends only if the job is cancelled.
    pub(crate) async fn cancellation(&self, job: &GroupRecord) {
        sleep(WATCH_AFTER).await;
        loop {
            match self.state_within(job, WAIT_MAX).await {
                Ok(QueueJobState::Cancelled) => return,
                Ok(state) if state.is_unfinished() => {}
                Err(failed) if failed.retry() != Retry::Fatal => sleep(LOOK_INTERVAL).await,
                Ok(_) | Err(_) => return pending().await,
            }
        }
    }

    pub(crate) async fn has_cancelled(&self, job: &GroupRecord) -> bool {
        self.state_within(job, Duration::ZERO).await == Ok(QueueJobState::Cancelled)
    }

    /// A delivered job's state, once it has ended or the time has passed.
    async fn state_within(
        &self,
        job: &GroupRecord,
        wait: Duration,
    ) -> Result<QueueJobState, CallFailed> {
        let get = QueueGet {
            offset: Some(job.offset),
            wait_ms: millis_u32(wait),
            ..self.get_call(job.shard)
        };
        let got = Box::pin(self.get(get)).await?;
        Ok(QueueJobState::of(got.job.state))
    }

    fn note_result(&self, job: &ActiveJob, result: Option<Bytes>) {
        if self.0.options.keeps_results {
            job.set_result(JobResult {
                value: self.storable(result),
                keep_ms: self.keep_ms(),
            });
        }
    }

    /// Replaces a result that is too large with a problem.
    pub(super) fn storable(&self, result: Option<Bytes>) -> Option<Bytes> {
        let problem = self.excess(result.as_ref());
        problem.as_deref().map(Self::problem_result).or(result)
    }

    /// Describes the problem of a result that is over the stream's record limit.
    fn excess(&self, result: Option<&Bytes>) -> Option<String> {
        let bytes = result?.len();
        let limit = self.last_layout()?.stream.max_record_bytes as usize;
        (bytes > limit).then(|| format!("the result has {bytes} bytes, but the limit is {limit}"))
    }
}

/// The text of a [problem](Queue::problem_result).
pub(super) fn problem_in(result: &[u8]) -> Option<String> {
    let text = result.strip_prefix(PROBLEM_PREFIX)?;
    Some(String::from_utf8_lossy(text).into_owned())
}
