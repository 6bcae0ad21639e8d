//! Serves the calls on job queues and their jobs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use felix_client::{Claim, Client, JobHandle, NewJob, Queue, QueueOptions, ResultFailed};
use parking_lot::Mutex;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::groups;
use crate::value::{Value, fields, row};

/// The queues that a connection has used. Calls name their queue, and share what it has learned through this table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<(String, QueueOptions), Queue>>>);

impl Queues {
    /// The queue that the arguments describe.
    pub(crate) fn get(&self, client: &Client, args: &mut Args) -> Outcome<Queue> {
        let mut options = QueueOptions::default().group(args.text("group")?);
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
}

pub(crate) async fn call(queue: Queue, name: &str, mut args: Args) -> Outcome {
    match name {
        "add" => Box::pin(add(&queue, args)).await,
        "progress" => Box::pin(progress(&queue, args)).await,
        "status" => Box::pin(status(queue.job(&args.text("id")?))).await,
        "result" => Box::pin(result(queue.job(&args.text("id")?), args)).await,
        "cancel" => Ok(Box::pin(queue.job(&args.text("id")?).cancel())
            .await?
            .into()),
        _ => Err(Failure::unknown_call(name)),
    }
}

async fn add(queue: &Queue, args: Args) -> Outcome {
    Ok(queue.add(new_job(args)?).await?.id().into())
}

pub(crate) fn new_job(mut args: Args) -> Outcome<NewJob> {
    let mut job = NewJob::new(args.record()?);
    job = args.apply(job, "random_id", NewJob::random_id)?;
    job = args.apply(job, "id", |job, id: String| job.id(id))?;
    Ok(
        match (args.optional("at")?, args.optional::<Duration>("delay")?) {
            (Some(_), Some(_)) => {
                let message = "a job takes a delay or the time `at`, but not both";
                return Err(Failure::wrong_type(message.to_owned()));
            }
            (Some(at), None) => job.at(at),
            (None, Some(delay)) if delay > Duration::ZERO => job.at(SystemTime::now() + delay),
            (None, _) => job,
        },
    )
}

async fn progress(queue: &Queue, mut args: Args) -> Outcome {
    let origin = groups::origin(&mut args)?;
    let claim = Claim {
        offset: args.required("offset")?,
        attempts: args.required("attempts")?,
    };
    let shard = args.required("shard")?;
    let Some(job) = queue.group().active_job(origin, shard, claim) else {
        let message = "this attempt has ended; report progress before the handler returns";
        return Err(Failure::new("other", "stale_claim", message));
    };
    queue.report_progress(&job, args.bytes("progress")?).await?;
    Ok(Value::Null)
}

async fn status(job: JobHandle) -> Outcome {
    let status = job.status().await?;
    Ok(fields! {
        state: status.state.name(),
        attempts: status.attempts,
        progress: status.progress,
        error: status.error,
        due_ms: status.due_ms.map(Value::int),
    })
}

/// Returns a list that holds the result, or null if the job has not ended after `wait`. The host cannot cancel a call,
/// so it waits in short turns.
async fn result(job: JobHandle, mut args: Args) -> Outcome {
    match job.result_within(args.required("wait")?).await {
        Err(ResultFailed::Unfinished { .. }) => Ok(Value::Null),
        result => Ok(row![result?]),
    }
}
