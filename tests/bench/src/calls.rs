//! `felix-bench-calls CACHE fill|add|put|get TIMES` makes pipelined calls on one connection, from one thread.
//!
//! `fill` creates every key and counter, so that the other operations find them. The connection's settings come from
//! `felixctl`'s environment variables.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use felix_client::{Cache, Counter};
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const USAGE: &str = "usage: felix-bench-calls CACHE fill|add|put|get TIMES";
const KEYS: usize = 100_000;
const VALUE: Bytes = Bytes::from_static(&[b'x'; 256]);

#[derive(Clone, Copy)]
enum Operation {
    Fill,
    Add,
    Put,
    Get,
}

impl Operation {
    /// The number of calls in flight, as in `tests/bench/run`.
    fn in_flight(self) -> usize {
        match self {
            Self::Fill | Self::Add => 800,
            Self::Put | Self::Get => 50,
        }
    }

    async fn run(self, cache: &Cache, counter: &Counter, key: &str) -> Outcome<()> {
        if matches!(self, Self::Fill | Self::Add) {
            counter.add(key, 1).await?;
        }
        if matches!(self, Self::Fill | Self::Put) {
            cache.put(key, VALUE).await?;
        }
        if matches!(self, Self::Get) {
            cache.get(key).await?.ok_or("a key is missing")?;
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, operation, times] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let operation = match operation.as_str() {
        "fill" => Operation::Fill,
        "add" => Operation::Add,
        "put" => Operation::Put,
        "get" => Operation::Get,
        _ => return Err(USAGE.into()),
    };
    let times: usize = times.parse()?;
    let keys: Arc<[String]> = (0..KEYS).map(|it| format!("key:{it:012}")).collect();
    let client = felix_client::connect().await?;
    let mut workers = JoinSet::new();
    for first in 0..operation.in_flight() {
        let cache = client.cache(name)?;
        let counter = client.counter(name)?;
        let keys = Arc::clone(&keys);
        workers.spawn(async move {
            for call in (first..times).step_by(operation.in_flight()) {
                // The factor is prime, so the calls visit every key, in a scattered order.
                let key = keys.get(call * 7919 % KEYS).ok_or("no such key")?;
                operation.run(&cache, &counter, key).await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(finished) = workers.join_next().await {
        finished??;
    }
    client.close().await;
    Ok(())
}
