//! The arguments of the `group jobs` commands.

use clap::{Args, Subcommand};
use felix_client::JobAddress;

/// A group of a stream, on all shards.
#[derive(Clone, Debug, Args)]
pub struct WholeGroup {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
}

/// Arguments that select a page of a group's jobs.
#[derive(Clone, Debug, Args)]
pub struct JobListing {
    /// The group.
    #[command(flatten)]
    pub of: WholeGroup,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Continue a list after this job
    #[arg(long, value_name = "SHARD/OFFSET")]
    pub after: Option<JobAddress>,
}

/// Commands on the jobs of a group.
#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List the running jobs, with their workers
    Running(JobListing),
    /// List the jobs that wait for another attempt, with their last errors
    Retrying(JobListing),
    /// Show how many jobs finished and failed in each hour of the last day
    Counts(WholeGroup),
    /// Show a job's state, attempts and last error
    Status {
        /// The group.
        #[command(flatten)]
        of: WholeGroup,
        /// The job
        #[arg(value_name = "SHARD/OFFSET")]
        job: JobAddress,
    },
    /// Retry jobs now, without waiting for their delay
    Retry {
        /// The group.
        #[command(flatten)]
        of: WholeGroup,
        /// The jobs
        #[arg(value_name = "SHARD/OFFSET", required_unless_present = "all")]
        jobs: Vec<JobAddress>,
        /// Every job that waits for its delay to end
        #[arg(long, conflicts_with = "jobs")]
        all: bool,
    },
    /// Cancel waiting, retrying or running jobs
    Cancel {
        /// The group.
        #[command(flatten)]
        of: WholeGroup,
        /// The jobs
        #[arg(value_name = "SHARD/OFFSET", required = true)]
        jobs: Vec<JobAddress>,
    },
}
