//! Watches over one attempt: starts its handler, enforces the time limit, settles the job and reports a failure.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::active::{Cancelled, Remaining};
use super::consumer::is_set;
use super::failure::Wish;
use super::time_limit::{Expiry, TimeLimit};
use super::warnings::Warnings;
use super::{ActiveJob, AfterFailure, FailedAttempt, Job, JobFailed, JobFate, JobSlot};
use crate::error::{CallFailed, SettleFailed};

/// How long a cancelled handler may take to stop before it is reported.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// How long a stopping worker waits for cancelled handlers. With the default grace period, this stays below the 30 s
/// after which Kubernetes kills a process.
pub(super) const CLEANUP: Duration = Duration::from_secs(3);

/// How long storing a result may take before it counts as held up.
const SLOW_RESULT: Duration = Duration::from_secs(1);

const CLEANUP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) type Handling = Pin<Box<dyn Future<Output = Result<(), JobFailed>> + Send>>;
pub(super) type Handler = Arc<dyn Fn(ActiveJob) -> Handling + Send + Sync>;
pub(super) type Hook<T> = Arc<dyn Fn(&T) + Send + Sync>;
/// Returns an error if no job can succeed on this worker.
pub(crate) type FaultCheck = Box<dyn Fn() -> Option<CallFailed> + Send + Sync>;

/// The rules for every attempt of one worker.
#[derive(Default)]
pub(super) struct Supervisor {
    pub(super) time_limit: TimeLimit,
    pub(super) skips_delays: bool,
    /// Whether a slot stays taken until the broker has the result. The next job of the same key is available only then,
    /// and must not lose the slot to a less urgent group.
    pub(super) settles_in_slot: bool,
    pub(super) fault_checks: Vec<FaultCheck>,
    pub(super) before_attempt: Option<Hook<ActiveJob>>,
    pub(super) after_attempt: Option<Hook<ActiveJob>>,
    pub(super) on_failure: Option<Hook<FailedAttempt>>,
    pub(super) on_stuck: Option<Hook<ActiveJob>>,
    pub(super) warnings: Warnings,
}

/// A handler's task. Dropping this cancels the handler, and lets the job's claim lapse.
struct Running {
    task: JoinHandle<Result<(), JobFailed>>,
    job: ActiveJob,
}

/// Calls the hook `after_attempt` when it is dropped, so also after a panic or a cancellation.
struct AfterAttempt<'a>(&'a Supervisor, &'a ActiveJob);

impl Supervisor {
    /// Runs the attempt to its end, or until `abandoned` is set. An error means that the worker must stop.
    pub(super) async fn run(
        self: Arc<Self>,
        slot: JobSlot,
        handler: Handler,
        mut abandoned: watch::Receiver<bool>,
    ) -> Result<(), CallFailed> {
        let job = slot.job().clone();
        let settling_slot = self.settles_in_slot.then(|| slot.clone());
        let task = tokio::spawn(Arc::clone(&self).handle(slot, handler));
        let mut running = Running { task, job };
        // The rare calls are boxed to keep this task small.
        let handled = tokio::select! {
            biased;
            ended = &mut running.task => ended.unwrap_or_else(|panic| Err(panic.into())),
            expiry = self.time_limit.expiry(&running.job) => {
                // From now on only the handler keeps the slot, which shows whether it is stuck.
                drop(settling_slot);
                Box::pin(self.expire(&running, expiry)).await;
                return Ok(());
            }
            () = running.job.cancellation() => {
                drop(running.cancel(Cancelled::Request));
                return Ok(());
            }
            stale = running.job.lost_claim() => {
                drop(settling_slot);
                Box::pin(self.stop_without_claim(&mut running, stale)).await;
                return Ok(());
            }
            () = is_set(&mut abandoned) => {
                drop(settling_slot);
                Box::pin(running.give_back()).await;
                return Ok(());
            }
        };
        let remaining = running.job.end();
        let Err(failed) = handled else {
            self.finish(&running.job, remaining, &mut abandoned).await;
            return Ok(());
        };
        if let Some(fault) = self.fault_checks.iter().find_map(|check| check()) {
            Box::pin(release(remaining)).await;
            return Err(fault);
        }
        Box::pin(self.fail(&running.job, remaining, failed)).await;
        Ok(())
    }

    async fn handle(self: Arc<Self>, slot: JobSlot, handler: Handler) -> Result<(), JobFailed> {
        let job = slot.job();
        call_hook("before_attempt", self.before_attempt.as_ref(), job);
        let _after = AfterAttempt(&self, job);
        if self.time_limit.probe.is_none() {
            job.start_time();
        }
        handler(job.clone()).await
    }

    async fn expire(&self, running: &Running, expiry: Expiry) {
        let Expiry::Exceeded(limit) = expiry else {
            return running.give_back().await;
        };
        let remaining = running.cancel(Cancelled::TimeLimit);
        self.watch_for_stuck(running.job.clone());
        let reason = format!("the handler ran longer than its time limit of {limit:?}");
        self.fail(&running.job, remaining, reason.into()).await;
    }

    async fn stop_without_claim(&self, running: &mut Running, stale: SettleFailed) {
        drop(running.cancel(Cancelled::ClaimLost));
        // A handler in another language is told when its task ends, and must hear that before the report.
        drop((&mut running.task).await);
        if !running.job.was_cancelled_before(&stale).await {
            let reason = "the worker lost its claim, and asked the handler to stop".to_owned();
            self.report(&running.job, reason, JobFate::Unknown(stale));
        }
    }

