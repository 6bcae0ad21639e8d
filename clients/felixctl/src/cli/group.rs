//! The arguments of the `group` commands.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use felix_client::Rate;

use super::{JobsCommand, WholeGroup};
use crate::parse::Start;

/// A group of a stream, on one shard or all of them.
#[derive(Clone, Debug, Args)]
pub struct GroupOf {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// Only this shard [default: all]
    #[arg(long, value_name = "N")]
    pub shard: Option<u32>,
}

/// Arguments that select a group's records in one shard.
#[derive(Clone, Debug, Args)]
pub struct GroupClaims {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// The records: OFFSET, or OFFSET:ATTEMPT for a specific delivery
    #[arg(required = true, value_name = "OFFSET[:ATTEMPT]")]
    pub records: Vec<String>,
    /// The shard
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub shard: u32,
    /// The consumer name that the records were polled under, if any
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
}

/// Commands on consumer groups.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups of a stream, or of every stream
    #[command(visible_alias = "list")]
    Ls {
        /// Only this stream
        stream: Option<String>,
        /// Only this shard [default: all]
        #[arg(long, value_name = "N", requires = "stream")]
        shard: Option<u32>,
    },
    /// Show a group's position and lag for each shard
    #[command(visible_alias = "info")]
    Describe(GroupOf),
    /// Create a group at a start position; an existing group does not move
    Create {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// The start position: latest, earliest, an offset, -10m or 2026-11-30T09:15:00Z
        #[arg(
            long,
            default_value = "earliest",
            allow_hyphen_values = true,
            value_name = "POSITION"
        )]
        at: Start,
    },
    /// Show or change how a group retries failed jobs
    Policy(GroupPolicy),
    /// Show or change whether workers share shards, and how many jobs the workers may start
    Settings(GroupSettingsArgs),
    /// List a group's workers and their shards
    Members {
        /// The stream
        stream: String,
        /// The group
        group: String,
    },
    /// Move a group to another position, and cancel its claims; asks first if that repeats or drops jobs
    Seek {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// The new position: latest, earliest, an offset, -10m or 2026-11-30T09:15:00Z
        #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
        to: Start,
        /// Only show how many jobs would be repeated, and which would be dropped
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Delete a group with its position, claims and dead letters
    Delete {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// Delete the group even if it has workers; they stop with an error
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Claim records and print them
    Poll(GroupPoll),
    /// Acknowledge records as done
    Ack(GroupClaims),
    /// Return records for redelivery
    Nack {
        /// The records.
        #[command(flatten)]
        claims: GroupClaims,
        /// Redeliver them after this long
        #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
        delay: Option<Duration>,
    },
    /// Extend the claims on records
    Extend {
        /// The records.
        #[command(flatten)]
        claims: GroupClaims,
        /// How long the claims last from now
        #[arg(long, value_parser = crate::parse::duration, default_value = "30s", value_name = "TIME")]
        visibility: Duration,
    },
    /// Process a group's records until Ctrl-C
    Consume(GroupConsume),
    /// List, redrive and discard dead letters
    #[command(subcommand)]
    DeadLetters(DeadLettersCommand),
    /// List and count jobs, and inspect, retry or cancel one
    #[command(subcommand)]
    Jobs(JobsCommand),
    /// Stop handing out a group's jobs; running jobs go on
    Pause(WholeGroup),
    /// Hand out a paused group's jobs again
    Resume(WholeGroup),
}

/// Show or change a retry policy.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl group policy orders billing
  felixctl group policy orders billing --attempts 10 --backoff 2s --backoff-max 1h

Values that are not given stay as they are. The defaults are 5 attempts, a backoff of 5s, a multiplier
of 4, a maximum of 10m and 20% jitter. Setting a policy creates the group, at the oldest record.")]
pub struct GroupPolicy {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// Attempts before a job becomes a dead letter, including the first
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub attempts: Option<u32>,
    /// Delay after the first failed attempt
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub backoff: Option<Duration>,
    /// Longest delay
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub backoff_max: Option<Duration>,
    /// Each delay is this many times the one before
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub multiplier: Option<u32>,
    /// Shorten each delay by a random amount, up to this percentage
    #[arg(long, value_name = "PERCENT", allow_negative_numbers = true)]
    pub jitter: Option<u32>,
    /// Go back to the defaults
    #[arg(long, conflicts_with_all = ["attempts", "backoff", "backoff_max", "multiplier", "jitter"])]
    pub reset: bool,
}

/// Show or change a group's settings.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl group settings orders billing
  felixctl group settings orders billing --shared true --max-running 20 --rate 100/1m

Values that are not given stay as they are. Limits apply to all of the stream's shards together.
Changing a setting creates the group, shared and at the oldest record.")]
pub struct GroupSettingsArgs {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// Let every worker take jobs from every shard; jobs with the same key still run in order
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub shared: Option<bool>,
    /// Maximum number of jobs that run at once
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub max_running: Option<u32>,
    /// Maximum number of jobs that start in a period, such as 10/s or 500/15m
    #[arg(long, value_parser = rate, value_name = "N/TIME")]
    pub rate: Option<Rate>,
    /// Remove every limit that is not given in this command
    #[arg(long)]
    pub no_limits: bool,
}

fn rate(text: &str) -> Result<Rate, &'static str> {
    let parsed = text.split_once('/').and_then(|(jobs, per)| {
        let one = if per.starts_with(char::is_alphabetic) {
            "1"
        } else {
            ""
        };
        Some(Rate {
            jobs: jobs.parse().ok()?,
            per: crate::parse::duration(&format!("{one}{per}")).ok()?,
        })
    });
    parsed.ok_or("write jobs per period, such as 10/s or 500/15m")
}

