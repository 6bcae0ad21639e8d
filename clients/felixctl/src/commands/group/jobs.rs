//! `group pause`, `group resume` and `group jobs`: operates on a group's jobs.

use felix_client::{Group, JobAddress, JobCounts, JobState, JobStatus};
use serde_json::Value;

use super::Open;
use crate::cli::{JobListing, JobsCommand, WholeGroup};
use crate::commands::App;
use crate::commands::partial::{Partial, is_outage};
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, escape_line, row};

/// How many jobs `retry --all` lists at a time.
const PAGE_JOBS: usize = 1_000;

const RUNNING_FIELDS: &[Field] = &[
    Field::plain("job"),
    Field::plain("shard").wide(),
    Field::plain("offset").wide(),
    Field::plain("attempts"),
    Field::plain("worker"),
    Field::plain("started_at_ms"),
    Field::shown("error", first_line).wide(),
];

const RETRYING_FIELDS: &[Field] = &[
    Field::plain("job"),
    Field::plain("shard").wide(),
    Field::plain("offset").wide(),
    Field::plain("attempts"),
    Field::plain("next_try_at_ms"),
    Field::shown("error", first_line),
];

row! {
    struct JobRow<'a> {
        job: String,
        shard: u32,
        offset: u64,
        state: &'static str,
        attempts: Option<u32>,
        worker: Option<&'a str>,
        started_at_ms: Option<u64>,
        next_try_at_ms: Option<u64>,
        set_aside_at_ms: Option<u64>,
        error: Option<&'a str> => format(first_line),
    }
}

const CHANGED_FIELDS: &[Field] = &[Field::plain("job"), Field::plain("state")];

/// Whether a group hands out jobs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum Switch {
    Pause,
    Resume,
}

impl Switch {
    pub(in crate::commands) fn word(self) -> &'static str {
        match self {
            Self::Pause => "paused",
            Self::Resume => "resumed",
        }
    }
}

pub(super) async fn switch(app: &App, of: &WholeGroup, to: Switch) -> Result<(), Failure> {
    row! { struct Row<'a> { group: &'a str, paused: bool } }
    let open = Open::new(app).await?;
    let group = known_group(app, &open, of).await?;
    let switched = switch_group(&group, to).await;
    open.client.close().await;
    switched?;
    if app.output.is_json() {
        let row = Row {
            group: &of.group,
            paused: to == Switch::Pause,
        };
        return Ok(app.output.one("felixctl.group.paused/1", &row)?);
    }
    Ok(app.output.say(&format!("{} {}", to.word(), of.group))?)
}

pub(in crate::commands) async fn switch_group(group: &Group, to: Switch) -> Result<(), Failure> {
    let switched = match to {
        Switch::Pause => group.pause().await,
        Switch::Resume => group.resume().await,
    };
    match switched.map_err(Failure::from) {
        Err(failure) if is_outage(&failure) => Err(failure.with_hint(format!(
            "only some shards may be {}; repeat the command",
            to.word()
        ))),
        switched => switched,
    }
}

pub(super) async fn run(app: &App, command: JobsCommand) -> Result<(), Failure> {
    let open = Open::new(app).await?;
    let done = match &command {
        JobsCommand::Running(args) => list(app, &open, args, JobState::Running).await,
        JobsCommand::Retrying(args) => list(app, &open, args, JobState::Retrying).await,
        JobsCommand::Counts(of) => counts(app, &open, of).await,
        JobsCommand::Status { of, job } => status(app, &open, of, *job).await,
        JobsCommand::Retry { of, all: true, .. } => retry_all(app, &open, of).await,
        JobsCommand::Retry { of, jobs, .. } => change(app, &open, of, jobs, Action::Retry).await,
        JobsCommand::Cancel { of, jobs } => change(app, &open, of, jobs, Action::Cancel).await,
    };
    open.client.close().await;
    done
}

