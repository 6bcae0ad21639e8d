//! The arguments of the commands for cache keys, counters, commits, state and schedules.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

/// A value from an argument, a file or standard input.
#[derive(Clone, Debug, Default, Args)]
#[group(multiple = false)]
pub struct ValueSource {
    /// The value [default: standard input]
    pub value: Option<String>,
    /// Take the contents of this file as the value
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// Set a key of a cache.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl cache put sessions user-1 '{\"name\": \"Ann\"}' --ttl 30m
  felixctl cache put sessions user-1 --file picture.png --if-absent
  echo new | felixctl cache put sessions user-1 --if-version 41

If the condition of --if-absent or --if-version fails, the exit status is 7, and --json
includes current_version.")]
pub struct CachePut {
    /// The cache
    pub cache: String,
    /// The key
    pub key: String,
    /// The value.
    #[command(flatten)]
    pub source: ValueSource,
    /// How long the entry lives [default: forever]
    #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
    pub ttl: Option<Duration>,
    /// Only if the key does not exist
    #[arg(long, conflicts_with = "if_version")]
    pub if_absent: bool,
    /// Only if the key's entry has this version
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<u64>,
}

/// The keys that a list shows.
#[derive(Clone, Debug, Args)]
pub struct KeyRange {
    /// The cache
    pub cache: String,
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Only keys after this one
    #[arg(long, value_name = "KEY")]
    pub after: Option<String>,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub limit: u64,
}

/// List the keys of a cache.
#[derive(Clone, Debug, Args)]
pub struct CacheKeys {
    /// The keys to show.
    #[command(flatten)]
    pub range: KeyRange,
    /// Show the values too
    #[arg(long)]
    pub values: bool,
}

/// Follow the changes of a cache.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl cache watch sessions --prefix user- --retained
  felixctl cache watch sessions --key user-1 --json")]
pub struct CacheWatch {
    /// The cache
    pub cache: String,
    /// Only this key
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Only keys with this prefix [default: every key]
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// Print the current values first
    #[arg(long, conflicts_with = "from_offset")]
    pub retained: bool,
    /// Start at this offset; needs --key, or a cache with one shard
    #[arg(long, value_name = "OFFSET")]
    pub from_offset: Option<u64>,
    /// Stop after this many changes
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
}

/// Commands on counters.
#[derive(Debug, Subcommand)]
pub enum CounterCommand {
    /// Add to a counter and print the sum
    Add {
        /// The cache
        cache: String,
        /// The key
        key: String,
        /// The amount to add; may be negative
        #[arg(allow_hyphen_values = true, default_value_t = 1)]
        delta: i64,
        /// Idempotency key (1 to 128 bytes): a retry with the same key counts only once
        #[arg(long, value_name = "KEY")]
        once: Option<String>,
        /// Expire the counter after this time, unless it has an expiry already; later adds do not extend it
        #[arg(long, value_parser = crate::parse::duration, value_name = "TIME")]
        ttl: Option<Duration>,
    },
    /// Print the sum of a counter
    Get {
        /// The cache
        cache: String,
        /// The key
        key: String,
    },
    /// List the counters of a cache with their sums
    Ls(KeyRange),
    /// Delete a counter; the next add starts at 0
    Rm {
        /// The cache
        cache: String,
        /// The key
        key: String,
        /// Accepted for consistency with other rm commands; this one never asks for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Publish an event and update state in one atomic write.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl commit orders order-7 '{\"paid\": true}' --put status=paid --delete hold
  felixctl commit orders order-7 cancelled --if status=41 --put status=cancelled --once req-9")]
pub struct Commit {
    /// The stream
    pub stream: String,
    /// The entity's key, which also determines the shard
    pub entity: String,
    /// The event [default: standard input]
    pub event: Option<String>,
    /// Set a key of the entity's state (repeatable)
    #[arg(long = "put", value_name = "KEY=VALUE")]
    pub puts: Vec<String>,
    /// Remove a key of the entity's state (repeatable)
    #[arg(long = "delete", value_name = "KEY")]
    pub deletes: Vec<String>,
    /// Only if a key has this version (`KEY=` if it must not exist) (repeatable)
    #[arg(long = "if", value_name = "KEY=VERSION")]
    pub conditions: Vec<String>,
    /// Only if the shard ends at this offset
    #[arg(long, value_name = "OFFSET")]
    pub expected_offset: Option<u64>,
    /// Idempotency key (1 to 128 bytes): a retry with the same key is written only once
    #[arg(long, value_name = "KEY")]
    pub once: Option<String>,
}

/// Commands on the state of entities.
#[derive(Debug, Subcommand)]
pub enum StateCommand {
    /// Print one value of an entity's state
    Get {
        /// The stream
        stream: String,
        /// The entity
        entity: String,
        /// The key
        key: String,
    },
    /// List the state of an entity
    #[command(visible_alias = "list")]
    Ls {
        /// The stream
        stream: String,
        /// The entity
        entity: String,
        /// Only keys with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
}

/// Commands on scheduled records, which `pub --at` and `pub --in` create.
#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Publish a record on a cron schedule
    Add {
        /// The stream
        stream: String,
        /// A name for the schedule; an existing schedule with this name is replaced
        id: String,
        /// The value of each record
        value: String,
        /// Minute, hour, day, month and weekday (0 is Sunday), or a name such as @daily; the dialect is OCPS
        #[arg(long, value_name = "EXPRESSION")]
        cron: String,
        /// The IANA time zone of the cron expression
        #[arg(
            long,
            alias = "timezone",
            alias = "tz",
            default_value = "UTC",
            value_name = "ZONE"
        )]
        time_zone: String,
        /// What to do about runs missed during an outage: once (run only the latest), skip or all
        #[arg(long, default_value = "once", value_name = "CHOICE")]
        missed: felix_client::MissedRuns,
        /// The key of each record
        #[arg(long)]
        key: Option<String>,
    },
    /// List the scheduled records
    #[command(visible_alias = "list")]
    Ls {
        /// The stream
        stream: String,
        /// Show at most this many
        #[arg(long, value_name = "N", default_value_t = 1000)]
        limit: usize,
        /// Continue a list that stopped at its limit and printed this cursor
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
    },
    /// Append a scheduled record now, or give a recurring schedule one extra run
    Run {
        /// The stream
        stream: String,
        /// The record's id, as `pub` and `ls` print it
        id: String,
    },
    /// Resume the schedules that a restore with --pause-schedules has paused
    #[command(
        after_help = "Examples:\n  felixctl schedule resume reminders\n  felixctl schedule resume --all"
    )]
    Resume {
        /// The stream
        #[arg(required_unless_present = "all")]
        stream: Option<String>,
        /// Resume every stream of every tenant
        #[arg(long, conflicts_with = "stream")]
        all: bool,
    },
    /// Cancel a scheduled record or a recurring schedule
    Cancel {
        /// The stream
        stream: String,
        /// The record's id, as `pub` and `ls` print it
        #[arg(required_unless_present = "added_by")]
        id: Option<String>,
        /// Cancel everything that this principal added, as `ls` names it
        #[arg(long, value_name = "PRINCIPAL", conflicts_with = "id")]
        added_by: Option<String>,
        /// Do not ask for confirmation of --added-by
        #[arg(short = 'y', long)]
        yes: bool,
    },
}
