//! Measures a group's workers on a durable, pre-filled stream with one shard. Each worker polls for records and
//! acknowledges them in one call.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use felix_client::{Claim, Client, Group, PollOptions};
use felix_meta::SyncMode;

use super::cache::payload;
use super::closed::{self, Loops};
use super::stream::{Kind, Stream};
use super::{Clients, Machine, shown};
use crate::cli::GroupBench;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row, show_bytes};
use crate::settings::Settings;

row! {
    struct Row {
        per_second: f64 => format(shown::thousands),
        poll_and_ack_p50_us: f64 => format(shown::rounded),
        poll_and_ack_p99_us: f64 => format(shown::rounded),
        poll_and_ack_max_us: f64 => format(shown::rounded),
        records: u64 => format(shown::thousands),
        seconds: f64,
        workers: usize,
        connections: usize,
        poll: u32,
        payload_bytes: u64 => format(show_bytes),
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

/// The records per batch while the stream is filled. `FILLING` is the number of batches in flight.
const FILLED_AT_ONCE: u64 = 256;
const FILLING: usize = 32;

pub(super) async fn run(
    app: &App,
    settings: &Settings,
    args: &GroupBench,
) -> Result<Report, Failure> {
    if args.workers == 0 || args.connections == 0 || args.poll == 0 || args.records == 0 {
        return Err(Failure::usage(
            "--workers, --connections, --poll and --records must be at least 1",
        ));
    }
    let kind = Kind {
        durable: true,
        sync: Some(SyncMode::Periodic),
        shards: 1,
    };
    let stream = Stream::open(app, settings, &args.common, kind).await?;
    let measured = measure(app, settings, args, &stream.name).await;
    stream.close().await;
    measured
}

async fn measure(
    app: &App,
    settings: &Settings,
    args: &GroupBench,
    stream: &str,
) -> Result<Report, Failure> {
    let clients = Clients::connect(app, settings, args.connections).await?;
    if let Some(client) = clients.0.first() {
        fill(client, stream, args).await?;
    }
    let groups = clients.spread(args.workers, |client| client.group(stream, "bench"))?;
    let left = Arc::new(AtomicU64::new(args.records));
    let workers = groups.into_iter().map(|group| {
        let work = Work {
            group,
            left: Arc::clone(&left),
            poll: args.poll,
        };
        move |loops| work.run(loops)
    });
    let measured = closed::run(&args.common, workers).await?;
    clients.close().await;
    let row = Row {
        per_second: measured.per_second(),
        records: measured.done,
        seconds: measured.seconds,
        workers: args.workers,
        connections: args.connections,
        poll: args.poll,
        payload_bytes: args.common.payload_bytes,
        threads: args.common.threads,
        machine: Machine::detect(),
        poll_and_ack_p50_us: measured.times.p50_us,
        poll_and_ack_p99_us: measured.times.p99_us,
        poll_and_ack_max_us: measured.times.max_us,
    };
    Ok(Report::of("felixctl.bench.group/1", &row))
}

/// Publishes the records that the workers will consume.
async fn fill(client: &Client, stream: &str, args: &GroupBench) -> Result<(), Failure> {
    let publisher = client.publisher(stream)?;
    let payload = payload(args.common.payload_bytes);
    let mut sent = std::collections::VecDeque::new();
    let mut left = args.records;
    while left > 0 {
        let records = left.min(FILLED_AT_ONCE);
        left -= records;
        let batch = std::iter::repeat_n(payload.clone(), usize::try_from(records).unwrap_or(1));
        sent.push_back(publisher.send_batch(batch).await?);
        if sent.len() >= FILLING
            && let Some(receipt) = sent.pop_front()
        {
            receipt.await?;
        }
    }
    for receipt in sent {
        receipt.await?;
    }
    Ok(())
}

/// One worker.
struct Work {
    group: Group,
    left: Arc<AtomicU64>,
    poll: u32,
}

impl Work {
    async fn run(self, loops: Arc<Loops>) -> Result<(), Failure> {
        let options = PollOptions {
            max_records: self.poll,
            wait: Duration::from_millis(200),
            ..PollOptions::default()
        };
        while loops.should_continue() && self.left.load(Ordering::Relaxed) > 0 {
            let began = Instant::now();
            let records = self.group.poll(0, &options).await?;
            if records.is_empty() {
                continue;
            }
            let claims: Vec<Claim> = records
                .iter()
                .map(|record| Claim {
                    offset: record.offset,
                    attempts: record.attempts,
                })
                .collect();
            let unsettled = self.group.ack(0, &claims, None).await?;
            if !unsettled.is_empty() {
                return Err(Failure::failed("a claim expired during the measurement"));
            }
            let done = claims.len() as u64;
            self.left.fetch_sub(done, Ordering::Relaxed);
            loops.record(began, done);
        }
        Ok(())
    }
}
