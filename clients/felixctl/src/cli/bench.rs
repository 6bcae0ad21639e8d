//! The arguments of `felixctl bench`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use felix_meta::SyncMode;
use serde::Serialize;

use super::choices;
use super::spelling::one_of;

/// Measure latency, fan-out, ingest, caches, counters and groups.
#[derive(Clone, Debug, Args)]
#[command(
    arg_required_else_help = true,
    after_help = "\
Each figure measures the whole system, with encryption and the client
included. Figures vary between machines, so compare runs made back to back."
)]
pub struct Bench {
    /// The benchmark to run
    #[command(subcommand)]
    pub command: BenchCommand,
}

/// The benchmarks.
#[derive(Clone, Debug, Subcommand)]
pub enum BenchCommand {
    /// Time from publish to delivery at every subscriber, one record at a time
    Latency(Latency),
    /// Deliveries per second to many subscribers, published in batches
    Fanout(Fanout),
    /// Acknowledged records per second into a durable stream
    Ingest(Ingest),
    /// Throughput and latency of gets or puts on a durable cache
    Cache(CacheBench),
    /// Additions per second to the counters of a durable cache
    Counter(CounterBench),
    /// Records per second that a group's workers claim and acknowledge
    Group(GroupBench),
    /// How long a watch takes to deliver every current value, and then the first change
    Watch(WatchBench),
}

/// Options that all benchmarks share.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Size of each record
    #[arg(long, default_value = "256", value_parser = crate::parse::size, value_name = "SIZE")]
    pub payload_bytes: u64,
    /// How long to measure
    #[arg(long, default_value = "5s", value_parser = crate::parse::duration, value_name = "TIME")]
    pub duration: Duration,
    /// How long to run before measuring
    #[arg(long, default_value = "1s", value_parser = crate::parse::duration, value_name = "TIME")]
    pub warmup: Duration,
    /// Use this existing stream [default: a new one, removed afterwards]
    #[arg(long, value_name = "STREAM")]
    pub stream: Option<String>,
    /// Client threads; one is best when the broker and the client share two cores
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub threads: usize,
}

/// Time from publish to delivery at every subscriber, one record at a time.
#[derive(Clone, Debug, Args)]
pub struct Latency {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Number of subscribers; a sample ends when the last of them has the record
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub fanout: usize,
    /// Connections the subscribers share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub sub_connections: usize,
    /// Further subscribers that take 20 ms for each record; they share one connection, and no sample waits for them
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub slow: usize,
    /// Publish this many records per second, and count time spent waiting for the previous record as latency (0 = send
    /// each record once the previous one is delivered)
    #[arg(long, default_value_t = 0, value_name = "PER_SECOND")]
    pub rate: u64,
    /// Measure on a durable stream
    #[arg(long)]
    pub durable: bool,
}

/// Deliveries per second to many subscribers, published in batches.
#[derive(Clone, Debug, Args)]
pub struct Fanout {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Number of subscribers
    #[arg(long, default_value_t = 10, value_name = "N")]
    pub fanout: usize,
    /// Connections the subscribers share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub sub_connections: usize,
    /// Records in a batch
    #[arg(long, default_value_t = 64, value_name = "N")]
    pub batch: usize,
    /// How many records the publisher may be ahead of the slowest subscriber [default: 8192 at fan-out 1, fewer with
    /// more subscribers]
    #[arg(long, value_name = "N")]
    pub window: Option<u64>,
    /// Measure on a durable stream
    #[arg(long)]
    pub durable: bool,
}

/// Acknowledged records per second into a durable stream.
#[derive(Clone, Debug, Args)]
pub struct Ingest {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Number of publishers
    #[arg(long, default_value_t = 64, value_name = "N")]
    pub publishers: usize,
    /// Connections the publishers share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub connections: usize,
    /// Batches each publisher has in flight
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub in_flight: usize,
    /// Records in a batch
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub batch: usize,
    /// Publish this many records per second in all, and count time spent waiting to send as latency (0 = no limit)
    #[arg(long, default_value_t = 0, value_name = "PER_SECOND")]
    pub rate: u64,
    /// When the stream flushes to the disk
    #[arg(long, default_value = "on_commit", value_parser = one_of(choices::SYNC), value_name = "MODE")]
    pub sync: SyncMode,
    /// Shards of the stream
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub shards: u32,
    /// Measure an in-memory stream instead
    #[arg(long)]
    pub memory: bool,
}

/// Throughput and latency of gets or puts on a durable cache.
#[derive(Clone, Debug, Args)]
pub struct CacheBench {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// The operation to measure
    #[arg(long, default_value = "get", value_name = "OPERATION")]
    pub operation: CacheOperation,
    /// Clients, each with one call in flight
    #[arg(long, default_value_t = 50, value_name = "N")]
    pub clients: usize,
    /// Connections the clients share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub connections: usize,
    /// Number of keys; each call picks one at random
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    pub keys: u64,
    /// Copies of the cache; with more than one, answers wait for a majority
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub replication: u32,
}

/// Additions per second to the counters of a durable cache.
#[derive(Clone, Debug, Args)]
pub struct CounterBench {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Number of clients
    #[arg(long, default_value_t = 50, value_name = "N")]
    pub clients: usize,
    /// Connections the clients share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub connections: usize,
    /// Additions each client has in flight
    #[arg(long, default_value_t = 16, value_name = "N")]
    pub in_flight: usize,
    /// Number of counters; each addition picks one at random
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    pub keys: u64,
}

/// Records per second that a group's workers claim and acknowledge.
#[derive(Clone, Debug, Args)]
pub struct GroupBench {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Workers, each with one poll or acknowledgement in flight
    #[arg(long, default_value_t = 8, value_name = "N")]
    pub workers: usize,
    /// Connections the workers share
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub connections: usize,
    /// Records a worker asks for at a time
    #[arg(long, default_value_t = 32, value_name = "N")]
    pub poll: u32,
    /// Records to publish beforehand; the measurement ends early if the workers finish them all
    #[arg(long, default_value_t = 2_000_000, value_name = "N")]
    pub records: u64,
}

/// How long a watch takes to deliver every current value, and then the first change.
#[derive(Clone, Debug, Args)]
pub struct WatchBench {
    /// Options that all benchmarks share.
    #[command(flatten)]
    pub common: Common,
    /// Keys the cache holds
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    pub keys: u64,
}

/// The call that `bench cache` measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum CacheOperation {
    Get,
    Put,
}
