//! Runs jobs on `felixctl group consume --exec` workers through kills, SIGTERMs and an outage, and counts the results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use felix_client::{Group, Record, RetryPolicy};
use indicatif::ProgressBar;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use crate::Home;
use crate::kills::Random;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A job sleeps and then logs its id and its worker. Like any careful job, it ignores SIGTERM during that last step.
const JOB: &str = "read id seconds
    if test -e down; then echo $id >> refused; exit 1; fi
    sleep $seconds || exit 1
    trap '' TERM
    echo $id $PPID >> finished";

/// The run ends when no job has finished for this long after the outage.
const PATIENCE: Duration = Duration::from_secs(180);

/// The size of a run.
#[derive(Debug, clap::Args)]
pub struct Plan {
    /// Number of jobs
    #[arg(long, default_value_t = 1_000)]
    pub jobs: u64,
    /// Number of workers, and of shards
    #[arg(long, default_value_t = 8)]
    pub workers: u32,
    /// The longest job
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    pub job_ms: u64,
    /// Length of the outage, during which every job fails
    #[arg(long, default_value_t = 60)]
    pub outage_seconds: u64,
    /// How many signals are sent; SIGKILL and SIGTERM take turns
    #[arg(long, default_value_t = 40)]
    pub signals: u64,
    /// Chooses the jobs' lengths and the workers to signal
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Totals {
    jobs: u64,
    done: u64,
    repeated_after_a_kill: u64,
    repeated_without_a_kill: u64,
    dead_letters: u64,
    left_in_the_queue: u64,
    attempts_failed_in_the_outage: usize,
    kills: u64,
    sigterms: u64,
    seconds: u64,
}

impl Totals {
    /// Whether every job was done, none twice without a kill, and none was given up.
    pub fn is_correct(&self) -> bool {
        self.done == self.jobs
            && self.repeated_without_a_kill + self.dead_letters + self.left_in_the_queue == 0
    }

    /// Counts the log of finished jobs. A repeat is excused when the run before it was on a killed worker.
    fn count(&mut self, finished: &str, killed: &BTreeSet<String>) {
        let mut last_worker = BTreeMap::new();
        for (job, worker) in finished.lines().filter_map(|line| line.split_once(' ')) {
            match last_worker.insert(job, worker) {
                None => self.done += 1,
                Some(earlier) if killed.contains(earlier) => self.repeated_after_a_kill += 1,
                Some(_) => self.repeated_without_a_kill += 1,
            }
        }
    }
}

/// Carries out the plan on a new node.
///
/// # Errors
/// When the node or a worker cannot be started or reached.
pub async fn run(home: &Home, plan: &Plan) -> Result<Totals> {
    let node = home.start().await?;
    let mut random = Random::new(plan.seed);
    home.ok(&[
        "stream",
        "create",
        "jobs",
        "--shards",
        &plan.workers.to_string(),
    ])
    .await?;
    let group = fill(&node.client().await?, plan, &mut random).await?;
    let mut workers = (0..plan.workers)
        .map(|number| start(home, number.into()))
        .collect::<Result<Vec<_>>>()?;
    let read = |name| fs::read_to_string(home.path().join(name)).unwrap_or_default();
    let (down, outage) = (
        home.path().join("down"),
        Duration::from_secs(plan.outage_seconds),
    );
    let (began, bar) = (Instant::now(), ProgressBar::new(plan.jobs));
    let (mut down_since, mut progressed, mut killed) = (None, began, BTreeSet::new());
    let mut totals = Totals {
        jobs: plan.jobs,
        left_in_the_queue: plan.jobs,
        ..Totals::default()
    };
    while totals.left_in_the_queue > 0 && progressed.elapsed() < outage + PATIENCE {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let finished = read("finished").lines().count() as u64;
        if finished > bar.position() {
            bar.set_position(finished);
            progressed = Instant::now();
        }
        if down_since.is_none() && finished >= plan.jobs / 3 {
            fs::write(&down, "")?;
            down_since = Some(Instant::now());
        } else if down_since.is_some_and(|since| since.elapsed() >= outage) && down.exists() {
            fs::remove_file(&down)?;
        }
        // Signals follow progress, so that they hit busy workers on a machine of any speed.
        let sent = totals.kills + totals.sigterms;
        if sent < plan.signals && finished * (plan.signals + 1) >= (sent + 1) * plan.jobs {
            let number = random.within(0..plan.workers.into());
            let worker = workers.get_mut(number as usize).ok_or("no such worker")?;
            if totals.kills == totals.sigterms {
                totals.kills += 1;
                killed.extend(worker.id().map(|id| id.to_string()));
                worker.kill().await?;
            } else {
                totals.sigterms += 1;
                terminate(worker)?;
                worker.wait().await?;
            }
            *worker = start(home, number)?;
        }
        (totals.left_in_the_queue, totals.dead_letters) = (0, 0);
        for shard in 0..plan.workers {
            let standing = group.describe(shard).await?;
            totals.left_in_the_queue += standing.lag + standing.in_flight + standing.owed;
            totals.dead_letters += standing.dead_letters;
        }
    }
    bar.finish_and_clear();
    totals.count(&read("finished"), &killed);
    totals.attempts_failed_in_the_outage = read("refused").lines().count();
    totals.seconds = began.elapsed().as_secs();
    Ok(totals)
}

/// Sends SIGTERM.
///
/// # Errors
/// When the process has been waited for.
pub fn terminate(process: &Child) -> Result<()> {
    let id = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    Ok(kill_process(
        id.ok_or("the process has ended")?,
        Signal::TERM,
    )?)
}

/// Publishes the jobs and sets the policy. The backoff scales with the outage: a minute gives the default of 5 s.
async fn fill(client: &felix_client::Client, plan: &Plan, random: &mut Random) -> Result<Group> {
    for id in 0..plan.jobs {
        let seconds = random.within(0..plan.job_ms) as f64 / 1_000.0;
        client
            .publish(
                "jobs",
                Record::new(format!("{id} {seconds}\n")).key(id.to_string()),
            )
            .await?;
    }
    let mut policy = RetryPolicy::default();
    policy.attempts = 10;
    policy.backoff_max = Duration::from_secs(plan.outage_seconds);
    policy.backoff = policy.backoff_max / 12;
    let group = client.group("jobs", "workers")?;
    for shard in 0..plan.workers {
        group.set_retry_policy(shard, Some(policy)).await?;
    }
    Ok(group)
}

fn start(home: &Home, number: u64) -> Result<Child> {
    let mut command = home.command();
    command.args(["group", "consume", "jobs", "workers", "--exec", JOB]);
    command.args(["--consumer", &format!("worker-{number}")]);
    Ok(command
        .current_dir(home.path())
        .stderr(Stdio::null())
        .spawn()?)
}
