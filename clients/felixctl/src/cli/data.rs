//! The arguments of `pub`, `sub` and `read`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::output::Format;
use crate::parse::{LineSet, ReadFrom};

/// Publish to a stream.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl pub orders 'hello'
  felixctl pub orders --key cust-7 -H source=web '{\"id\": 1}'
  seq 1000 | felixctl pub orders
  felixctl pub reminders 'call back' --in 2h
  felixctl read orders --json | felixctl pub copy --ndjson")]
pub struct Pub {
    /// Stream to publish to
    pub stream: String,
    /// The record's value [default: one record per line of standard input]
    pub data: Option<String>,
    /// The source of the records.
    #[command(flatten)]
    pub source: Source,
    /// Key of every record; records of one key keep their order
    #[arg(short = 'k', long, value_name = "KEY")]
    pub key: Option<String>,
    /// Header of every record (repeatable)
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Publish the data this many times
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub count: u64,
    /// When the broker acknowledges records
    #[arg(long, value_enum, default_value_t = AckWord::Message, value_name = "WHEN")]
    pub ack: AckWord,
    /// Store no record after one that was refused, and wait out a quota or a full disk
    #[arg(long)]
    pub idempotent: bool,
    /// Wait for the stream to be created, for at most TIME if given
    #[arg(long, num_args = 0..=1, default_missing_value = "365d", value_parser = crate::parse::duration, value_name = "TIME", require_equals = true)]
    pub wait: Option<Duration>,
    /// Deliver at this time, such as 2026-11-30T09:15Z or, in local time, 'tomorrow 9:00'
    #[arg(long, value_parser = due_time, value_name = "TIME", group = "due", conflicts_with_all = ["idempotent", "after"])]
    pub at: Option<i64>,
    /// Deliver after this delay, such as 2h, counted from the start of the command
    #[arg(long = "in", alias = "delay", value_parser = crate::parse::duration, value_name = "TIME", group = "due", conflicts_with = "idempotent")]
    pub after: Option<Duration>,
    /// With --at or --in, name each job PREFIX and its line number, so that a repeated run adds none twice, unless the keys or shards have changed
    #[arg(long, value_parser = id_prefix, value_name = "PREFIX", requires = "due")]
    pub id_prefix: Option<String>,
    /// Leave out these input lines, such as 1-5000, to resume after a failure
    #[arg(long, value_name = "RANGES", conflicts_with_all = ["data", "file", "whole"])]
    pub skip_lines: Option<LineSet>,
    /// With --ndjson, write each record to the shard it was exported from
    #[arg(long, requires = "ndjson", conflicts_with_all = ["at", "after"])]
    pub keep_shards: bool,
}

/// Parses `--at`. The usual error would suggest times in the past.
pub(super) fn due_time(text: &str) -> Result<i64, &'static str> {
    crate::parse::time(text)
        .map_err(|_| "write 2026-11-30T09:15Z or 'tomorrow 21:00', or give a delay with --in 2h")
}

/// Parses `--id-prefix`. After a digit, line 11 of `b` and line 1 of `b1` would get the same id.
fn id_prefix(text: &str) -> Result<String, String> {
    if text.ends_with(|last: char| last.is_ascii_digit()) {
        return Err(format!("it must not end in a digit; write {text}-"));
    }
    Ok(text.to_owned())
}

impl Pub {
    /// Whether each line of standard input is a record.
    pub(crate) fn reads_lines(&self) -> bool {
        self.data.is_none() && self.source.file.is_none() && !self.source.whole
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        self.at.is_some() || self.after.is_some()
    }
}

/// The source of the records to publish.
#[derive(Clone, Debug, Default, Args)]
#[group(multiple = false)]
pub struct Source {
    /// Publish the contents of this file as one record
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub file: Option<PathBuf>,
    /// Publish standard input as one record
    #[arg(long, conflicts_with = "data")]
    pub whole: bool,
    /// Publish each line of standard input as a record (the default)
    #[arg(long, conflicts_with = "data")]
    pub lines: bool,
    /// Import the output of `read --json`, with keys, headers and timestamps
    #[arg(long, conflicts_with = "data")]
    pub ndjson: bool,
}

/// When the broker acknowledges a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AckWord {
    /// When each record is stored as the stream's settings require
    Message,
    /// When each batch is stored; fastest with many records
    Batch,
    /// Treated as batch, because without acknowledgements a refusal would go unnoticed
    None,
}

/// How records are printed.
#[derive(Clone, Debug, Default, Args)]
pub struct Presentation {
    /// Format of each record: %o offset, %k key, %v value, %h headers, %T time, %p shard, and more
    #[arg(short = 'f', long, value_name = "FORMAT")]
    pub format: Option<Format>,
    /// Only this shard [default: all]
    #[arg(long, value_name = "N")]
    pub shard: Option<u32>,
    /// Begin with the last N records of the stream (the same as --from -N)
    #[arg(long, value_name = "N", conflicts_with = "from")]
    pub last: Option<usize>,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// Wait for the stream to be created, for at most TIME if given
    #[arg(long, num_args = 0..=1, default_missing_value = "365d", value_parser = crate::parse::duration, value_name = "TIME", require_equals = true)]
    pub wait: Option<Duration>,
}

/// Follow a stream.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl sub orders
  felixctl sub orders --from earliest --count 10
  felixctl sub orders --from -10m -f '%o %k %v\\n'
  felixctl sub orders --shard 0 --from 1000@7.2   # a `position` that --json printed
  felixctl sub orders --json | jq .value")]
pub struct Sub {
    /// Streams to follow; 'orders.*' means all existing streams with that prefix
    #[arg(required = true)]
    pub stream: Vec<String>,
    /// The start position: latest, earliest, an offset, or a time such as -10m or yesterday
    #[arg(
        long,
        default_value = "latest",
        allow_hyphen_values = true,
        value_name = "POSITION"
    )]
    pub from: ReadFrom,
    /// How records are printed.
    #[command(flatten)]
    pub show: Presentation,
}

/// Print the records that are in a stream now, then exit.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl read orders --last 10
  felixctl read orders --json > orders.ndjson
  felixctl read orders --from 100 --until 200
  felixctl read orders --from -1h -f '%T %v\\n'")]
pub struct Read {
    /// Stream to read
    pub stream: String,
    /// The start position: earliest, an offset, or a time such as -10m or yesterday
    #[arg(
        long,
        default_value = "earliest",
        allow_hyphen_values = true,
        value_name = "POSITION"
    )]
    pub from: ReadFrom,
    /// Stop before this offset [default: the current end]
    #[arg(long, value_name = "OFFSET")]
    pub until: Option<u64>,
    /// How records are printed.
    #[command(flatten)]
    pub show: Presentation,
}
