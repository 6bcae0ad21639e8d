//! `group consume`: a worker that prints records, or runs a command for each.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use felix_client::{AfterFailure, Group, Job, KeyOrder, SettleFailed, Worker};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::exec::{self, Outcome, Signals};
use super::print::{self, note};
use super::removals::Removals;
use super::{Open, capped_delay, capped_visibility, now_ms};
use crate::cli::{AckMode, GroupConsume};
use crate::commands::sub::outages;
use crate::commands::sub::reading::existing;
use crate::commands::{App, history};
use crate::exit::Failure;
use crate::parse::show_duration;

/// How long a stopping worker waits for a write to a full pipe.
const WRITE_GRACE: Duration = Duration::from_secs(1);

/// The most records that are claimed for printing at once.
const BATCH_MAX: u64 = 1_000;

pub(super) async fn run(app: &App, args: &GroupConsume) -> Result<(), Failure> {
    if args.job_timeout == Some(Duration::ZERO) {
        return Err(Failure::usage(
            "--job-timeout 0 would fail every job; leave it out for no limit",
        ));
    }
    if args.exec.is_none() && args.ack.is_none() && print::is_pipe() {
        let message = "the output is a pipe, so jobs would count as done even if the program that reads them fails";
        return Err(Failure::usage(message).with_code("ack_required").with_hint(
            "run the program with --exec COMMAND; or add --ack auto to finish each job once it is printed, or --ack none to leave it unfinished",
        ));
    }
    let visibility = capped_visibility(app, args.visibility);
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    let name = match &args.consumer {
        Some(name) => name.clone(),
        None => format!("felixctl-{}-{}", std::process::id(), now_ms()),
    };
    let mut signals = Signals::listen()?;
    // With `--ack none`, do not keep records in order by key. Otherwise each unacknowledged record would hold back the
    // later records with the same key.
    let order = match args.ack {
        None | Some(AckMode::Auto) => KeyOrder::WithinBatch,
        Some(AckMode::None) => KeyOrder::Ignore,
    };
    let join = || async {
        group
            .worker(&name)
            .visibility(visibility)
            .key_order(order)
            .await
            .map_err(Failure::from)
    };
    let mut worker = existing(app, &open.settings, &args.stream, join).await?;
    if !worker.is_shared() {
        explain_standby(args, &group).await;
    }
    let mut removals = Removals::new(app.output, &open.client, &args.stream);
    removals.learn_incarnation(open.settings.namespace()).await;
    let outages = outages::report(app.output, &open.client);
    let streams = [args.stream.as_str()];
    let problems = history::report_problems(app.output, &open.client, &open.settings, streams);
    let worked = match &args.exec {
        Some(command) => run_jobs(app, args, command, &mut worker, &mut signals, removals).await,
        None => print_jobs(app, args, &mut worker, &mut signals, removals).await,
    };
    drop((outages, problems));
    tokio::select! {
        () = worker.close() => open.client.close().await,
        _ = signals.next() => {}
    }
    worked
}

async fn explain_standby(args: &GroupConsume, group: &Group) {
    if let (Ok(members), Ok(shards)) = tokio::join!(group.members(), group.shards())
        && members.len() > shards as usize
    {
        note("the group has more workers than shards, so some stand by. To use them all, run:");
        note(&format!(
            "  felixctl group settings {} {} --shared true",
            args.stream, args.group
        ));
    }
}

/// Claims up to `max` jobs. Returns an empty list once the worker is told to stop.
async fn claim(worker: &mut Worker, signals: &mut Signals, max: u64) -> Result<Vec<Job>, Failure> {
    tokio::select! {
        biased;
        () = signals.stopping() => Ok(Vec::new()),
        jobs = worker.next_batch(max as usize) => jobs.map_err(Failure::from),
    }
}

