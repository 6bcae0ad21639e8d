//! Measures gets and puts on a durable cache. Each client has one call in flight.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use felix_client::Cache;

use super::closed::{self, Loops, Random};
use super::stream::Stream;
use super::{Clients, Machine, shown};
use crate::cli::{CacheBench, CacheOperation};
use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Report, row, show_bytes};
use crate::settings::Settings;

row! {
    struct Row {
        per_second: f64 => format(shown::thousands),
        p50_us: f64 => format(shown::rounded),
        p90_us: f64 => format(shown::rounded),
        p99_us: f64 => format(shown::rounded),
        p999_us: f64 => format(shown::rounded),
        max_us: f64 => format(shown::rounded),
        operation: CacheOperation,
        calls: u64 => format(shown::thousands),
        seconds: f64,
        clients: usize,
        connections: usize,
        replication: u32,
        keys: u64 => format(shown::thousands),
        payload_bytes: u64 => format(show_bytes),
        threads: usize,
        machine: Machine => format(shown::machine),
    }
}

/// The number of concurrent calls that fill the cache.
const FILLING: u64 = 256;

pub(super) async fn run(
    app: &App,
    settings: &Settings,
    args: &CacheBench,
) -> Result<Report, Failure> {
    if args.clients == 0 || args.connections == 0 || args.keys == 0 {
        return Err(Failure::usage(
            "--clients, --connections and --keys must be at least 1",
        ));
    }
    let held = Stream::cache(app, settings, args.replication).await?;
    let measured = measure(app, settings, args, &held.name).await;
    held.close().await;
    measured
}

async fn measure(
    app: &App,
    settings: &Settings,
    args: &CacheBench,
    name: &str,
) -> Result<Report, Failure> {
    let clients = Clients::connect(app, settings, args.connections).await?;
    let caches = clients.spread(args.clients, |client| client.cache(name))?;
    let value = payload(args.common.payload_bytes);
    if let Some(cache) = caches.first() {
        fill(cache, args.keys, &value).await?;
    }
    let puts = args.operation == CacheOperation::Put;
    let workers = caches.into_iter().enumerate().map(|(number, cache)| {
        let value = value.clone();
        let keys = args.keys;
        move |loops: Arc<Loops>| async move {
            let mut drawn = Random::new(number);
            while loops.should_continue() {
                let key = key(drawn.below(keys));
                let began = Instant::now();
                if puts {
                    cache.put(&key, value.clone()).await.map(drop)
                } else {
                    cache.get(&key).await.map(drop)
                }?;
                loops.record(began, 1);
            }
            Ok(())
        }
    });
    let measured = closed::run(&args.common, workers).await?;
    clients.close().await;
    let row = Row {
        per_second: measured.per_second(),
        operation: args.operation,
        calls: measured.done,
        seconds: measured.seconds,
        clients: args.clients,
        connections: args.connections,
        replication: args.replication,
        keys: args.keys,
        payload_bytes: args.common.payload_bytes,
        threads: args.common.threads,
        machine: Machine::detect(),
        p50_us: measured.times.p50_us,
        p90_us: measured.times.p90_us,
        p99_us: measured.times.p99_us,
        p999_us: measured.times.p999_us,
        max_us: measured.times.max_us,
    };
    Ok(Report::of("felixctl.bench.cache/1", &row))
}

/// Builds a value of `bytes` bytes.
pub(super) fn payload(bytes: u64) -> Bytes {
    Bytes::from(vec![b'x'; usize::try_from(bytes).unwrap_or_default()])
}

/// Formats a number as a key of the same length as redis-benchmark's keys.
pub(super) fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// Puts every key once.
pub(super) async fn fill(cache: &Cache, keys: u64, value: &Bytes) -> Result<(), Failure> {
    let cache = cache.clone();
    let value = value.clone();
    for_each_key(keys, move |key| {
        let cache = cache.clone();
        let value = value.clone();
        async move { Ok(cache.put(&key, value).await.map(drop)?) }
    })
    .await
}

/// Makes a call for every key, with many in flight.
pub(super) async fn for_each_key<F>(
    keys: u64,
    call: impl Fn(String) -> F + Clone + Send + 'static,
) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send,
{
    let mut filling = tokio::task::JoinSet::new();
    for first in 0..FILLING.min(keys) {
        let call = call.clone();
        filling.spawn(async move {
            for number in (first..keys).step_by(FILLING as usize) {
                call(key(number)).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    while let Some(filled) = filling.join_next().await {
        filled.map_err(|error| Failure::failed(error.to_string()))??;
    }
    Ok(())
}
