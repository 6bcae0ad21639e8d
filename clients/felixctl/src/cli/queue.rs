//! The arguments of the `queue` commands.

use std::time::Duration;

use clap::{Args, Subcommand};
use felix_client::QueueJobState;

use super::cluster::Replication;
use super::data::due_time;
use super::readings::ValueSource;
use super::spelling::one_of;

const STATES: &[(&str, QueueJobState)] = &[
    ("scheduled", QueueJobState::Scheduled),
    ("waiting", QueueJobState::Waiting),
    ("running", QueueJobState::Running),
    ("retrying", QueueJobState::Retrying),
    ("done", QueueJobState::Done),
    ("dead", QueueJobState::Dead),
    ("cancelled", QueueJobState::Cancelled),
    ("expired", QueueJobState::Expired),
];

/// Commands on queues.
#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// Create a queue, make an existing stream one, or change a queue's settings
    Create(QueueCreate),
    /// List the queues, with their jobs by state
    #[command(visible_alias = "list")]
    Ls,
    /// Add a job
    Add(QueueAdd),
    /// Show a job's state, progress, last error and result
    Job(QueueJobName),
    /// List the jobs that are in one state; done jobs come with their results
    Jobs(QueueJobs),
    /// Cancel a job that has not ended
    Cancel(QueueJobName),
    /// Run a scheduled or retrying job now, or a dead one again
    Retry(QueueJobName),
    /// Stop handing out jobs; running jobs finish, and new ones can be added
    Pause {
        /// The queue
        queue: String,
    },
    /// Hand out jobs again
    Resume {
        /// The queue
        queue: String,
    },
    /// Remove a queue with all its jobs and results
    Rm {
        /// The queue
        queue: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Create a queue. Settings that are not given stay as they are.
#[derive(Clone, Debug, Args)]
pub struct QueueCreate {
    /// Name of the queue and its stream
    #[arg(value_parser = crate::parse::name::<felix_model::StreamName>)]
    pub name: String,
    /// How long a job's id, state and result are known after its end [default: 1d]
    #[arg(long, value_parser = crate::parse::retention_age, value_name = "TIME")]
    pub keep: Option<Duration>,
    /// Number of shards of a new queue [default: 1]
    #[arg(long, value_name = "N")]
    pub shards: Option<u32>,
    /// The group that runs the jobs [default: workers]
    #[arg(long, value_name = "GROUP")]
    pub group: Option<String>,
    /// Delete the records of finished jobs after --keep [default: true for a new stream, false for an existing one]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub remove_finished: Option<bool>,
    /// Copies and consistency.
    #[command(flatten)]
    pub replication: Replication,
    /// Do not ask before a change that deletes records or results
    #[arg(short = 'y', long)]
    pub yes: bool,
}

/// Add a job.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Workers in Python and Node.js expect the value to be JSON.
With --wait, the exit status is 1 if the job ends without a result, and 5 if it has not ended in time.")]
pub struct QueueAdd {
    /// The queue
    pub queue: String,
    /// The job's data.
    #[command(flatten)]
    pub source: ValueSource,
    /// The job's id; nothing is added while a job with this id is unfinished, or done and still known
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// Jobs with the same key run one at a time, in order
    #[arg(long, value_name = "KEY")]
    pub key: Option<String>,
    /// Run the job after this delay, such as 2h
    #[arg(long, alias = "in", value_parser = crate::parse::duration, value_name = "TIME")]
    pub delay: Option<Duration>,
    /// Run the job at this time, such as 2026-11-30T09:15Z or, in local time, 'tomorrow 9:00'
    #[arg(long, value_parser = due_time, value_name = "TIME", conflicts_with = "delay")]
    pub at: Option<i64>,
    /// End the job as expired unless it starts within this time from now
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub expires: Option<Duration>,
    /// Wait until the job has ended, and print its result; --wait=30s limits the wait
    #[arg(long, require_equals = true, value_parser = crate::parse::duration, value_name = "TIME")]
    pub wait: Option<Option<Duration>>,
}

/// One job of a queue.
#[derive(Clone, Debug, Args)]
pub struct QueueJobName {
    /// The queue
    pub queue: String,
    /// The job's id, or SHARD/OFFSET
    pub id: String,
}

/// Arguments that select a page of a queue's jobs.
#[derive(Clone, Debug, Args)]
pub struct QueueJobs {
    /// The queue
    pub queue: String,
    /// The state
    #[arg(long, value_parser = one_of(STATES), value_name = "STATE")]
    pub state: QueueJobState,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Continue a list from the cursor that it printed
    #[arg(long, value_name = "CURSOR")]
    pub after: Option<String>,
}
