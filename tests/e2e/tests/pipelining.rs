//! Calls that are in flight together share their writes to the socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use felix_client::{Builder, Client, Counter, Transport};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_e2e::raw::Wire;
use felix_wire::extension::requests::{Call, CounterAdd};
use felix_wire::frame::Incoming;
use felix_wire::publish::Names;
use tokio::task::JoinSet;

const IN_FLIGHT: u64 = 800;
const ADDS_EACH: u64 = 25;
const LEAST_IN_A_WRITE: u64 = 100;

/// The system calls with which this thread has written. A test's client runs on the test's own thread.
fn writes() -> Outcome<u64> {
    let counts = std::fs::read_to_string("/proc/thread-self/io")?;
    let line = counts.lines().find_map(|it| it.strip_prefix("syscw: "));
    Ok(line.ok_or("the kernel counts no writes")?.parse()?)
}

/// Starts all callers at once. The first two rounds are not counted, because they include the login.
async fn adds_in_a_write(counter: &Counter) -> Outcome<u64> {
    let answered = Arc::new(AtomicU64::new(0));
    let writes_before = Arc::new(AtomicU64::new(0));
    let mut callers = JoinSet::new();
    for caller in 0..IN_FLIGHT {
        let (answered, writes_before) = (Arc::clone(&answered), Arc::clone(&writes_before));
        let counter = counter.clone();
        callers.spawn(async move {
            for _ in 0..ADDS_EACH {
                counter.add(&format!("key-{caller}"), 1).await?;
                if answered.fetch_add(1, Ordering::Relaxed) == 2 * IN_FLIGHT {
                    writes_before.store(writes()?, Ordering::Relaxed);
                }
            }
            Outcome::Ok(())
        });
    }
    callers.join_all().await.into_iter().collect::<Outcome>()?;
    Ok(IN_FLIGHT * (ADDS_EACH - 2) / (writes()? - writes_before.load(Ordering::Relaxed)))
}

/// `restart` breaks the connections, and returns another client once the brokers are back.
async fn check_a_cold_start_and_a_reconnect(
    builder: Builder,
    restart: impl AsyncFnOnce() -> Outcome<Client>,
) -> Outcome {
    let client = builder.transport(Transport::Tcp).connect().await?;
    let counter = client.counter("c")?;
    let cold = adds_in_a_write(&counter).await?;
    assert!(cold >= LEAST_IN_A_WRITE, "{cold} after a cold start");

    let other = restart().await?.counter("c")?;
    until(async || Ok(other.get("key-0").await?)).await?;
    let again = adds_in_a_write(&counter).await?;
    assert!(again >= LEAST_IN_A_WRITE, "{again} after a reconnect");
    assert_eq!(other.get("key-0").await?, Some(2 * ADDS_EACH.cast_signed()));
    Ok(())
}

#[tokio::test]
async fn a_write_to_one_broker_carries_a_hundred_adds() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?.on_fixed_ports()?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let mut restarted = None;
    check_a_cold_start_and_a_reconnect(node.builder(), async || {
        node.kill().await?;
        Ok(restarted.insert(home.start().await?).client().await?)
    })
    .await
}

#[tokio::test]
async fn a_write_to_a_cluster_carries_a_hundred_adds() -> Outcome {
    let mut cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("cache create c").await?;
    check_a_cold_start_and_a_reconnect(cluster.node.builder(), async || {
        for broker in &mut cluster.brokers {
            broker.kill().await?;
        }
        for broker in &mut cluster.brokers {
            broker.restart()?;
        }
        until(async || cluster.client(0).await).await
    })
    .await
}

#[tokio::test]
async fn more_calls_than_the_broker_takes_at_once_are_all_answered() -> Outcome {
    const CALLS: u64 = 12_000;
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["cache", "create", "c"]).await?;
    let counter = node.client().await?.counter("c")?;
    counter.add("key", 1).await?;
    let add = CounterAdd {
        key: "key".into(),
        delta: 1,
        once: None,
        ttl_ms: None,
        number: None,
        follows: None,
    };
    let call = Call {
        names: Names::new("dev", "default", "c")?,
        ask: add.into(),
    };
    let mut frames = BytesMut::new();
    for correlation in 0..CALLS {
        call.encode_into(correlation, &mut frames)?;
    }

    let wire = Wire::connect(node.ready()).await?;
    let mut stream = wire.authenticated().await?;
    stream.write(&frames).await?;
    let mut answered = Vec::new();
    for _ in 0..CALLS {
        if let Some(Incoming::Extension(frame)) = stream.incoming.frame().await? {
            answered.push(frame.correlation);
        }
    }
    answered.sort_unstable();
    assert!(answered.into_iter().eq(0..CALLS));
    assert_eq!(counter.get("key").await?, Some(1 + CALLS.cast_signed()));
    Ok(())
}
