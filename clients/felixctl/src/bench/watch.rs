//! Measures how long a new cache watch takes to receive all current values, and then the first change.

use std::time::Instant;

use felix_client::WatchSignal;

use super::cache::{fill, key, payload};
use super::stream::Stream;
use super::{Machine, connect, shown};
use crate::cli::WatchBench;
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row, show_bytes};
use crate::settings::Settings;

row! {
    struct Row {
        values_ms: f64 => format(shown::rounded),
        first_change_ms: f64 => format(shown::rounded),
        keys: u64 => format(shown::thousands),
        payload_bytes: u64 => format(show_bytes),
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

pub(super) async fn run(
    app: &App,
    settings: &Settings,
    args: &WatchBench,
) -> Result<Report, Failure> {
    let held = Stream::cache(app, settings, 1).await?;
    let measured = measure(app, settings, args, &held.name).await;
    held.close().await;
    measured
}

async fn measure(
    app: &App,
    settings: &Settings,
    args: &WatchBench,
    name: &str,
) -> Result<Report, Failure> {
    let client = connect(app, settings, 1).await?;
    let cache = client.cache(name)?;
    let value = payload(args.common.payload_bytes);
    fill(&cache, args.keys, &value).await?;
    let began = Instant::now();
    let mut watched = cache.watch_prefix("").retained().await?;
    let mut values_ms = 0.0;
    let mut held = 0;
    let first_change_ms = loop {
        let signal = watched.next_signal().await?;
        match signal {
            Some(WatchSignal::Change(change)) if change.retained => held += 1,
            Some(WatchSignal::Change(_)) => break began.elapsed().as_secs_f64() * 1e3,
            Some(WatchSignal::CaughtUp { values }) if values == args.keys && held == values => {
                values_ms = began.elapsed().as_secs_f64() * 1e3;
                cache.put(&key(0), value.clone()).await?;
            }
            other => {
                return Err(Failure::failed(format!(
                    "the watch delivered {held} of {} values, then an unexpected {other:?}",
                    args.keys
                )));
            }
        }
    };
    client.close().await;
    let row = Row {
        values_ms,
        first_change_ms,
        keys: args.keys,
        payload_bytes: args.common.payload_bytes,
        threads: args.common.threads,
        machine: Machine::detect(),
    };
    Ok(Report::of("felixctl.bench.watch/1", &row))
}
