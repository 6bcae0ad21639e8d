//! A worker that serves one or more groups, with one limit on how many handlers run at once.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use felix_wire::Code;
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::emptying::Emptying;
use super::sources::{Claimed, Route, Sources};
use super::supervisor::{CLEANUP, FaultCheck, Handling, Supervisor};
use super::time_limit::Probe;
use super::warnings::Warnings;
use super::worker::GRACE;
use super::{ActiveJob, FailedAttempt, Group, JobFailed, KeyOrder, WorkerOptions, terminated};
use crate::client::Client;
use crate::error::{CallFailed, Refused, Retry};
use crate::queues::Queue;

/// How long a stopping worker waits for the broker to settle its jobs. Any remaining claims simply expire.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs handlers for the jobs of one or more groups. Made by [`Client::worker`].
///
/// A claim is renewed while its handler runs. `Ok` finishes the job, and a [`JobFailed`] or a panic fails the attempt.
/// Every failure is logged through `tracing`.
///
/// ```no_run
/// # use felix_client::{ActiveJob, CallFailed, Client, JobFailed};
/// async fn send(job: ActiveJob) -> Result<(), JobFailed> {
///     let address = job.value.as_ref().ok_or_else(|| JobFailed::reject("no address"))?;
///     println!("to {}", str::from_utf8(address)?);
///     Ok(())
/// }
///
/// # async fn example(client: Client) -> Result<(), CallFailed> {
/// client
///     .worker("worker-1")
///     .serve(&client.group("urgent", "mailers")?, send)
///     .serve(&client.group("emails", "mailers")?, send)
///     .concurrency(8)
///     .run()
///     .await
/// # }
/// ```
#[must_use = "call `run`"]
pub struct JobRunner {
    name: String,
    routes: Vec<Route>,
    /// Whether the handlers of plain groups acknowledge their own jobs.
    handler_acks: bool,
    concurrency: usize,
    grace: Duration,
    visibility: Option<Duration>,
    stops_when_empty: bool,
    supervisor: Supervisor,
}

/// The side that acknowledges a queue's job when its handler succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckedBy {
    Worker,
    Handler,
}

impl Client {
    /// Returns a worker that serves no group yet. One that restarts under the same name takes its jobs back at once.
    pub fn worker(&self, name: &str) -> JobRunner {
        JobRunner::new(name)
    }
}