/// Claim records and print them.
#[derive(Clone, Debug, Args)]
pub struct GroupPoll {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// The shard
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub shard: u32,
    /// At most this many records
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub max: u32,
    /// How long to wait for the first record
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub wait: Option<Duration>,
    /// How long the claims last [default: the broker's, 30s]
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub visibility: Option<Duration>,
    /// Poll under this name
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
    /// Acknowledge the records as soon as they are printed
    #[arg(long)]
    pub ack: bool,
}

/// Whether printed records are acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AckMode {
    /// Acknowledge each record once it is printed, even if no program ever reads it
    Auto,
    /// Do not acknowledge; the record is redelivered when its claim expires
    None,
}

/// Process a group's records.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl group consume orders billing
  felixctl group consume orders billing --exec 'curl -sf -d @- https://example.com/hook'

The command of --exec gets the value on standard input and FELIX_STREAM, FELIX_SHARD, FELIX_OFFSET,
FELIX_ATTEMPTS, FELIX_KEY and FELIX_KEY_BASE64 in its environment. Exit status 0 finishes the record.
Any other is a failed attempt, which is retried as `felixctl group policy` says.

SIGTERM and Ctrl-C are passed on to the command. If it does not succeed within --grace, its record is
given back and the attempt does not count.")]
pub struct GroupConsume {
    /// The stream
    pub stream: String,
    /// The group
    pub group: String,
    /// Name of this worker; a worker that restarts under the same name first gets the records that it held [default: a
    /// random name]
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
    /// Whether to acknowledge printed records; needed if the output is a pipe [default: auto]
    #[arg(long, value_enum, value_name = "WHEN")]
    pub ack: Option<AckMode>,
    /// Run this shell command for each record; if the command fails, the record is retried
    #[arg(long, value_name = "COMMAND", conflicts_with = "ack")]
    pub exec: Option<String>,
    /// Retry a failed job after this long [default: the backoff of the group's policy]
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub delay: Option<Duration>,
    /// Stop a job that runs longer than this, and count a failed attempt [default: no limit]
    #[arg(long, value_parser = crate::parse::duration, requires = "exec", value_name = "TIME")]
    pub job_timeout: Option<Duration>,
    /// How long a job has to end after a signal, before it is killed
    #[arg(long, value_parser = crate::parse::duration, default_value = "10s", value_name = "TIME")]
    pub grace: Duration,
    /// How long a claim lasts; it is renewed while the job runs
    #[arg(long, value_parser = crate::parse::duration, default_value = "30s", value_name = "TIME")]
    pub visibility: Duration,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
}

/// Commands on dead letters.
#[derive(Debug, Subcommand)]
pub enum DeadLettersCommand {
    /// List or search the dead letters of all shards
    #[command(visible_alias = "list")]
    Ls {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// Show at most this many for each shard
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: usize,
        /// Only those with this text in the key, reason or value, ignoring case
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// Only those with this text in the key
        #[arg(long, value_name = "TEXT")]
        key: Option<String>,
        /// Only those with this text in the reason
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Only those with this text in the value
        #[arg(long, value_name = "TEXT")]
        value: Option<String>,
    },
    /// Deliver dead letters to the group again
    Redrive {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// Only these records [default: all]
        #[arg(long = "offset", value_name = "OFFSET")]
        offsets: Vec<u64>,
    },
    /// Delete dead letters
    Discard {
        /// The group.
        #[command(flatten)]
        group: GroupOf,
        /// Only these records [default: all]
        #[arg(long = "offset", value_name = "OFFSET")]
        offsets: Vec<u64>,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}
