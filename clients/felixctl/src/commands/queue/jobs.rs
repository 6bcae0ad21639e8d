//! `queue add | job | jobs | cancel | retry`.

use std::time::{Duration, UNIX_EPOCH};

use felix_client::{
    Error, JobHandle, NewJob, Queue, QueueJob, QueueJobState, QueueJobStatus, Record, ResultFailed,
};
use serde_json::Value;

use super::with_queue;
use crate::cli::{QueueAdd, QueueJobName, QueueJobs};
use crate::commands::App;
use crate::commands::cache::keys::value_of;
use crate::commands::connect::failure;
use crate::commands::group::{first_line, say_rest_of_error};
use crate::exit::{Exit, Failure};
use crate::output::{Columns as _, Report, Shape, escape, json_text, row};

row! {
    struct JobRow<'a> {
        id: &'a str,
        state: &'static str,
        attempts: Option<u32>,
        due_ms: Option<u64>,
        progress: Value,
        progress_encoding: Value => wide(),
        result: Value,
        result_encoding: Value => wide(),
        error: Option<&'a str> => format(first_line),
    }
}

pub(super) async fn add(app: &App, args: &QueueAdd) -> Result<(), Failure> {
    row! { struct Row<'a> { id: &'a str, added: bool, result: Value, result_encoding: Value } }
    let job = new_job(args)?;
    let (job, result) = with_queue(app, &args.queue, async |queue| {
        let job = queue.add(job).await.map_err(|error| failure(&error))?;
        let Some(limit) = args.wait else {
            return Ok((job, None));
        };
        app.output.note(&sentence_of_add(&job));
        let result = match limit {
            Some(limit) => job.result_within(limit).await,
            None => job.result().await,
        };
        let result = result.map_err(|failed| no_result(failed).with_detail("id", job.id()))?;
        Ok((job, result))
    })
    .await?;
    if app.output.is_json() || app.output.shape == Shape::Name {
        let (result, result_encoding) = json_text(result.as_deref());
        let row = Row {
            id: job.id(),
            added: job.is_new() == Some(true),
            result,
            result_encoding,
        };
        return Ok(app.output.one("felixctl.queue.add/1", &row)?);
    }
    match (args.wait, result) {
        (None, _) => Ok(app.output.say(&escape(sentence_of_add(&job).as_bytes()))?),
        (Some(_), Some(result)) => Ok(app.output.say(&escape(&result))?),
        (Some(_), None) => Ok(()),
    }
}

fn new_job(args: &QueueAdd) -> Result<NewJob, Failure> {
    let mut record = Record::new(value_of(&args.source)?);
    if let Some(key) = &args.key {
        record = record.key(key.clone());
    }
    let mut job = NewJob::new(record);
    if let Some(id) = &args.id {
        job = job.id(id);
    }
    if let Some(delay) = args.delay {
        job = job.delay(delay);
    }
    if let Some(at_ms) = args.at {
        job = job.at(UNIX_EPOCH + Duration::from_millis(at_ms.max(0).unsigned_abs()));
    }
    if let Some(expires) = args.expires {
        job = job.expires(expires);
    }
    Ok(job)
}

fn sentence_of_add(job: &JobHandle) -> String {
    match job.is_new() {
        Some(true) => format!("added job {}", job.id()),
        Some(false) | None => format!("job {} already exists, so nothing was added", job.id()),
    }
}

fn no_result(failed: ResultFailed) -> Failure {
    if let ResultFailed::Call(failed) = failed {
        return failed.into();
    }
    let exit = match failed.code() {
        "job_unfinished" => Exit::Unavailable,
        _ => Exit::Failed,
    };
    Failure {
        exit,
        hint: None,
        ..failure(&Error::from(failed))
    }
}

