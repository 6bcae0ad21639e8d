//! `felixctl bench`: latency, fan-out, ingest, caches, counters and groups, measured the same way every time.
//!
//! Every benchmark follows these rules:
//!
//! * Only records that arrived are counted.
//! * The work in flight is bounded, so queueing cannot inflate the throughput.
//! * Nothing is recorded during the warm-up.
//! * If the system delays a request's start, the delay counts as latency (no coordinated omission).
//! * Each result is printed with the machine that it was measured on.

mod cache;
mod closed;
mod counter;
mod fanout;
mod group;
mod ingest;
mod latency;
mod machine;
mod reader;
mod schedule;
mod shown;
mod stream;
mod times;
mod watch;

pub use machine::Machine;
pub use times::{Percentiles, Times};

use std::time::Duration;

use felix_client::Client;
use tokio::task::JoinSet;

use crate::cli::{self, BenchCommand, Common};
use crate::commands::App;
use crate::exit::Failure;
use crate::output::Report;
use crate::settings::Settings;

/// A benchmark fails if records are in flight and none arrives for this long, because they must have been lost.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The smallest payload. It must hold two `u64`s: a sequence number and the send time.
const PAYLOAD_BYTES_MIN: u64 = 16;

/// Runs one benchmark and prints its report.
///
/// # Errors
/// Fails if the broker cannot be reached, or if records were lost.
pub fn run(app: &App, args: &cli::Bench) -> Result<(), Failure> {
    let common = match &args.command {
        BenchCommand::Latency(args) => &args.common,
        BenchCommand::Fanout(args) => &args.common,
        BenchCommand::Ingest(args) => &args.common,
        BenchCommand::Cache(args) => &args.common,
        BenchCommand::Counter(args) => &args.common,
        BenchCommand::Group(args) => &args.common,
        BenchCommand::Watch(args) => &args.common,
    };
    check(common)?;
    if common.stream.is_some()
        && matches!(
            args.command,
            BenchCommand::Cache(_) | BenchCommand::Counter(_) | BenchCommand::Watch(_)
        )
    {
        return Err(Failure::usage(
            "this benchmark measures a new cache; leave out --stream",
        ));
    }
    let report = tokio::task::block_in_place(|| {
        runtime(common.threads)?.block_on(async {
            tokio::select! {
                report = measure(app, &args.command) => report,
                _ = tokio::signal::ctrl_c() => Err(Failure::interrupted()),
            }
        })
    })?;
    Ok(app.output.report(&report)?)
}

/// Builds a separate runtime, so that the benchmark has exactly the requested threads to itself.
fn runtime(threads: usize) -> Result<tokio::runtime::Runtime, Failure> {
    let mut builder = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    Ok(builder.enable_all().build()?)
}

async fn measure(app: &App, command: &BenchCommand) -> Result<Report, Failure> {
    let settings = app.settings()?;
    match command {
        BenchCommand::Latency(args) => latency::run(app, &settings, args).await,
        BenchCommand::Fanout(args) => fanout::run(app, &settings, args).await,
        BenchCommand::Ingest(args) => ingest::run(app, &settings, args).await,
        BenchCommand::Cache(args) => cache::run(app, &settings, args).await,
        BenchCommand::Counter(args) => counter::run(app, &settings, args).await,
        BenchCommand::Group(args) => group::run(app, &settings, args).await,
        BenchCommand::Watch(args) => watch::run(app, &settings, args).await,
    }
}

fn check(common: &Common) -> Result<(), Failure> {
    if common.payload_bytes < PAYLOAD_BYTES_MIN {
        return Err(Failure::usage(format!(
            "--payload-bytes must be at least {PAYLOAD_BYTES_MIN}"
        )));
    }
    if common.duration < Duration::from_millis(100) {
        return Err(Failure::usage("--duration must be at least 100ms"));
    }
    if common.threads == 0 {
        return Err(Failure::usage("--threads must be at least 1"));
    }
    Ok(())
}

/// Connects a client with `connections` connections.
async fn connect(app: &App, settings: &Settings, connections: usize) -> Result<Client, Failure> {
    let builder = crate::commands::client_builder(app, settings)
        .await?
        .connections(connections);
    Ok(builder.connect().await?)
}

/// A set of clients with one connection each. A client sends all its calls over a single connection, so using several
/// connections takes several clients.
struct Clients(Vec<Client>);

impl Clients {
    async fn connect(app: &App, settings: &Settings, count: usize) -> Result<Self, Failure> {
        let mut clients = Vec::new();
        for _ in 0..count {
            clients.push(connect(app, settings, 1).await?);
        }
        Ok(Self(clients))
    }

    /// Creates a handle for each of `count` workers, spread round-robin over the clients.
    fn spread<T, E>(
        &self,
        count: usize,
        handle: impl Fn(&Client) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        self.0.iter().cycle().take(count).map(handle).collect()
    }

    async fn close(self) {
        let closing = self
            .0
            .into_iter()
            .map(|client| async move { client.close().await });
        closing.collect::<JoinSet<()>>().join_all().await;
    }
}

/// The error for acknowledged records that never arrived.
fn lost(received: u64, expected: u64) -> Failure {
    Failure::failed(format!(
        "nothing arrived for {} s: {received} of {expected} records were received",
        SILENCE_MAX.as_secs()
    ))
    .with_hint("an in-memory stream drops records when a subscriber is too slow; try --durable")
}
