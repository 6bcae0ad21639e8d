//! Benchmarks a Redis server through redis-rs over TLS, with the load loop of `felixctl bench`: one client thread, and a
//! task for each call in flight, on multiplexed connections. Prints one JSON object.
//!
//! ```text
//! redis-load get|set|incr URL CA CONNECTIONS IN_FLIGHT SECONDS
//! redis-load set-wait     URL CA CONNECTIONS IN_FLIGHT SECONDS
//! ```
//!
//! `set-wait` counts a value when one replica has it. `WAIT` blocks its whole connection, so each connection sends its
//! share of the values as one pipeline, with a single `WAIT` at the end.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, AsyncTypedCommands, IntoConnectionInfo, TlsCertificates};
use tokio::task::{JoinSet, LocalSet};

type Failed = Box<dyn Error + Send + Sync>;

const USAGE: &str = "usage: redis-load get|set|incr|set-wait URL CA CONNECTIONS IN_FLIGHT SECONDS";
const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[b'x'; 256];
const WARM_UP: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set,
    Incr,
    SetAndWait,
}

impl Operation {
    /// Makes one request, which carries this many `calls` if it is a pipeline.
    async fn run(self, redis: &mut MultiplexedConnection, calls: u64) -> Result<(), Failed> {
        match self {
            Self::Get => {
                let mut get = redis::cmd("GET");
                let value: Option<Vec<u8>> = get.arg(key("key")).query_async(redis).await?;
                value.ok_or("a key is missing")?;
            }
            Self::Set => redis.set(key("key"), VALUE).await?,
            Self::Incr => {
                redis.incr(key("counter"), 1).await?;
            }
            Self::SetAndWait => {
                let mut pipeline = redis::pipe();
                for _ in 0..calls {
                    pipeline.set(key("key"), VALUE).ignore();
                }
                pipeline.cmd("WAIT").arg(1).arg(0).exec_async(redis).await?;
            }
        }
        Ok(())
    }
}

/// One of redis-benchmark's keys, at random.
fn key(prefix: &str) -> String {
    format!("{prefix}:{:012}", fastrand::u64(..KEYS))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failed> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [operation, url, ca, connections, in_flight, seconds] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let operation = match operation.as_str() {
        "get" => Operation::Get,
        "set" => Operation::Set,
        "incr" => Operation::Incr,
        "set-wait" => Operation::SetAndWait,
        _ => return Err(USAGE.into()),
    };
    let mut opened = Vec::new();
    for _ in 0..connections.parse::<u64>()? {
        opened.push(connect(url, ca).await?);
    }
    let time = Duration::from_secs(seconds.parse()?);
    let load = measure(operation, opened, in_flight.parse()?, time);
    println!("{}", LocalSet::new().run_until(load).await?);
    Ok(())
}

async fn connect(url: &str, ca: &str) -> Result<MultiplexedConnection, Failed> {
    let address = url
        .into_connection_info()?
        .set_tcp_settings(TcpSettings::default().set_nodelay(true));
    let certificates = TlsCertificates {
        client_tls: None,
        root_cert: Some(std::fs::read(ca)?),
    };
    // The default queue of 50 requests would hold back the other calls in flight.
    let config = AsyncConnectionConfig::new()
        .set_pipeline_buffer_size(1024)
        .set_response_timeout(Some(Duration::from_secs(30)));
    let client = redis::Client::build_with_tls(address, certificates)?;
    Ok(client
        .get_multiplexed_async_connection_with_config(&config)
        .await?)
}

async fn measure(
    operation: Operation,
    connections: Vec<MultiplexedConnection>,
    in_flight: u64,
    time: Duration,
) -> Result<serde_json::Value, Failed> {
    let share = in_flight / connections.len() as u64;
    let (tasks, calls) = match operation {
        Operation::SetAndWait => (1, share),
        Operation::Get | Operation::Set | Operation::Incr => (share, 1),
    };
    let times = Rc::new(RefCell::new(Histogram::<u64>::new(3)?));
    let measured_from = Instant::now() + WARM_UP;
    let mut workers = JoinSet::new();
    for connection in &connections {
        for _ in 0..tasks {
            let (mut redis, times) = (connection.clone(), Rc::clone(&times));
            workers.spawn_local(async move {
                loop {
                    let began = Instant::now();
                    if began >= measured_from + time {
                        return Ok::<_, Failed>(());
                    }
                    operation.run(&mut redis, calls).await?;
                    if began >= measured_from {
                        let nanoseconds = u64::try_from(began.elapsed().as_nanos())?;
                        times.borrow_mut().record_n(nanoseconds, calls)?;
                    }
                }
            });
        }
    }
    while let Some(finished) = workers.join_next().await {
        finished??;
    }
    let times = times.borrow();
    Ok(serde_json::json!({
        "p50_us": times.value_at_quantile(0.5) as f64 / 1000.0,
        "per_second": times.len() as f64 / time.as_secs_f64(),
    }))
}
