//! Runs a handler for each job of a group, several at once, until it is told to stop.

use std::collections::HashMap;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{Id, JoinError, JoinSet, yield_now};
use tokio::time::timeout;

use super::{GroupRecord, Job, KeyOrder, WorkerOptions};
use crate::error::CallFailed;

/// How long a stopping worker waits for the broker to settle its jobs. Any remaining claims simply expire.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a handler failed.
pub(crate) enum HandlerFailed {
    /// The attempt failed for this reason, and counts against the job.
    Attempt(String),
    /// No job can succeed on this worker. It releases the job, and stops with this error.
    Worker(CallFailed),
}

impl WorkerOptions {
    /// How many handlers [`run`](Self::run) runs at once; 1 by default.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.concurrency = jobs.max(1);
        self
    }

    /// How long running handlers may take after the signal to stop; 25 s by default.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Like [`run_until`](Self::run_until), stopping at SIGTERM or Ctrl-C. Once this has been called, those signals no
    /// longer terminate the process.
    ///
    /// ```no_run
    /// # async fn example(client: felix_client::Client) -> Result<(), felix_client::CallFailed> {
    /// let worker = client.group("payments", "billing")?.worker("worker-1").concurrency(8);
    /// worker.run(async |job| job.value.map(|value| println!("{value:?}")).ok_or("no value")).await
    /// # }
    /// ```
    pub async fn run<F, E>(
        self,
        handler: impl Fn(GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        self.run_until(terminated(), handler).await
    }

    /// Calls `handler` for each job and renews the claim meanwhile. `Ok` finishes the job. An error or a panic fails
    /// the attempt, and the error or panic message becomes the reason.
    ///
    /// After `stop`, handlers that outlast the [grace period](Self::grace) are cancelled. Those attempts do not count
    /// towards the attempt limit.
    ///
    /// # Errors
    /// [`CallFailed`] when the worker cannot join the group, or a poll fails with an error that retrying cannot fix.
    /// After a failed poll, the worker shuts down as it does after `stop`, and then returns the error.
    pub async fn run_until<F, E>(
        self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let handler = move |record| {
            let handled = handler(record);
            async move {
                let failed = |error: E| HandlerFailed::Attempt(format!("{error:#}"));
                handled.await.map_err(failed)
            }
        };
        self.run_jobs(stop, handler).await
    }

    pub(crate) async fn run_jobs<F>(
        self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), HandlerFailed>> + Send + 'static,
    {
        let concurrency = self.concurrency;
        let grace = self.grace;
        let handler = Arc::new(handler);
        let mut stop = pin!(stop);
        let mut worker = tokio::select! {
            worker = self.for_concurrent_jobs().into_future() => worker?,
            () = &mut stop => return Ok(()),
        };
        let mut running = Running::default();
        let outcome = loop {
            let free = concurrency - running.jobs.len();
            let claimed = tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(ended) = running.handlers.join_next_with_id() => {
                    running.settle(ended);
                    match running.fault.take() {
                        Some(fault) => break Err(fault),
                        None => continue,
                    }
                }
                claimed = worker.next_batch(free), if free > 0 => claimed,
            };
            let jobs = match claimed {
                Ok(jobs) => jobs,
                Err(failed) => break Err(failed),
            };
            for job in jobs {
                let handler = Arc::clone(&handler);
                let record = GroupRecord::clone(&job);
                let task = running.handlers.spawn(async move { handler(record).await });
                running.jobs.insert(task.id(), job);
            }
            // Yield so that quick handlers can finish, and the next poll can claim more jobs at once.
            yield_now().await;
        };
        // Wait for the running jobs. Unless the group shares its shards, this worker keeps each shard until its jobs
        // end.
        let _ = timeout(grace, running.drain()).await;
        running.handlers.abort_all();
        let closing = async {
            running.drain().await;
            running.settling.join_all().await;
            worker.close().await;
        };
        let _ = timeout(SETTLE_TIMEOUT, closing).await;
        outcome
    }

    /// Adjusts the options for concurrent handlers. Jobs of one batch run at the same time, so a batch must not contain
    /// two jobs with the same key.
    fn for_concurrent_jobs(self) -> Self {
        if self.key_order == KeyOrder::WithinBatch {
            self.key_order(KeyOrder::OneAtATime)
        } else {
            self
        }
    }
}

/// The jobs that have begun and are not settled yet.
#[derive(Default)]
struct Running {
    handlers: JoinSet<Result<(), HandlerFailed>>,
    jobs: HashMap<Id, Job>,
    settling: JoinSet<()>,
    /// The error with which a handler has asked the worker to stop.
    fault: Option<CallFailed>,
}

impl Running {
    /// Reports a job's result to the broker in the background, so that another handler can start at once.
    fn settle(&mut self, ended: Result<(Id, Result<(), HandlerFailed>), JoinError>) {
        let (id, outcome) = match ended {
            Ok((id, Ok(()))) => (id, Some(Ok(()))),
            Ok((id, Err(HandlerFailed::Attempt(reason)))) => (id, Some(Err(reason))),
            Ok((id, Err(HandlerFailed::Worker(fault)))) => {
                self.fault = Some(fault);
                (id, None)
            }
            Err(error) => (error.id(), error.is_panic().then(|| Err(error.to_string()))),
        };
        let Some(job) = self.jobs.remove(&id) else {
            return;
        };
        while self.settling.try_join_next().is_some() {}
        self.settling.spawn(async move {
            // The rare calls are boxed to keep this task small.
            let settled = match outcome {
                Some(Ok(())) if job.is_acked_by_handler() => Ok(()),
                Some(Ok(())) => job.ack().await,
                Some(Err(reason)) => Box::pin(job.fail(&reason)).await.map(drop),
                None => Box::pin(job.release()).await,
            };
            if let Err(failed) = settled {
                tracing::warn!(%failed, "cannot report a job's result; the job may run again");
            }
        });
    }

    async fn drain(&mut self) {
        while let Some(ended) = self.handlers.join_next_with_id().await {
            self.settle(ended);
        }
    }
}

/// Waits for SIGTERM or Ctrl-C.
pub(crate) async fn terminated() {
    #[cfg(unix)]
    if let Ok(mut term) = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
    {
        return tokio::select! {
            _ = term.recv() => {}
            Ok(()) = tokio::signal::ctrl_c() => {}
        };
    }
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
