//! Schedules many jobs for the same second on three brokers, and kills the leader while they are added and appended.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use felix_client::{Client, Delayed};
use tokio::time::timeout;

use crate::Home;
use crate::cluster::{Cluster, Outcome, PATIENCE, until};

const STREAM: &str = "jobs";

/// How many jobs one call schedules.
const JOBS_PER_CALL: usize = 2_000;

/// A trial run adds one job for this many of the plan.
const TRIAL_SHARE: u32 = 40;

/// The time that is set aside for each kill while jobs are added.
const KILL_PAUSE: Duration = Duration::from_secs(3);

/// The size of the run.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Plan {
    /// Number of jobs
    #[arg(long, default_value_t = 1_000_000)]
    pub jobs: usize,
    /// Number of kills while the jobs are added, and again while they are appended
    #[arg(long, default_value_t = 5)]
    pub kills: usize,
    /// Seconds from the first job until all fall due [default: a little more than adding them takes]
    #[arg(long)]
    pub due_in: Option<u64>,
}

/// Runs the plan, and prints its progress.
///
/// # Errors
/// A job was lost, repeated or early, or a publish failed.
pub async fn run(home: Home, plan: Plan) -> Outcome {
    let mut cluster = Cluster::start(home).await?;
    cluster.run(&format!("stream create {STREAM}")).await?;
    let leader = cluster.in_sync(STREAM).await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let schedule = client.schedule(STREAM)?;
    let due_in = match plan.due_in {
        Some(seconds) => Duration::from_secs(seconds),
        None => time_to_add(&cluster, &client, plan).await?,
    };
    println!("{} jobs fall due in {due_in:.0?}", plan.jobs);
    let first_ms = u64::try_from((UNIX_EPOCH.elapsed()? + due_in).as_millis())?;
    // Jobs that are due together lie far apart in the group log: every tenth alone, and the others in runs.
    let due_ms = |job: usize| {
        let run = if job.is_multiple_of(10) {
            job
        } else {
            job / 100
        };
        first_ms + (run as u64 * 7_919) % 1_000
    };
    let delayed = |job: usize| {
        let due = UNIX_EPOCH + Duration::from_millis(due_ms(job));
        Delayed::new(due, job.to_string()).id(job.to_string())
    };
    let kill_every = plan.jobs / (plan.kills + 1) + 1;

    let began = Instant::now();
    for first in (0..plan.jobs).step_by(JOBS_PER_CALL) {
        let jobs = first..plan.jobs.min(first + JOBS_PER_CALL);
        let add = async || -> Outcome {
            schedule.add_many(jobs.clone().map(delayed)).await?;
            Ok(())
        };
        if jobs.start / kill_every == jobs.end / kill_every {
            until(add).await?;
        } else {
            let leader = cluster.in_sync(STREAM).await?;
            tokio::try_join!(until(add), kill(&mut cluster, leader))?;
            let (added, elapsed) = (jobs.end, began.elapsed());
            println!("{added} added in {elapsed:.0?}; killed the leader");
        }
    }
    println!("{} jobs added in {:.1?}", plan.jobs, began.elapsed());

    let first_due = UNIX_EPOCH + Duration::from_millis(first_ms);
    let mut leader = cluster.in_sync(STREAM).await?;
    let mut events = client
        .subscribe(STREAM)
        .timestamps()
        .from_earliest()
        .await?;
    tokio::time::sleep((first_due.duration_since(SystemTime::now())).unwrap_or_default()).await;
    let began = Instant::now();
    let read = async {
        let (mut is_seen, mut count) = (vec![false; plan.jobs], 0);
        loop {
            let event = timeout(PATIENCE, events.next()).await??;
            let event = event.ok_or("the subscription ended")?;
            let job: usize = match std::str::from_utf8(&event.payload)? {
                "publish" => continue,
                "end" if count == plan.jobs => return Outcome::Ok(()),
                "end" => return Err(format!("only {count} jobs were appended").into()),
                job => job.parse()?,
            };
            let appended_micros = event.timestamp_micros.ok_or("an event has no time")?;
            if appended_micros / 1_000 < due_ms(job) {
                return Err(format!("job {job} was appended early").into());
            }
            if std::mem::replace(is_seen.get_mut(job).ok_or("no such job")?, true) {
                return Err(format!("job {job} was appended twice").into());
            }
            count += 1;
            if count % kill_every == 0 {
                kill(&mut cluster, leader).await?;
                leader = serving(&cluster).await?;
                let is_done = until(async || Ok(schedule.list(1).await?.is_empty())).await?;
                let (waiting, elapsed) = (if is_done { "no" } else { "more" }, began.elapsed());
                println!(
                    "{count} read in {elapsed:.0?}; killed the leader, and {waiting} jobs wait"
                );
            }
        }
    };
    let ((), publishes) = tokio::try_join!(read, publish_until_none_waits(&client))?;
    println!(
        "all appended in {:.1?}, beside {publishes} publishes",
        began.elapsed()
    );
    Ok(())
}

/// Estimates from a trial on another stream how long it takes to add the jobs, with a margin.
async fn time_to_add(cluster: &Cluster, client: &Client, plan: Plan) -> Outcome<Duration> {
    cluster.run("stream create trial").await?;
    cluster.in_sync("trial").await?;
    let trial = client.schedule("trial")?;
    let due = SystemTime::now() + Duration::from_secs(86_400);
    // The first job opens the group log, which is slow.
    trial.add(due, "first").await?;
    let jobs = (0..plan.jobs / TRIAL_SHARE as usize).map(|job| job.to_string());
    let jobs = jobs.map(|job| Delayed::new(due, job.clone()).id(job));
    let began = Instant::now();
    trial.add_many(jobs).await?;
    let adding = (began.elapsed() * TRIAL_SHARE).mul_f32(1.15);
    Ok(adding + KILL_PAUSE * u32::try_from(plan.kills + 1)?)
}

async fn kill(cluster: &mut Cluster, broker: usize) -> Outcome {
    let broker = cluster.brokers.get_mut(broker).ok_or("no such broker")?;
    broker.kill().await?;
    broker.restart()
}

/// Returns the leader. Unlike [`Cluster::in_sync`], it does not wait for the followers, which trail a busy leader.
async fn serving(cluster: &Cluster) -> Outcome<usize> {
    until(async || {
        for broker in 0..cluster.brokers.len() {
            let client = cluster.client(broker).await?;
            if client.inspect_shard(STREAM, 0).await?.serving {
                return Ok(broker);
            }
        }
        Err("no broker serves the shard".into())
    })
    .await
}

/// Publishes until the last job has been appended, and then schedules the record `end`. Returns the number of
/// publishes.
async fn publish_until_none_waits(client: &Client) -> Outcome<u64> {
    let producer = client.idempotent_producer(STREAM).await?;
    let schedule = client.schedule(STREAM)?;
    let mut publishes = 0;
    loop {
        producer.publish("publish").await?;
        publishes += 1;
        if until(async || Ok(schedule.list(1).await?.is_empty())).await? {
            // Jobs that are being appended are not listed, but a later job cannot pass them.
            let now = SystemTime::now();
            until(async || Ok(schedule.add_named("end", now, "end").await?)).await?;
            return Ok(publishes);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
