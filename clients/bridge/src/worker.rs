//! Runs the Rust worker with handlers in the host language. The host takes events in batches, and reports the outcome
//! of each job.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_client::{
    ActiveJob, CallFailed, Client, FailedAttempt, GroupRecord, JobFailed, JobFate, JobRunner,
    JobSlot, Queue,
};
use futures_util::TryFutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::args::Args;
use crate::events::{self, Event};
use crate::failure::{Failure, Outcome};
use crate::queues::{Queues, returned};
use crate::reason::reason;
use crate::value::{Value, fields, row};
use crate::{groups, transaction};

/// A running worker. The channel of events is unbounded, but a job keeps its slot until the host has answered it.
#[derive(Debug)]
pub(crate) struct Worker {
    events: tokio::sync::Mutex<events::Receiver>,
    /// The worker's result, which is set before its events end.
    ended: Arc<Mutex<Option<Result<(), CallFailed>>>>,
    host: Host,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// The jobs whose slots the host holds, by id.
type Running = Arc<Mutex<HashMap<u64, HostJob>>>;

/// A handler's result, if it has one, or its failure.
type Handled = Result<Option<Bytes>, JobFailed>;

#[derive(Debug)]
struct HostJob {
    job: ActiveJob,
    /// `None` once the host has answered.
    outcome: Option<oneshot::Sender<Handled>>,
    _slot: Option<JobSlot>,
}

/// Sends events to the host. It does not keep the channel open, so the events end with the worker.
#[derive(Clone, Debug)]
struct Host {
    events: events::Sender,
    running: Running,
}

/// Tells the host if the worker cancels a job, which it does by dropping the handler's future.
#[derive(Debug)]
struct CancelNotice {
    host: Host,
    job: ActiveJob,
}

impl Worker {
    pub(crate) fn start(client: &Client, queues: &Queues, args: Args) -> Outcome<Arc<Self>> {
        let (open, sender, events) = events::channel();
        let host = Host {
            events: sender,
            running: Running::default(),
        };
        let (runner, to_create) = runner(client, queues, args, &host)?;
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let ended = Arc::new(Mutex::new(None));
        let result = Arc::clone(&ended);
        tokio::spawn(async move {
            for queue in to_create {
                // The handle is shared, and may have seen this queue deleted. The runner reports any failure.
                drop(stopped.run_until_cancelled(Box::pin(queue.open())).await);
            }
            let outcome = Box::pin(runner.run_until(stopped.cancelled_owned())).await;
            *result.lock() = Some(outcome);
            drop(open);
        });
        Ok(Arc::new(Self {
            events: events.into(),
            ended,
            host,
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        }))
    }

    /// Waits for events, and returns null once the worker has stopped. Each is `kind, job id, detail`:
    ///
    /// * `job`: run a handler. The detail is the index of the group, the record, for a queue the job's id, and
    ///   the group's name.
    /// * `stopping`: tell the handler that the grace period has begun.
    /// * `cancel`: tell the handler to stop. The detail says whether its time is up. The job must still be answered.
    ///   Only a job whose time is up is then reported as `failed`.
    /// * `failed`: log a failure, and call the hook.
    /// * `stuck`: log this message as an error.
    /// * `warning`: log this message. The job id is 0.
    pub(crate) async fn next(&self) -> Outcome {
        let batch = self.events.lock().await.next().await;
        if let Some(events) = batch {
            return Ok(Value::List(events));
        }
        self.ended.lock().take().transpose()?;
        Ok(Value::Null)
    }

    /// Starts the time limit of job `id`, whose handler is about to be called.
    pub(crate) fn start_time(&self, mut args: Args) -> Outcome {
        let id: u64 = args.required("id")?;
        self.host.events.note_alive();
        if let Some(held) = self.host.running.lock().get(&id) {
            held.job.start_time();
        }
        Ok(Value::Null)
    }

    /// Answers job `id`. It has failed if there are `errors`, and then `reject` or `retry_after` may say what follows.
    /// Otherwise it may have a `result` or a `problem`. With `keeps_slot`, the slot stays taken until [`Self::free`].
    pub(crate) fn done(&self, mut args: Args) -> Outcome {
        let id: u64 = args.required("id")?;
        self.host.events.note_alive();
        let mut running = self.host.running.lock();
        let answer = running.get_mut(&id).and_then(|held| held.outcome.take());
        if !args.or_default::<bool>("keeps_slot")? {
            running.remove(&id);
        }
        drop(running);
        if let Some(answer) = answer {
            // The host does not wait for this call, so a bad answer must show as the job's failure.
            let unreadable = |_| Err("the handler's error could not be read".into());
            let _ = answer.send(outcome(args).unwrap_or_else(unreadable));
        }
        Ok(Value::Null)
    }