impl JobRunner {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            routes: Vec::new(),
            handler_acks: false,
            concurrency: 1,
            grace: GRACE,
            visibility: None,
            stops_when_empty: false,
            supervisor: Supervisor::default(),
        }
    }

    /// Adds a group. It gets a free slot only if no group that this method added earlier has a job ready.
    pub fn serve<F>(
        self,
        group: &Group,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobFailed>> + Send + 'static,
    {
        let options = group.worker(&self.name);
        self.route(options, None, handler)
    }

    /// Adds a group that comes after all those of [`serve`](Self::serve). While several such groups have jobs ready,
    /// they start them in proportion to their weights.
    pub fn serve_weighted<F>(
        self,
        group: &Group,
        weight: u32,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobFailed>> + Send + 'static,
    {
        let options = group.worker(&self.name);
        self.route(options, Some(weight), handler)
    }

    pub(crate) fn route_queue<F>(
        self,
        queue: &Queue,
        weight: Option<u32>,
        acked_by: AckedBy,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobFailed>> + Send + 'static,
    {
        let mut options = queue.group().worker(&self.name);
        options.handler_acks = acked_by == AckedBy::Handler;
        let mut runner = self.route(options, weight, handler);
        if let Some(route) = runner.routes.last_mut() {
            route.queue = Some(queue.clone());
        }
        runner
    }

    pub(super) fn route<F>(
        mut self,
        mut options: WorkerOptions,
        weight: Option<u32>,
        handler: impl Fn(ActiveJob) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobFailed>> + Send + 'static,
    {
        // The jobs of one batch run at the same time, so a batch must not contain two jobs with the same key.
        if options.key_order == KeyOrder::WithinBatch {
            options.key_order = KeyOrder::OneAtATime;
        }
        let handler = Arc::new(move |job: ActiveJob| -> Handling { Box::pin(handler(job)) });
        self.routes.push(Route {
            options,
            queue: None,
            weight,
            handler,
        });
        self
    }

    /// How many handlers run at once, in all groups together; 1 by default.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.concurrency = jobs;
        self
    }

    /// Fails an attempt that takes longer than `limit`, and cancels its handler. By default there is no limit.
    ///
    /// The time counts from the handler's start to its return, without the commit of a transaction that acknowledges the
    /// job. While something blocks the runtime, at most a tenth of the limit passes.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.supervisor.time_limit.limit = Some(limit);
        self
    }

    /// How long running handlers may take after the signal to stop; 25 s by default.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// See [`WorkerOptions::visibility`].
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = Some(visibility);
        self
    }

    /// Calls `hook` before each handler, in its task. It must not block, and its panic does not fail the job.
    pub fn before_attempt(mut self, hook: impl Fn(&ActiveJob) + Send + Sync + 'static) -> Self {
        self.supervisor.before_attempt = Some(Arc::new(hook));
        self
    }

    /// Like [`before_attempt`](Self::before_attempt), once the handler has returned, panicked or been cancelled.
    pub fn after_attempt(mut self, hook: impl Fn(&ActiveJob) + Send + Sync + 'static) -> Self {
        self.supervisor.after_attempt = Some(Arc::new(hook));
        self
    }

    /// Calls `hook` after each failed attempt, once the job's fate is known. It must not block.
    pub fn on_failure(mut self, hook: impl Fn(&FailedAttempt) + Send + Sync + 'static) -> Self {
        self.supervisor.on_failure = Some(Arc::new(hook));
        self
    }

    /// Calls `hook` if a handler still [keeps its slot](ActiveJob::keep_slot) two seconds after its time limit. It must
    /// not block.
    pub fn on_stuck(mut self, hook: impl Fn(&ActiveJob) + Send + Sync + 'static) -> Self {
        self.supervisor.on_stuck = Some(Arc::new(hook));
        self
    }

    /// Calls `hook` with each problem that fails no job, such as a lost connection or a progress that was not stored. The
    /// worker also logs them with `tracing`. The hook must not block.
    pub fn on_warning(mut self, hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.supervisor.warnings = Warnings(Some(Arc::new(hook)));
        self
    }

    /// Also stops once every job is finished or a dead letter. It waits for retries, but not for records that are not due.
    pub fn until_empty(mut self) -> Self {
        self.stops_when_empty = true;
        self
    }

    /// Retries failed jobs at once, whatever the policy or the handler asks for. With
    /// [`until_empty`](Self::until_empty), it also runs delayed jobs early, soonest first. This is meant for tests.
    pub fn skip_delays(mut self) -> Self {
        self.supervisor.skips_delays = true;
        self
    }

    /// Declares that the handlers run in Python or Node.js, which calls [`ActiveJob::start_time`]. `probe` waits until
    /// the interpreter is responsive, and gives `false` once it has been silent for the given time.
    #[doc(hidden)]
    pub fn hosted<F>(mut self, probe: impl Fn(Duration) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let probe: Probe = Box::new(move |patience| Box::pin(probe(patience)));
        self.supervisor.time_limit.probe = Some(probe);
        self
    }

    /// Leaves acknowledging to the handlers of plain groups.
    pub(crate) fn without_acks(mut self) -> Self {
        self.handler_acks = true;
        self
    }

    /// After each failure, `check` says whether the worker must stop.
    pub(crate) fn check_faults(mut self, check: FaultCheck) -> Self {
        self.supervisor.fault_checks.push(check);
        self
    }

    /// Like [`run_until`](Self::run_until), stopping at SIGTERM or Ctrl-C. Once this has been called, those signals no
    /// longer terminate the process.
    pub async fn run(self) -> Result<(), CallFailed> {
        self.run_until(terminated()).await
    }

    /// Runs jobs until `stop`. Handlers that then outlast the [grace period](Self::grace) are cancelled, and those
    /// attempts do not count. Work that [keeps its slot](ActiveJob::keep_slot) gets three more seconds to clean up.
    ///
    /// # Errors
    /// [`CallFailed`] with the code `invalid_request` for a bad option. Also when the worker cannot join a group, or a
    /// poll fails with an error that retrying cannot fix. In that case it first shuts down as it does after `stop`.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<(), CallFailed> {
        self.check()?;
        self.supervisor.settles_in_slot = self.routes.len() > 1;
        let mut stop = pin!(stop);
        let (groups, mut sources) = tokio::select! {
            joined = Box::pin(self.join()) => joined?,
            () = &mut stop => return Ok(()),
        };
        let mut emptying = Emptying::new(groups, &self.supervisor);
        let supervisor = Arc::new(self.supervisor);
        let (abandon, abandoned) = watch::channel(false);
        let mut attempts = JoinSet::<Result<(), CallFailed>>::new();
        let outcome = loop {
            let is_busy = !attempts.is_empty();
            let may_be_empty = self.stops_when_empty && !is_busy;
            let claimed = tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(ended) = attempts.join_next() => match ended {
                    Ok(Err(fault)) => break Err(fault),
                    Ok(Ok(())) | Err(_) => continue,
                },
                claimed = sources.next(is_busy) => claimed,
                empty = async { Box::pin(emptying.emptied()).await }, if may_be_empty => break empty,
            };
            let Claimed { slots, handler } = match claimed {
                Ok(claimed) => claimed,
                Err(failed) => break Err(failed),
            };
            for slot in slots {
                let supervisor = Arc::clone(&supervisor);
                attempts.spawn(supervisor.run(slot, Arc::clone(&handler), abandoned.clone()));
            }
            // Yield so that quick handlers can finish, and the next poll can claim more jobs at once.
            yield_now().await;
        };
        sources.announce_stop();
        // Wait for the running jobs. Unless a group shares its shards, this worker keeps each shard until its jobs end.
        let _ = timeout(self.grace, drain(&mut attempts)).await;
        abandon.send_replace(true);
        let closing = async {
            let _ = tokio::join!(drain(&mut attempts), timeout(CLEANUP, sources.vacated()));
            sources.close().await;
        };
        let _ = timeout(SETTLE_TIMEOUT, closing).await;
        outcome
    }

    /// Opens the queues, and joins all groups.
    async fn join(&mut self) -> Result<(Vec<Group>, Sources), CallFailed> {
        let mut routes = std::mem::take(&mut self.routes);
        let (mut groups, warnings) = (Vec::new(), &self.supervisor.warnings);
        for Route { options, queue, .. } in &mut routes {
            if let Some(visibility) = self.visibility {
                *options = options.clone().visibility(visibility);
            }
            options.warnings = warnings.clone();
            match queue {
                Some(queue) => {
                    queue.prepare_worker().await?;
                    options.group = queue.group().clone();
                }
                None => options.handler_acks = self.handler_acks,
            }
            groups.push(options.group.clone());
        }
        Ok((groups, Sources::join(routes, self.concurrency).await?))
    }

    /// Checks the options, as [`run_until`](Self::run_until) does before it joins a group.
    pub fn check(&self) -> Result<(), CallFailed> {
        if self.routes.is_empty() {
            return invalid("a worker needs at least one group");
        }
        if self.concurrency == 0 {
            return invalid("concurrency must be at least 1");
        }
        if self.supervisor.time_limit.limit == Some(Duration::ZERO) {
            return invalid("the timeout of a job must be above 0; leave it out for no limit");
        }
        let mut seen: Vec<&Group> = Vec::new();
        for route in &self.routes {
            let group = &route.options.group;
            if route.weight == Some(0) {
                return invalid("weights must be at least 1");
            }
            if seen
                .iter()
                .any(|it| it.names == group.names && it.name == group.name)
            {
                let stream = group.names.stream();
                let name = group.name();
                return invalid(&format!(
                    "group `{name}` of stream `{stream}` is given twice; give it one handler"
                ));
            }
            seen.push(group);
        }
        Ok(())
    }
}

async fn drain(attempts: &mut JoinSet<Result<(), CallFailed>>) {
    while attempts.join_next().await.is_some() {}
}

fn invalid(message: &str) -> Result<(), CallFailed> {
    Err(CallFailed::Refused(Refused {
        code: Code::InvalidRequest.name().to_owned(),
        message: message.to_owned(),
        retry: Retry::Fatal,
        reason: None,
        number: None,
    }))
}

impl fmt::Debug for JobRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobRunner")
            .field("name", &self.name)
            .field("concurrency", &self.concurrency)
            .finish_non_exhaustive()
    }
}
