//! `broker_counts broker_publish|broker_get TIMES` sends requests through a whole broker, which runs on one thread of
//! this process.
//!
//! The broker is configured by the environment. `FELIX_TOKEN` must allow writing the stream and the cache `counted`
//! of `dev/default`.

use std::error::Error;

use bytes::Bytes;
use felix_broker::{Config, Embedding};
use felix_model::batch::{BatchBuilder, BatchOptions};
use felix_wire::extension::raw::RawAppend;
use felix_wire::extension::requests::{Ask, CacheGet, CachePut, Call};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

const PAYLOAD: usize = 256;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let mut arguments = std::env::args().skip(1);
    match (arguments.next().as_deref(), arguments.next()) {
        (Some("broker_publish"), Some(times)) => publish(times.parse()?),
        (Some("broker_get"), Some(times)) => get(times.parse()?),
        _ => Err("usage: broker_counts broker_publish|broker_get TIMES".into()),
    }
}

/// Appends one record at a time to a durable stream.
fn publish(times: u64) -> Outcome<()> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(1_760_000_000_000, None, Some(&[7; PAYLOAD]), &[])?;
    let append = RawAppend {
        shard: 0,
        generation: None,
        early: false,
        batch: batch.finish()?.freeze(),
    };
    run(append.clone().into(), &append.into(), times)
}

/// Reads one key at a time from a durable cache.
fn get(times: u64) -> Outcome<()> {
    let put = CachePut {
        key: "key".into(),
        value: Bytes::from_static(&[7; PAYLOAD]),
        ttl_ms: None,
        condition: None,
        number: None,
        follows: None,
    };
    run(put.into(), &CacheGet { key: "key".into() }.into(), times)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the whole program is configured by the environment"
)]
fn run(first: Ask, repeated: &Ask, times: u64) -> Outcome<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let broker = felix_broker::start(Config::load(None)?, Embedding::default()).await?;
        let token = std::env::var("FELIX_AUTH_TOKEN")?;
        let calls = broker.in_process().open("dev", &token).await;
        let calls = calls.map_err(|failure| failure.message)?;
        let names = Names::new("dev", "default", "counted")?;
        let asks = std::iter::once(first).chain((0..times).map(|_| repeated.clone()));
        for ask in asks {
            let (names, (sender, answer)) = (names.clone(), oneshot::channel());
            calls.send((Call { names, ask }, sender)).await?;
            answer.await?.map_err(|refused| refused.failure.message)?;
        }
        Ok(())
    })
}