    pub(crate) fn free(&self, mut args: Args) -> Outcome {
        let id: u64 = args.required("id")?;
        self.host.running.lock().remove(&id);
        Ok(Value::Null)
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }
}

/// Also returns the queues that have the option `create`.
fn runner(
    client: &Client,
    queues: &Queues,
    mut args: Args,
    host: &Host,
) -> Outcome<(JobRunner, Vec<Queue>)> {
    let mut to_create = Vec::new();
    let mut runner = client.worker(&args.text("name")?);
    let served: Vec<Args> = args.required("groups")?;
    let weights: Option<Vec<u32>> = args.optional("weights")?;
    if weights.as_ref().is_some_and(|it| it.len() != served.len()) {
        let message = "weights must have one number for each group".to_owned();
        return Err(Failure::wrong_value(message));
    }
    for (index, mut names) in served.into_iter().enumerate() {
        let weight = weights.as_ref().and_then(|it| it.get(index)).copied();
        let host = host.clone();
        // Only a handler that acknowledges its job in a transaction has these options.
        let mut transactions: Option<Args> = names.optional("transactions")?;
        if let Some(options) = &mut transactions {
            runner = runner.watch_transactions(&transaction::options(client, options)?);
        }
        let creates = names.is_set("create");
        if let Some(queue) = queues.find(client, &mut names)? {
            to_create.extend(creates.then(|| queue.clone()));
            let handler = move |job: ActiveJob| {
                let id = Queue::id_of(&job);
                host.clone().handle(index, job, Some(id))
            };
            runner = match transactions {
                Some(_) => {
                    runner.serve_queue_acking(&queue, weight, move |job| handler(job).map_ok(drop))
                }
                None => runner.serve_queue(&queue, weight, handler),
            };
            continue;
        }
        let group = groups::group(client, &mut names)?;
        let handler = move |job| host.clone().handle(index, job, None).map_ok(drop);
        runner = match weight {
            Some(weight) => runner.serve_weighted(&group, weight, handler),
            None => runner.serve(&group, handler),
        };
    }
    runner = runner.concurrency(args.required("concurrency")?);
    runner = args.apply(runner, "visibility", JobRunner::visibility)?;
    runner = args.apply(runner, "grace", JobRunner::grace)?;
    runner = args.apply(runner, "timeout", JobRunner::timeout)?;
    // A group's transactional worker has this name for the same limit.
    runner = args.apply(runner, "job_timeout", JobRunner::timeout)?;
    if args.or_default("until_empty")? {
        runner = runner.until_empty();
    }
    if args.or_default("skip_delays")? {
        runner = runner.skip_delays();
    }
    if let Err(CallFailed::Refused(refused)) = runner.check() {
        return Err(Failure::wrong_value(refused.message));
    }
    let reporter = host.clone();
    let watcher = host.clone();
    let (events, warnings) = (host.events.clone(), host.events.clone());
    let runner = runner
        .hosted(move |patience| events.clone().probe(patience))
        .on_failure(move |failure| reporter.send("failed", &failure.job, described(failure)))
        .on_warning(move |message| {
            warnings.send(Event::ForHost(row!["warning", Value::int(0), message]))
        })
        .on_stuck(move |job| {
            let message = format!("{job} has not stopped at its time limit, and keeps its slot");
            watcher.send("stuck", job, message.into());
        });
    Ok((runner, to_create))
}

fn outcome(mut args: Args) -> Outcome<Handled> {
    let Some(reason) = args.optional("errors")?.map(reason) else {
        return Ok(Ok(returned(&mut args)?));
    };
    if args.or_default("reject")? {
        return Ok(Err(JobFailed::reject(reason)));
    }
    Ok(Err(match args.optional::<Duration>("retry_after")? {
        Some(delay) => JobFailed::retry_in(delay, reason),
        None => reason.into(),
    }))
}

fn described(failure: &FailedAttempt) -> Value {
    let mut retry_in = Value::Null;
    let fate = match &failure.fate {
        JobFate::Retry(delay) => {
            retry_in = Value::Float(delay.as_secs_f64());
            "retry"
        }
        JobFate::DeadLetter => "dead",
        JobFate::Released => "released",
        JobFate::Settled => "settled",
        JobFate::Unknown(_) | _ => "unknown",
    };
    let job = &failure.job;
    fields! {
        message: failure.to_string(),
        stream: job.stream(),
        group: job.group().name(),
        record: groups::record(GroupRecord::clone(job)),
        reason: failure.reason.as_str(),
        is_timeout: job.is_overdue(),
        fate: fate,
        retry_in: retry_in,
    }
}

impl Host {
    async fn handle(self, group: usize, job: ActiveJob, id: Option<String>) -> Handled {
        let (outcome, mut answered) = oneshot::channel();
        let held = HostJob {
            job: job.clone(),
            outcome: Some(outcome),
            _slot: job.keep_slot(),
        };
        self.running.lock().insert(job.id(), held);
        let record = groups::record(GroupRecord::clone(&job));
        self.send(
            "job",
            &job,
            row![Value::int(group as u64), record, id, job.group().name()],
        );
        let notice = CancelNotice { host: self, job };
        tokio::select! {
            biased;
            handled = &mut answered => return handled?,
            () = notice.job.stopping() => notice.host.send("stopping", &notice.job, Value::Null),
        }
        answered.await?
    }

    fn send(&self, kind: &str, job: &ActiveJob, detail: Value) {
        let event = row![kind, Value::int(job.id()), detail];
        self.events.send(Event::ForHost(event));
    }
}

impl Drop for CancelNotice {
    fn drop(&mut self) {
        if self.job.is_cancelled() {
            let is_timeout = self.job.is_overdue();
            self.host.send("cancel", &self.job, is_timeout.into());
        }
    }
}
