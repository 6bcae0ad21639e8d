//! `group consume`: a worker that prints records, or runs a command for each.

use std::io;
use std::time::Duration;

use felix_client::{AfterFailure, Job, SettleFailed, Worker};
use tokio::time::timeout;

use super::exec::{self, Outcome, Signals};
use super::print::{self, note};
use super::{Open, capped_delay, capped_visibility, failed, now_ms};
use crate::cli::{AckMode, GroupConsume};
use crate::commands::App;
use crate::commands::reading::named;
use crate::exit::Failure;
use crate::parse::show_duration;

/// How long a stopping worker waits for a write to a full pipe.
const WRITE_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn run(app: &App, args: &GroupConsume) -> Result<(), Failure> {
    if args.job_timeout == Some(Duration::ZERO) {
        return Err(Failure::usage(
            "--job-timeout 0 would fail every job; leave it out for no limit",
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
    let join = || async {
        group
            .worker(&name)
            .visibility(visibility)
            .await
            .map_err(failed)
    };
    let mut worker = named(app, &open.settings, &args.stream, None, join).await?;
    let worked = work(app, args, &mut worker, &mut signals).await;
    tokio::select! {
        () = worker.close() => open.client.close().await,
        _ = signals.next() => {}
    }
    worked
}

async fn work(
    app: &App,
    args: &GroupConsume,
    worker: &mut Worker,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let delay = args.delay.map(|time| capped_delay(app, time));
    // A printed record is acknowledged while the next one is claimed, which saves a round trip.
    let mut printed: Option<Job> = None;
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        let next = async {
            tokio::select! {
                biased;
                () = signals.stopping() => Ok::<_, Failure>(None),
                job = worker.next() => Ok(Some(job)),
            }
        };
        let ((), Some(job)) = tokio::try_join!(ack(printed.take()), next)? else {
            break;
        };
        let job = job.map_err(failed)?;
        let outcome = match &args.exec {
            Some(command) => exec::run(args, command, &job, signals).await,
            None => print_record(app, args, &job, signals).await,
        };
        let label = format!("shard {} offset {}", job.shard, job.offset);
        let settled = match &outcome {
            Ok(Outcome::Done) if args.ack == AckMode::None => continue,
            Ok(Outcome::Done) if args.exec.is_none() => {
                printed = Some(job);
                continue;
            }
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
    ack(printed).await
}

async fn ack(job: Option<Job>) -> Result<(), Failure> {
    match job {
        Some(job) => check(job.ack().await),
        None => Ok(()),
    }
}

/// A lost claim is reported, and the worker goes on.
fn check(settled: Result<(), SettleFailed>) -> Result<(), Failure> {
    match settled {
        Err(SettleFailed::Call(error)) => return Err(failed(error)),
        Err(stale) => note(&stale.to_string()),
        Ok(()) => {}
    }
    Ok(())
}

/// Writes on another thread, so that a full pipe does not keep the worker from stopping.
async fn print_record(
    app: &App,
    args: &GroupConsume,
    job: &Job,
    signals: &mut Signals,
) -> Result<Outcome, Failure> {
    let mut text = Vec::new();
    print::format(app, &args.stream, job, &mut text);
    let mut writing = tokio::task::spawn_blocking(move || print::write(&text));
    let written = tokio::select! {
        written = &mut writing => Ok(written),
        () = signals.stopping() => timeout(WRITE_GRACE, writing).await,
    };
    let Ok(written) = written else {
        return Ok(Outcome::Interrupted);
    };
    written
        .map_err(io::Error::from)?
        .map_err(|error| print::failure(&error))?;
    Ok(Outcome::Done)
}
