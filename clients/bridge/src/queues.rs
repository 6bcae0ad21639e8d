//! Serves the calls on job queues and their jobs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_client::{
    ActiveJob, Claim, Client, JobHandle, NewJob, Queue, QueueJob, QueueJobState, QueueJobStatus,
    QueueOptions, ResultFailed,
};
use parking_lot::Mutex;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::groups;
use crate::value::{Value, fields, row};

/// How many jobs a listing returns, unless the call sets a limit.
const PAGE_DEFAULT: usize = 100;

/// The queues that a connection has used. Calls name their queue, and share what it has learned through this table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<(String, QueueOptions), Queue>>>);

impl Queues {
    /// The queue that the arguments describe.
    pub(crate) fn get(&self, client: &Client, args: &mut Args) -> Outcome<Queue> {
        let mut options = QueueOptions::default();
        options = args.apply(options, "group", |it, name: String| it.group(name))?;
        options = args.apply(options, "create", QueueOptions::create)?;
        options = args.apply(options, "keep", QueueOptions::keep)?;
        options = args.apply(options, "results", QueueOptions::results)?;
        let key = (args.text("stream")?, options);
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(&key) {
            return Ok(queue.clone());
        }
        let queue = client.queue(&key.0, key.1.clone())?;
        queues.insert(key, queue.clone());
        Ok(queue)
    }

    /// The queue that the arguments describe, unless they describe a plain group.
    pub(crate) fn find(&self, client: &Client, args: &mut Args) -> Outcome<Option<Queue>> {
        let is_queue: bool = args.or_default("is_queue")?;
        is_queue.then(|| self.get(client, args)).transpose()
    }
}

pub(crate) async fn call(queue: Queue, name: &str, mut args: Args) -> Outcome {
    match name {
        "add" => Ok(added(&Box::pin(queue.add(new_job(args)?)).await?)),
        "add_many" => Box::pin(add_many(&queue, args)).await,
        "jobs" => Box::pin(list(&queue, args)).await,
        "progress" => Box::pin(progress(&queue, args)).await,
        _ => Box::pin(call_on_job(queue.job(&args.text("id")?), name)).await,
    }
}

async fn call_on_job(job: JobHandle, name: &str) -> Outcome {
    match name {
        "status" => Ok(status(job.status().await?)),
        "cancel" => Ok(Box::pin(job.cancel()).await?.into()),
        "retry" => Ok(Box::pin(job.retry()).await?.into()),
        _ => Err(Failure::unknown_call(name)),
    }
}

async fn add_many(queue: &Queue, mut args: Args) -> Outcome {
    let items = args.required::<Vec<Args>>("jobs")?.into_iter().enumerate();
    let jobs = items.map(|(index, item)| new_job(item).map_err(|it| it.within("jobs", index)));
    let jobs = jobs.collect::<Outcome<_>>()?;
    Ok(Value::list(queue.add_many(jobs).await?.iter().map(added)))
}

fn added(job: &JobHandle) -> Value {
    row![job.id(), job.is_new()]
}

pub(crate) fn new_job(mut args: Args) -> Outcome<NewJob> {
    let mut job = NewJob::new(args.record()?);
    job = args.apply(job, "random_id", NewJob::random_id)?;
    job = args.apply(job, "id", |job, id: String| job.id(id))?;
    job = args.apply(job, "expires", NewJob::expires)?;
    Ok(
        match (args.optional("at")?, args.optional::<Duration>("delay")?) {
            (Some(_), Some(_)) => {
                let message = "a job takes a delay or the time `at`, but not both";
                return Err(Failure::wrong_type(message.to_owned()));
            }
            (Some(at), None) => job.at(at),
            (None, Some(delay)) if delay > Duration::ZERO => job.delay(delay),
            (None, _) => job,
        },
    )
}

async fn list(queue: &Queue, mut args: Args) -> Outcome {
    let word = args.text("state")?;
    let Some(state) = QueueJobState::from_name(&word) else {
        return Err(Failure::wrong_value(format!(
            "state is {word:?}, but must be scheduled, waiting, running, retrying, done, dead, cancelled or expired"
        )));
    };
    let limit = args.optional("limit")?.unwrap_or(PAGE_DEFAULT);
    let after: Option<String> = args.optional("after")?;
    let page = queue.jobs(state, after.as_deref(), limit).await?;
    Ok(row![
        Value::list(page.jobs.into_iter().map(listed)),
        page.next
    ])
}

/// Converts a job to the row `id, status, result`. A job that is done has an error only if its result is unusable.
fn listed(job: QueueJob) -> Value {
    let result = job.result.filter(|_| job.status.error.is_none());
    row![job.id, status(job.status), result]
}

fn status(status: QueueJobStatus) -> Value {
    fields! {
        state: status.state.name(),
        attempts: status.attempts,
        progress: status.progress,
        error: status.error,
        due_ms: status.due_ms.map(Value::int),
    }
}

async fn progress(queue: &Queue, mut args: Args) -> Outcome {
    let Some(job) = active_job(queue, &mut args)? else {
        let message = "this attempt has ended; report progress before the handler returns";
        return Err(Failure::new("other", "stale_claim", message));
    };
    queue.report_progress(&job, args.bytes("progress")?).await?;
    Ok(Value::Null)
}

/// The running job that `origin`, `shard` and `claim` name.
pub(crate) fn active_job(queue: &Queue, args: &mut Args) -> Outcome<Option<ActiveJob>> {
    let origin = groups::origin(args)?;
    let (offset, attempts) = args.required("claim")?;
    let claim = Claim { offset, attempts };
    Ok(queue
        .group()
        .active_job(origin, args.required("shard")?, claim))
}

/// What to store for a handler that has returned: its `result`, or the `problem` that kept the host from encoding it.
pub(crate) fn returned(args: &mut Args) -> Outcome<Option<Bytes>> {
    match args.optional::<String>("problem")? {
        Some(problem) => Ok(Some(Queue::problem_result(&problem))),
        None => args.optional("result"),
    }
}

/// Returns a list that holds the result, or null if the job has not ended after `wait`.
pub(crate) async fn result(job: JobHandle, wait: Option<Duration>) -> Outcome {
    let ended = match wait {
        Some(wait) => Box::pin(job.result_within(wait)).await,
        None => Box::pin(job.result()).await,
    };
    match ended {
        Err(ResultFailed::Unfinished { .. }) => Ok(Value::Null),
        result => Ok(row![result?]),
    }
}