pub(super) async fn show(app: &App, name: &QueueJobName) -> Result<(), Failure> {
    let (status, result) = with_queue(app, &name.queue, async |queue| {
        let job = queue.job(&name.id);
        let mut status = known_status(&queue, &job).await?;
        if status.state != QueueJobState::Done {
            return Ok((status, None));
        }
        let result = match job.result_within(Duration::ZERO).await {
            Ok(result) => result,
            Err(ResultFailed::Call(failed)) => return Err(failed.into()),
            Err(problem) => {
                status.error = Some(problem.to_string());
                None
            }
        };
        Ok((status, result))
    })
    .await?;
    let row = job_row(&name.id, &status, result.as_deref());
    let fields = match app.output.is_brief() {
        true => JobRow::without(&["progress_encoding", "result_encoding"]),
        false => JobRow::FIELDS.to_vec(),
    };
    app.output
        .report(&Report::one("felixctl.queue.job/1", &fields, &row))?;
    say_rest_of_error(app, status.error.as_deref())
}

async fn known_status(queue: &Queue, job: &JobHandle) -> Result<QueueJobStatus, Failure> {
    let status = job.status().await?;
    if status.state != QueueJobState::Unknown {
        return Ok(status);
    }
    let message = format!("queue {} knows no job {:?}", queue.name(), job.id());
    Err(Failure::new(Exit::NotFound, message)
        .with_code("job_unknown")
        .with_hint("a queue forgets a job when its --keep has passed after the job's end"))
}

pub(super) async fn list(app: &App, args: &QueueJobs) -> Result<(), Failure> {
    let limit = args.limit as usize;
    let (jobs, next) = with_queue(app, &args.queue, async |queue| {
        let mut jobs: Vec<QueueJob> = Vec::new();
        let mut after = args.after.clone();
        loop {
            let page = queue.jobs(args.state, after.as_deref(), limit - jobs.len());
            let page = page.await?;
            jobs.extend(page.jobs);
            after = page.next;
            if after.is_none() || jobs.len() >= limit {
                return Ok((jobs, after));
            }
        }
    })
    .await?;
    let rows = jobs.iter().map(|job| {
        // A job that is done has an error only if its result is unusable.
        let result = job.result.as_deref().filter(|_| job.status.error.is_none());
        job_row(&job.id, &job.status, result)
    });
    app.output.list("felixctl.queue.jobs/1", rows)?;
    if let Some(next) = next {
        app.output.warn(&format!(
            "{} shown; use --limit for more, or continue with --after {next}",
            jobs.len()
        ));
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    Cancel,
    Retry,
}

/// Applies an action to a job, and fails if the job's state did not allow it.
pub(super) async fn change(app: &App, name: &QueueJobName, action: Action) -> Result<(), Failure> {
    row! { struct Row<'a> { id: &'a str } }
    let id = &name.id;
    let (verb, schema) = match action {
        Action::Cancel => ("cancelled", "felixctl.queue.cancel/1"),
        Action::Retry => ("retried", "felixctl.queue.retry/1"),
    };
    with_queue(app, &name.queue, async |queue| {
        let job = queue.job(id);
        let is_changed = match action {
            Action::Cancel => job.cancel().await?,
            Action::Retry => job.retry().await?,
        };
        if is_changed {
            return Ok(());
        }
        let state = known_status(&queue, &job).await?.state.name();
        let message = format!("job {id} is {state}, so it cannot be {verb}");
        Err(Failure::new(Exit::Conflict, message).with_code("wrong_job_state"))
    })
    .await?;
    if app.output.is_json() {
        return Ok(app.output.one(schema, &Row { id })?);
    }
    Ok(app.output.say(&format!("{verb} {id}"))?)
}

fn job_row<'a>(id: &'a str, status: &'a QueueJobStatus, result: Option<&[u8]>) -> JobRow<'a> {
    let (progress, progress_encoding) = json_text(status.progress.as_deref());
    let (result, result_encoding) = json_text(result);
    JobRow {
        id,
        state: status.state.name(),
        attempts: status.attempts,
        due_ms: status.due_ms,
        progress,
        progress_encoding,
        result,
        result_encoding,
        error: status.error.as_deref(),
    }
}