/// Fails for a group that does not exist, because a pause or a cancellation would create a misspelt one.
async fn known_group(app: &App, open: &Open, of: &WholeGroup) -> Result<Group, Failure> {
    match open.unknown_group(app, &of.stream, &of.group).await? {
        Some(unknown) => Err(unknown),
        None => open.group(&of.stream, &of.group),
    }
}

async fn list(app: &App, open: &Open, args: &JobListing, state: JobState) -> Result<(), Failure> {
    let group = known_group(app, open, &args.of).await?;
    let page = group.jobs(state, args.after, args.limit as usize).await;
    let page = match page.map_err(Failure::from) {
        Err(failure) if is_outage(&failure) => {
            return Box::pin(list_by_shard(app, &group, args, state)).await;
        }
        page => page?,
    };
    report_jobs(app, &page.jobs, state)?;
    if let Some(next) = page.next {
        let shown = page.jobs.len();
        app.output.warn(&format!(
            "{shown} shown; use --limit for more, or continue with --after {next}"
        ));
    }
    Ok(())
}

/// Lists the shards that answer. It does not suggest `--after`, because the next page would skip a missing shard.
async fn list_by_shard(
    app: &App,
    group: &Group,
    args: &JobListing,
    state: JobState,
) -> Result<(), Failure> {
    let limit = args.limit as usize;
    let ask = |shard: u32| async move {
        let after = match args.after {
            Some(after) if after.shard > shard => return Ok(Vec::new()),
            Some(after) if after.shard == shard => Some(after.offset),
            Some(_) | None => None,
        };
        let page = group.jobs_on(shard, state, after, limit.saturating_add(1));
        Ok(page.await?.jobs)
    };
    let mut found = Partial::of_stream(&args.of.stream, group.shards().await?, ask).await?;
    let has_more = found.rows.len() > limit;
    found.rows.truncate(limit);
    report_jobs(app, &found.rows, state)?;
    if has_more {
        app.output.warn_of_more(args.limit.into());
    }
    found.check(app.output)
}

fn report_jobs(app: &App, jobs: &[JobStatus], state: JobState) -> Result<(), Failure> {
    let rows = jobs.iter().map(job_row);
    Ok(app.output.report(&if state == JobState::Running {
        Report::list("felixctl.group.jobs.running/1", RUNNING_FIELDS, rows)
    } else {
        Report::list("felixctl.group.jobs.retrying/1", RETRYING_FIELDS, rows)
    })?)
}

/// Lists the hours in which an attempt ended.
async fn counts(app: &App, open: &Open, of: &WholeGroup) -> Result<(), Failure> {
    const HOUR_MS: u64 = 60 * 60 * 1000;
    row! {
        struct Row {
            hour_at_ms: Option<u64>,
            done: u64,
            retried: u64,
            dead: u64,
        }
    }
    let group = &known_group(app, open, of).await?;
    let ask = |shard| async move { Ok(group.job_counts_on(shard).await?.periods) };
    let mut found = Partial::of_stream(&of.stream, group.shards().await?, ask).await?;
    let mut periods: Vec<JobCounts> = std::mem::take(&mut found.rows);
    periods.retain(|it| it.done > 0 || it.retried > 0 || it.dead > 0);
    periods.sort_by_key(|it| it.start_ms);
    let hour_of = |period: &JobCounts| period.start_ms / HOUR_MS * HOUR_MS;
    let hours = periods.chunk_by(|one, next| hour_of(one) == hour_of(next));
    let rows = hours.map(|hour| {
        let sum = |count: fn(&JobCounts) -> u64| hour.iter().map(count).sum::<u64>();
        Row {
            hour_at_ms: hour.first().map(hour_of),
            done: sum(|it| it.done),
            retried: sum(|it| it.retried),
            dead: sum(|it| it.dead),
        }
    });
    app.output.list("felixctl.group.jobs.counts/1", rows)?;
    found.check(app.output)
}

