//! Measures acknowledged records per second from several publishers, each with a bounded number of batches in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use felix_client::{Publisher, Receipt};
use felix_meta::SyncMode;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::schedule::{Schedule, time_for};
use super::stream::{Kind, Stream};
use super::{Machine, Times, connect, shown};
use crate::cli::Ingest;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row, show_bytes};
use crate::progress;
use crate::settings::Settings;

row! {
    struct Row {
        records_per_second: f64 => format(shown::thousands),
        mb_per_second: f64 => format(shown::rounded),
        ack_p50_us: f64 => format(shown::rounded),
        ack_p90_us: f64 => format(shown::rounded),
        ack_p99_us: f64 => format(shown::rounded),
        ack_p999_us: f64 => format(shown::rounded),
        ack_max_us: f64 => format(shown::rounded),
        longest_silence_us: f64 => format(shown::rounded),
        records: u64 => format(shown::thousands),
        seconds: f64,
        publishers: usize,
        connections: usize,
        in_flight: usize,
        batch: usize,
        rate: u64,
        payload_bytes: u64 => format(show_bytes),
        durable: bool,
        sync: Option<SyncMode>,
        shards: u32,
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

/// The state that all publishers share.
#[derive(Debug)]
struct IngestState {
    base: Instant,
    measuring: AtomicBool,
    stop: AtomicBool,
    /// Wakes the publishers that wait for their next batch to be due.
    stopped: Notify,
    records: AtomicU64,
    /// When the last acknowledgement came, in nanoseconds since `base`.
    last_ack: AtomicU64,
    longest_silence: AtomicU64,
    times: Mutex<Times>,
}

pub(super) async fn run(app: &App, settings: &Settings, args: &Ingest) -> Result<Report, Failure> {
    if args.publishers == 0 || args.in_flight == 0 || args.batch == 0 || args.connections == 0 {
        return Err(Failure::usage(
            "--publishers, --connections, --in-flight and --batch must be at least 1",
        ));
    }
    let sync = (!args.memory).then_some(args.sync);
    let kind = Kind {
        durable: !args.memory,
        sync,
        shards: args.shards,
    };
    let stream = Stream::open(app, settings, &args.common, kind).await?;
    let measured = measure(app, settings, args, &stream.name).await;
    stream.close().await;
    measured
}

async fn measure(
    app: &App,
    settings: &Settings,
    args: &Ingest,
    stream: &str,
) -> Result<Report, Failure> {
    let client = connect(app, settings, args.connections).await?;
    let shared = Arc::new(IngestState {
        base: Instant::now(),
        measuring: AtomicBool::new(false),
        stop: AtomicBool::new(false),
        stopped: Notify::new(),
        records: AtomicU64::new(0),
        last_ack: AtomicU64::new(0),
        longest_silence: AtomicU64::new(0),
        times: Mutex::new(Times::new()),
    });
    let payload = Bytes::from(vec![
        b'x';
        usize::try_from(args.common.payload_bytes).unwrap_or(0)
    ]);
    let mut publishers = JoinSet::new();
    for number in 0..args.publishers {
        let mut publisher = client.publisher(stream)?.without_resending();
        if args.shards > 1 {
            publisher = publisher.shard(u32::try_from(number).unwrap_or(0) % args.shards);
        }
        let work = Work {
            publisher,
            payload: payload.clone(),
            batch: args.batch,
            in_flight: args.in_flight,
            shared: Arc::clone(&shared),
        };
        // At a steady rate, the publishers take turns.
        let batches = |count: usize| time_for(count.saturating_mul(args.batch), args.rate);
        match batches(number).zip(batches(args.publishers)) {
            Some((delay, interval)) => {
                publishers.spawn(work.run_steadily(Schedule::new(shared.base + delay, interval)))
            }
            None => publishers.spawn(work.run()),
        };
    }
    let bar = progress::clock("measuring", args.common.warmup + args.common.duration);
    wait(args.common.warmup, &mut publishers).await?;
    let started = shared.begin();
    wait(args.common.duration, &mut publishers).await?;
    let seconds = started.elapsed().as_secs_f64();
    let records = shared.records.load(Ordering::Relaxed);
    shared.measuring.store(false, Ordering::Relaxed);
    shared.stop.store(true, Ordering::Relaxed);
    shared.stopped.notify_waiters();
    bar.finish_and_clear();
    while let Some(ended) = publishers.join_next().await {
        ended.map_err(|error| Failure::failed(error.to_string()))??;
    }
    client.close().await;
    Ok(shared.report(args, records, seconds))
}

/// Waits until `time` has passed, or until a publisher fails.
async fn wait(
    time: std::time::Duration,
    publishers: &mut JoinSet<Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::select! {
        () = tokio::time::sleep(time) => Ok(()),
        Some(ended) = publishers.join_next() => {
            ended.map_err(|error| Failure::failed(error.to_string()))?
        }
    }
}

impl IngestState {
    fn begin(&self) -> Instant {
        let now = Instant::now();
        self.records.store(0, Ordering::Relaxed);
        self.last_ack
            .store(nanos(now - self.base), Ordering::Relaxed);
        self.longest_silence.store(0, Ordering::Relaxed);
        self.measuring.store(true, Ordering::Relaxed);
        now
    }

    fn acknowledged(&self, sent: Instant, records: usize) {
        if !self.measuring.load(Ordering::Relaxed) {
            return;
        }
        let now = Instant::now();
        self.records.fetch_add(records as u64, Ordering::Relaxed);
        let at = nanos(now - self.base);
        let silence = at.saturating_sub(self.last_ack.swap(at, Ordering::Relaxed));
        self.longest_silence.fetch_max(silence, Ordering::Relaxed);
        self.times.lock().record(now - sent);
    }

    fn report(&self, args: &Ingest, records: u64, seconds: f64) -> Report {
        let times = self.times.lock().percentiles();
        let per_second = records as f64 / seconds;
        let row = Row {
            records_per_second: per_second.round(),
            mb_per_second: per_second * args.common.payload_bytes as f64 / 1e6,
            longest_silence_us: self.longest_silence.load(Ordering::Relaxed) as f64 / 1e3,
            records,
            seconds,
            publishers: args.publishers,
            connections: args.connections,
            in_flight: args.in_flight,
            batch: args.batch,
            rate: args.rate,
            payload_bytes: args.common.payload_bytes,
            durable: !args.memory,
            sync: (!args.memory).then_some(args.sync),
            shards: args.shards,
            threads: args.common.threads,
            machine: Machine::detect(),
            ack_p50_us: times.p50_us,
            ack_p90_us: times.p90_us,
            ack_p99_us: times.p99_us,
            ack_p999_us: times.p999_us,
            ack_max_us: times.max_us,
        };
        Report::of("felixctl.bench.ingest/1", &row)
    }
}

fn nanos(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// One publisher.
struct Work {
    publisher: Publisher,
    payload: Bytes,
    batch: usize,
    in_flight: usize,
    shared: Arc<IngestState>,
}

impl Work {
    async fn run(self) -> Result<(), Failure> {
        let mut sent: VecDeque<(Instant, Receipt)> = VecDeque::with_capacity(self.in_flight);
        while !self.shared.stop.load(Ordering::Relaxed) {
            sent.push_back((Instant::now(), self.send().await?));
            if sent.len() >= self.in_flight
                && let Some((at, receipt)) = sent.pop_front()
            {
                receipt.await?;
                self.shared.acknowledged(at, self.batch);
            }
        }
        for (_, receipt) in sent {
            receipt.await?;
        }
        Ok(())
    }

    /// Sends each batch when it is due, and times the acknowledgements meanwhile.
    async fn run_steadily(self, mut schedule: Schedule) -> Result<(), Failure> {
        let slots = Semaphore::new(self.in_flight.min(Semaphore::MAX_PERMITS));
        let (sent, mut waiting) = mpsc::unbounded_channel();
        let sending = async {
            let mut stopped = std::pin::pin!(self.shared.stopped.notified());
            while !self.shared.stop.load(Ordering::Relaxed) {
                let due = tokio::select! {
                    due = schedule.due() => due,
                    () = &mut stopped => break,
                };
                // The receiver outlives this loop.
                let _ = sent.send((due, slots.acquire().await, self.send().await?));
            }
            drop(sent);
            Ok(())
        };
        let timing = async {
            while let Some((due, _slot, receipt)) = waiting.recv().await {
                receipt.await?;
                self.shared.acknowledged(due, self.batch);
            }
            Ok(())
        };
        tokio::try_join!(sending, timing).map(drop)
    }

    async fn send(&self) -> Result<Receipt, Failure> {
        Ok(if self.batch == 1 {
            self.publisher.send(self.payload.clone()).await?
        } else {
            let batch = std::iter::repeat_n(self.payload.clone(), self.batch);
            self.publisher.send_batch(batch).await?
        })
    }
}