    async fn finish(
        &self,
        job: &ActiveJob,
        remaining: Remaining,
        abandoned: &mut watch::Receiver<bool>,
    ) {
        let (Remaining::Unsettled(held) | Remaining::Conflicted(held)) = remaining else {
            return;
        };
        if !job.is_acked_by_handler()
            && let Err(failed) = acknowledge(job, held, abandoned).await
            && !job.was_cancelled_before(&failed).await
        {
            let reason = "the handler succeeded, but the job could not be acknowledged".to_owned();
            self.report(job, reason, JobFate::Unknown(failed));
        }
    }

    async fn fail(&self, job: &ActiveJob, remaining: Remaining, failed: JobFailed) {
        let yields = failed.wish == Wish::Retry(Some(Duration::ZERO)) && job.is_stopping();
        let fate = match remaining {
            Remaining::Nothing => Ok(JobFate::Settled),
            Remaining::Conflicted(held) if failed.wish == Wish::Retry(None) => {
                held.release().await.map(|()| JobFate::Released)
            }
            Remaining::Conflicted(held) | Remaining::Unsettled(held) if yields => {
                held.release().await.map(|()| JobFate::Released)
            }
            Remaining::Conflicted(held) | Remaining::Unsettled(held) => {
                self.grant_wish(held, &failed).await
            }
        };
        match fate {
            Err(unsettled) if job.was_cancelled_before(&unsettled).await => {}
            fate => self.report(job, failed.reason, fate.unwrap_or_else(JobFate::Unknown)),
        }
    }

    async fn grant_wish(&self, job: Job, failed: &JobFailed) -> Result<JobFate, SettleFailed> {
        let Wish::Retry(delay) = failed.wish else {
            job.set_aside(&failed.reason).await?;
            return Ok(JobFate::DeadLetter);
        };
        let delay = self.skips_delays.then_some(Duration::ZERO).or(delay);
        Ok(match job.fail_with_delay(&failed.reason, delay).await? {
            AfterFailure::Retry(delay) => JobFate::Retry(delay),
            AfterFailure::DeadLetter => JobFate::DeadLetter,
        })
    }

    fn report(&self, job: &ActiveJob, reason: String, fate: JobFate) {
        let failure = FailedAttempt {
            job: job.clone(),
            reason,
            fate,
        };
        let stream = job.stream();
        let group = job.group().name();
        tracing::warn!(stream, group, reason = failure.reason.as_str(), "{failure}");
        call_hook("on_failure", self.on_failure.as_ref(), &failure);
    }

    fn watch_for_stuck(&self, job: ActiveJob) {
        let hook = self.on_stuck.clone();
        tokio::spawn(async move {
            sleep(STUCK_AFTER).await;
            if job.is_slot_kept() {
                tracing::warn!("{job} has not stopped at its time limit, and keeps its slot");
                call_hook("on_stuck", hook.as_ref(), &job);
            }
        });
    }
}

pub(super) fn call_hook<T: ?Sized>(name: &str, hook: Option<&Hook<T>>, argument: &T) {
    if let Some(hook) = hook
        && catch_unwind(AssertUnwindSafe(|| hook(argument))).is_err()
    {
        tracing::warn!("the hook {name} panicked");
    }
}

/// A result can wait for a quota without end. It then takes a slot, and a worker that stops gives the job back.
async fn acknowledge(
    job: &ActiveJob,
    held: Job,
    abandoned: &mut watch::Receiver<bool>,
) -> Result<(), SettleFailed> {
    if held.result.is_none() {
        return held.ack().await;
    }
    let giving_up = async {
        sleep(SLOW_RESULT).await;
        let _slot = job.occupy_slot();
        is_set(abandoned).await;
        sleep(SLOW_RESULT).await;
    };
    tokio::select! {
        biased;
        acked = held.ack() => return acked,
        () = giving_up => {}
    }
    job.warn(&format!(
        "the worker stops before the result of {job} was stored, so the job will run again"
    ));
    Box::pin(job.release_claim()).await
}

async fn release(remaining: Remaining) {
    if let Remaining::Unsettled(job) | Remaining::Conflicted(job) = remaining
        && let Err(failed) = job.release().await
    {
        tracing::warn!(%failed, "cannot release a job; it will run again when its claim lapses");
    }
}

impl Running {
    fn cancel(&self, by: Cancelled) -> Remaining {
        let remaining = self.job.cancel(by);
        self.task.abort();
        remaining
    }

    /// Cancels the handler, and releases the job once it has cleaned up. The next attempt then finds its checkpoint.
    async fn give_back(&self) {
        let remaining = self.cancel(Cancelled::Shutdown);
        let deadline = Instant::now() + CLEANUP;
        while self.job.is_slot_kept() && Instant::now() < deadline {
            sleep(CLEANUP_CHECK_INTERVAL).await;
        }
        release(remaining).await;
    }
}

impl Drop for AfterAttempt<'_> {
    fn drop(&mut self) {
        let Self(supervisor, job) = *self;
        job.stop_time();
        call_hook("after_attempt", supervisor.after_attempt.as_ref(), job);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.task.is_finished() {
            self.cancel(Cancelled::Shutdown);
        }
        self.job.end();
    }
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor")
            .field("timeout", &self.time_limit.limit)
            .finish_non_exhaustive()
    }
}