async fn status(app: &App, open: &Open, of: &WholeGroup, job: JobAddress) -> Result<(), Failure> {
    let job = known_group(app, open, of).await?.job_status(job).await?;
    if job.state == JobState::Absent {
        return Err(no_such_job(job.address));
    }
    app.output
        .one("felixctl.group.jobs.status/1", &job_row(&job))?;
    say_rest_of_error(app, job.error.as_deref())
}

/// Prints the rest of a stack trace below a report whose last field is the error's first line.
pub(in crate::commands) fn say_rest_of_error(
    app: &App,
    error: Option<&str>,
) -> Result<(), Failure> {
    for line in error.unwrap_or_default().lines().skip(1) {
        app.output
            .say(&format!("  {}", escape_line(line.as_bytes())))?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Action {
    Retry,
    Cancel,
}

/// Applies an action to each job, and then fails if a job's state did not allow it.
async fn change(
    app: &App,
    open: &Open,
    of: &WholeGroup,
    addresses: &[JobAddress],
    action: Action,
) -> Result<(), Failure> {
    let group = known_group(app, open, of).await?;
    let shards = group.shards().await?;
    if let Some(beyond) = addresses.iter().find(|job| job.shard >= shards) {
        return Err(no_such_job(*beyond));
    }
    let mut jobs = Vec::new();
    for &address in addresses {
        jobs.push(match action {
            Action::Retry => group.retry_now(address).await?,
            Action::Cancel => group.cancel(address).await?,
        });
    }
    report_changed(app, &jobs)?;
    let (wanted, verb) = match action {
        Action::Retry => (JobState::Retrying, "retried"),
        Action::Cancel => (JobState::Cancelled, "cancelled"),
    };
    let Some(job) = jobs.iter().find(|job| job.state != wanted) else {
        return Ok(());
    };
    if job.state == JobState::Absent {
        return Err(no_such_job(job.address));
    }
    let message = format!(
        "job {} is {}, so it cannot be {verb}",
        job.address, job.state
    );
    let failure = Failure::new(Exit::Conflict, message).with_code("wrong_job_state");
    Err(if job.state == JobState::Dead {
        failure.with_hint("use `felixctl group dead-letters` to redrive or discard it")
    } else {
        failure
    })
}

async fn retry_all(app: &App, open: &Open, of: &WholeGroup) -> Result<(), Failure> {
    let group = known_group(app, open, of).await?;
    let mut retried = Vec::new();
    let mut after = None;
    loop {
        let page = group.jobs(JobState::Retrying, after, PAGE_JOBS).await?;
        for job in page.jobs.iter().filter(|job| job.retry_at_ms.is_some()) {
            retried.push(group.retry_now(job.address).await?);
        }
        after = page.next;
        if after.is_none() {
            return report_changed(app, &retried);
        }
    }
}

fn report_changed(app: &App, jobs: &[JobStatus]) -> Result<(), Failure> {
    let rows = jobs.iter().map(job_row);
    let report = Report::list("felixctl.group.jobs.changed/1", CHANGED_FIELDS, rows);
    Ok(app.output.report(&report)?)
}

fn no_such_job(job: JobAddress) -> Failure {
    let message = format!("no such job: the stream has no record at {job}");
    Failure::new(Exit::NotFound, message).with_code("no_such_job")
}

fn job_row(job: &JobStatus) -> JobRow<'_> {
    JobRow {
        job: job.address.to_string(),
        shard: job.address.shard,
        offset: job.address.offset,
        state: job.state.name(),
        attempts: job.attempts,
        worker: job.worker.as_deref(),
        started_at_ms: job.running_since_ms,
        next_try_at_ms: job.retry_at_ms,
        set_aside_at_ms: job.set_aside_at_ms,
        error: job.error.as_deref(),
    }
}

pub(in crate::commands) fn first_line(error: &Value) -> String {
    let line = error.as_str().and_then(|error| error.lines().next());
    line.unwrap_or("-").to_owned()
}
