//! Measures adds to the counters of a durable cache. Each client has several adds in flight.

use std::sync::Arc;
use std::time::Instant;

use super::cache::{for_each_key, key};
use super::closed::{self, Loops, Random};
use super::stream::Stream;
use super::{Clients, Machine, shown};
use crate::cli::CounterBench;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row};
use crate::settings::Settings;

row! {
    struct Row {
        per_second: f64 => format(shown::thousands),
        p50_us: f64 => format(shown::rounded),
        p90_us: f64 => format(shown::rounded),
        p99_us: f64 => format(shown::rounded),
        p999_us: f64 => format(shown::rounded),
        max_us: f64 => format(shown::rounded),
        additions: u64 => format(shown::thousands),
        seconds: f64,
        clients: usize,
        connections: usize,
        in_flight: usize,
        keys: u64 => format(shown::thousands),
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

pub(super) async fn run(
    app: &App,
    settings: &Settings,
    args: &CounterBench,
) -> Result<Report, Failure> {
    if args.clients == 0 || args.connections == 0 || args.in_flight == 0 || args.keys == 0 {
        return Err(Failure::usage(
            "--clients, --connections, --in-flight and --keys must be at least 1",
        ));
    }
    let held = Stream::cache(app, settings, 1).await?;
    let measured = measure(app, settings, args, &held.name).await;
    held.close().await;
    measured
}

async fn measure(
    app: &App,
    settings: &Settings,
    args: &CounterBench,
    name: &str,
) -> Result<Report, Failure> {
    let clients = Clients::connect(app, settings, args.connections).await?;
    let counters = clients.spread(args.clients * args.in_flight, |client| client.counter(name))?;
    // Create every counter first, so that the measured adds find theirs.
    if let Some(counter) = counters.first().cloned() {
        for_each_key(args.keys, move |key| {
            let counter = counter.clone();
            async move { Ok(counter.add(&key, 1).await.map(drop)?) }
        })
        .await?;
    }
    let workers = counters.into_iter().enumerate().map(|(number, counter)| {
        let keys = args.keys;
        move |loops: Arc<Loops>| async move {
            let mut drawn = Random::new(number);
            while loops.should_continue() {
                let key = key(drawn.below(keys));
                let began = Instant::now();
                counter.add(&key, 1).await?;
                loops.record(began, 1);
            }
            Ok(())
        }
    });
    let measured = closed::run(&args.common, workers).await?;
    clients.close().await;
    let row = Row {
        per_second: measured.per_second(),
        additions: measured.done,
        seconds: measured.seconds,
        clients: args.clients,
        connections: args.connections,
        in_flight: args.in_flight,
        keys: args.keys,
        threads: args.common.threads,
        machine: Machine::detect(),
        p50_us: measured.times.p50_us,
        p90_us: measured.times.p90_us,
        p99_us: measured.times.p99_us,
        p999_us: measured.times.p999_us,
        max_us: measured.times.max_us,
    };
    Ok(Report::of("felixctl.bench.counter/1", &row))
}
