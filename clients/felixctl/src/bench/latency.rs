//! Measures the time from a publish to its acknowledgement, and to its delivery to every subscriber. One record is in
//! flight. The next is sent when all subscribers have received it, or at a steady rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use felix_client::{Publisher, Subscription};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cache::payload;
use super::schedule::{Schedule, time_for};
use super::stream::{Kind, Stream};
use super::{Machine, SILENCE_MAX, Times, connect, lost, reader, shown};
use crate::cli::Latency;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row, show_bytes};
use crate::progress;
use crate::settings::Settings;

/// How long a slow subscriber takes for each record.
const SLOW_DELAY: Duration = Duration::from_millis(20);

row! {
    struct Row {
        delivered_p50_us: f64 => format(shown::rounded),
        delivered_p90_us: f64 => format(shown::rounded),
        delivered_p99_us: f64 => format(shown::rounded),
        delivered_p999_us: f64 => format(shown::rounded),
        delivered_max_us: f64 => format(shown::rounded),
        each_p50_us: f64 => format(shown::rounded),
        each_p99_us: f64 => format(shown::rounded),
        ack_p50_us: f64 => format(shown::rounded),
        ack_p99_us: f64 => format(shown::rounded),
        publishes_per_second: f64 => format(shown::thousands),
        records: u64 => format(shown::thousands),
        seconds: f64,
        fanout: usize,
        sub_connections: usize,
        slow: usize,
        slow_records: u64 => format(shown::thousands),
        payload_bytes: u64 => format(show_bytes),
        rate: u64,
        pacing: &'static str,
        durable: bool,
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

/// The state that the publisher and the subscribers share.
#[derive(Debug)]
struct LatencyState {
    base: Instant,
    measuring: AtomicBool,
    fanout: u64,
    /// When the record in flight was due to be sent, in nanoseconds since `base`.
    due: AtomicU64,
    /// Records received by all subscribers together.
    arrived: AtomicU64,
    all_arrived: Notify,
    /// Records that the slow subscribers have finished together during the measurement.
    slow_records: AtomicU64,
    /// Each subscriber's latency, from a record's due time to its receipt.
    each: Mutex<Times>,
}

pub(super) async fn run(app: &App, settings: &Settings, args: &Latency) -> Result<Report, Failure> {
    if args.fanout == 0 || args.sub_connections == 0 {
        return Err(Failure::usage(
            "--fanout and --sub-connections must be at least 1",
        ));
    }
    let kind = Kind {
        durable: args.durable,
        sync: None,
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
    args: &Latency,
    stream: &str,
) -> Result<Report, Failure> {
    let shared = Arc::new(LatencyState {
        base: Instant::now(),
        measuring: AtomicBool::new(false),
        fanout: args.fanout as u64,
        due: AtomicU64::new(0),
        arrived: AtomicU64::new(0),
        all_arrived: Notify::new(),
        slow_records: AtomicU64::new(0),
        each: Mutex::new(Times::new()),
    });
    let reading = connect(app, settings, args.sub_connections).await?;
    let mut subscribers = JoinSet::new();
    for _ in 0..args.fanout {
        let subscription = reader::open(&reading, stream).await?;
        subscribers.spawn(receive(subscription, Arc::clone(&shared)));
    }
    let mut lagging = None;
    if args.slow > 0 {
        let client = lagging.insert(connect(app, settings, 1).await?);
        for _ in 0..args.slow {
            let subscription = reader::open(client, stream).await?;
            subscribers.spawn(receive_slowly(subscription, Arc::clone(&shared)));
        }
    }
    let writing = connect(app, settings, 1).await?;
    let mut pace = Pace {
        publisher: writing.publisher(stream)?.without_resending(),
        payload: payload(args.common.payload_bytes),
        interval: time_for(1, args.rate),
        sent: 0,
        shared: Arc::clone(&shared),
        delivered: Times::new(),
        acked: Times::new(),
    };
    let bar = progress::clock("measuring", args.common.warmup + args.common.duration);
    pace.run(args.common.warmup).await?;
    shared.measuring.store(true, Ordering::Relaxed);
    let started = Instant::now();
    let sent_before = pace.sent;
    pace.run(args.common.duration).await?;
    let seconds = started.elapsed().as_secs_f64();
    bar.finish_and_clear();
    // A slow subscriber that has failed no longer burdens the broker, so the figures would be too good.
    if let Some(Ok(Err(failure))) = subscribers.try_join_next() {
        return Err(failure);
    }
    subscribers.abort_all();
    if let Some(lagging) = lagging {
        lagging.close().await;
    }
    reading.close().await;
    writing.close().await;
    Ok(pace.report(args, pace.sent - sent_before, seconds))
}

async fn receive(mut subscription: Subscription, shared: Arc<LatencyState>) -> Result<(), Failure> {
    loop {
        let chunk = reader::next(&mut subscription).await?;
        let now = nanos(shared.base.elapsed());
        if shared.measuring.load(Ordering::Relaxed) {
            let took = now.saturating_sub(shared.due.load(Ordering::Acquire));
            let mut each = shared.each.lock();
            each.record(Duration::from_nanos(took));
        }
        let before = shared.arrived.fetch_add(chunk.records, Ordering::AcqRel);
        if (before + chunk.records).is_multiple_of(shared.fanout) {
            shared.all_arrived.notify_one();
        }
    }
}

async fn receive_slowly(
    mut subscription: Subscription,
    shared: Arc<LatencyState>,
) -> Result<(), Failure> {
    loop {
        for _ in 0..reader::next(&mut subscription).await?.records {
            sleep(SLOW_DELAY).await;
            let is_counted = shared.measuring.load(Ordering::Relaxed);
            shared
                .slow_records
                .fetch_add(is_counted.into(), Ordering::Relaxed);
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The publisher, with its send schedule and its latencies.
struct Pace {
    publisher: Publisher,
    payload: Bytes,
    interval: Option<Duration>,
    sent: u64,
    shared: Arc<LatencyState>,
    delivered: Times,
    acked: Times,
}

impl Pace {
    async fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        let mut schedule = self.interval.map(|it| Schedule::new(began, it));
        while began.elapsed() < time {
            let due = match &mut schedule {
                Some(schedule) => schedule.due().await,
                None => Instant::now(),
            };
            self.one(due).await?;
        }
        Ok(())
    }

    async fn one(&mut self, due: Instant) -> Result<(), Failure> {
        self.shared
            .due
            .store(nanos(due - self.shared.base), Ordering::Release);
        self.sent += 1;
        self.publisher.publish(self.payload.clone()).await?;
        let acked = due.elapsed();
        let expected = self.sent * self.shared.fanout;
        while self.shared.arrived.load(Ordering::Acquire) < expected {
            if timeout(SILENCE_MAX, self.shared.all_arrived.notified())
                .await
                .is_err()
            {
                return Err(lost(self.shared.arrived.load(Ordering::Acquire), expected));
            }
        }
        if self.shared.measuring.load(Ordering::Relaxed) {
            self.acked.record(acked);
            self.delivered.record(due.elapsed());
        }
        Ok(())
    }

    fn report(&self, args: &Latency, records: u64, seconds: f64) -> Report {
        let delivered = self.delivered.percentiles();
        let each = self.shared.each.lock().percentiles();
        let acked = self.acked.percentiles();
        let pacing = match self.interval {
            None => "closed loop: each record is sent once every subscriber has the previous one",
            Some(_) => "steady rate: time spent waiting for the previous record counts as latency",
        };
        let row = Row {
            publishes_per_second: (records as f64 / seconds).round(),
            records,
            seconds,
            fanout: args.fanout,
            sub_connections: args.sub_connections,
            slow: args.slow,
            slow_records: self.shared.slow_records.load(Ordering::Relaxed),
            payload_bytes: args.common.payload_bytes,
            rate: args.rate,
            pacing,
            durable: args.durable,
            threads: args.common.threads,
            machine: Machine::detect(),
            delivered_p50_us: delivered.p50_us,
            delivered_p90_us: delivered.p90_us,
            delivered_p99_us: delivered.p99_us,
            delivered_p999_us: delivered.p999_us,
            delivered_max_us: delivered.max_us,
            each_p50_us: each.p50_us,
            each_p99_us: each.p99_us,
            ack_p50_us: acked.p50_us,
            ack_p99_us: acked.p99_us,
        };
        Report::of("felixctl.bench.latency/1", &row)
    }
}