async fn run_jobs(
    app: &App,
    args: &GroupConsume,
    command: &str,
    worker: &mut Worker,
    signals: &mut Signals,
    mut removals: Removals<'_>,
) -> Result<(), Failure> {
    let delay = args.delay.map(|time| capped_delay(app, time));
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        let Some(job) = claim(worker, signals, 1).await?.pop() else {
            break;
        };
        removals.report([&*job]).await;
        let outcome = exec::run(args, command, &job, signals).await;
        let label = format!("shard {} offset {}", job.shard, job.offset);
        let settled = match &outcome {
            Ok(Outcome::Done) => job.ack().await,
            Ok(Outcome::Failed { status, reason }) => {
                let attempt = job.attempts;
                job.fail_with_delay(reason, delay).await.map(|next| {
                    let next = match next {
                        AfterFailure::Retry(delay) => {
                            format!("retrying in {}", show_duration(delay))
                        }
                        AfterFailure::DeadLetter => "the record is now a dead letter".to_owned(),
                    };
                    note(&format!(
                        "{label}: attempt {attempt} failed ({status}); {next}"
                    ));
                })
            }
            Ok(Outcome::Interrupted) => job
                .release()
                .await
                .map(|()| note(&format!("{label}: stopped; the record is given back"))),
            Err(_) => job.release().await,
        };
        outcome?;
        check(settled)?;
    }
    Ok(())
}

/// Prints records in batches, acknowledges those that were written whole, and releases the others.
async fn print_jobs(
    app: &App,
    args: &GroupConsume,
    worker: &mut Worker,
    signals: &mut Signals,
    mut removals: Removals<'_>,
) -> Result<(), Failure> {
    let count = args.count.unwrap_or(u64::MAX);
    let mut printed = 0;
    while printed < count {
        // Grow the batches slowly. Records are acknowledged once they are written to the pipe, so small batches limit
        // how many go unread if a reader such as `head` exits early.
        let max = (printed / 8).clamp(1, BATCH_MAX).min(count - printed);
        let mut jobs = claim(worker, signals, max).await?;
        if jobs.is_empty() {
            break;
        }
        removals.report(jobs.iter().map(|job| &**job)).await;
        let (written, outcome) = write(app, args, &jobs, signals).await;
        printed += written as u64;
        let mut settling: JoinSet<_> = jobs.drain(written..).map(Job::release).collect();
        if args.ack != Some(AckMode::None) {
            for job in jobs {
                settling.spawn(job.ack());
            }
        }
        let settled = settling.join_all().await;
        outcome.map_err(|error| print::failure(&error))?;
        settled.into_iter().try_for_each(check)?;
    }
    Ok(())
}

/// Checks the result of settling a job. A lost claim is only reported; any other failure stops the worker.
fn check(settled: Result<(), SettleFailed>) -> Result<(), Failure> {
    match settled {
        Err(SettleFailed::Call(error)) => return Err(Failure::from(error)),
        Err(stale) => note(&stale.to_string()),
        Ok(()) => {}
    }
    Ok(())
}

/// Writes on another thread, so that a full pipe does not keep the worker from stopping.
/// Returns how many records were written.
async fn write(
    app: &App,
    args: &GroupConsume,
    jobs: &[Job],
    signals: &mut Signals,
) -> (usize, io::Result<()>) {
    let mut lines = vec![Vec::new(); jobs.len()];
    for (job, line) in jobs.iter().zip(&mut lines) {
        print::format(app, &args.stream, job, line);
    }
    let written = Arc::new(AtomicUsize::new(0));
    let progress = Arc::clone(&written);
    let mut writing = tokio::task::spawn_blocking(move || {
        for line in lines {
            print::write(&line)?;
            progress.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    });
    let outcome = tokio::select! {
        outcome = &mut writing => outcome,
        () = signals.stopping() => timeout(WRITE_GRACE, writing).await.unwrap_or(Ok(Ok(()))),
    };
    (
        written.load(Ordering::Relaxed),
        outcome.unwrap_or_else(|error| Err(error.into())),
    )
}
