//! Readers learn when their log was truncated or recreated, and only then.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;
use std::time::Duration;

use felix_client::{Client, LogPosition, ResetCause, Signal, WatchSignal, Watched};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};

#[tokio::test]
async fn only_positions_past_a_truncation_are_reset_to_it() {
    let home = home();
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    let kept = publish(&client, "old", 6).await;
    let lost = publish(&client, "old", 4).await;
    node.kill().await.unwrap();
    keep_tenths(&home, "orders@", 6);

    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    // First the log ends below the position, and then it grows past it.
    for records in [0, 8] {
        let end = publish(&client, "new", records).await;
        assert!(end.log.generation > kept.log.generation);
        assert_eq!(
            reset_of(&client, lost).await,
            Some((ResetCause::Truncated, 6))
        );
        assert_eq!(reset_of(&client, kept).await, None);
    }
    let strict = client
        .subscribe("orders")
        .from_position(lost)
        .stop_on_reset();
    assert_eq!(strict.await.unwrap_err().code(), "log_reset");
    let mut bare = client.subscribe("orders").from_offset(10).await.unwrap();
    assert_eq!(soon(bare.next()).await.offset, Some(10));

    let from = lost.to_string();
    let output = home
        .felixctl(&["sub", "orders", "--from", &from, "--count", "1", "--json"])
        .await
        .unwrap();
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("truncated; continuing at offset 6"), "{told}");
    let record: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let from = record["position"].as_str().unwrap();
    let rest = home
        .ok(&["read", "orders", "--from", from, "-f", "%o "])
        .await
        .unwrap();
    assert_eq!(rest, "7 8 9 10 11 12 13 ");
    let typo = home
        .felixctl(&["sub", "orders", "--from", "7@1"])
        .await
        .unwrap();
    assert_eq!(typo.status.code(), Some(2));
}

#[tokio::test]
async fn neither_a_failover_nor_the_repair_of_a_damaged_leader_is_a_truncation() -> Outcome {
    use std::os::unix::fs::FileExt;
    let mut cluster = Cluster::start(home()).await?;
    let leader = cluster.in_sync("orders").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let before = publish(&client, "old record", 3).await;
    let broker = cluster.brokers.get_mut(leader).unwrap();
    broker.kill().await?;
    broker.restart()?;
    let leader = cluster.in_sync("orders").await?;
    let client = cluster.client(leader).await?;
    let after = publish(&client, "new record", 3).await;
    assert!(after.log.generation > before.log.generation);
    assert_eq!(reset_of(&client, before).await, None);

    let directory = &cluster.brokers.get(leader).unwrap().data_dir;
    let mut segments = cluster.home.segments("orders@")?;
    segments.retain(|path| path.starts_with(directory) && path.parent().unwrap().ends_with("data"));
    let segment = segments.pop().unwrap();
    let at = std::fs::read(&segment)?
        .windows(10)
        .position(|bytes| bytes == b"old record");
    std::fs::File::options()
        .write(true)
        .open(&segment)?
        .write_all_at(b"?", at.unwrap() as u64)?;
    let read = until(async || Ok(cluster.home.payloads("orders").await?)).await?;
    assert_eq!(read, [["old record"; 3], ["new record"; 3]].concat());
    let client = cluster.client(cluster.in_sync("orders").await?).await?;
    let mended = std::fs::read(segment)?;
    assert!(mended[at.unwrap()..].starts_with(b"old record"));
    assert_eq!(reset_of(&client, after).await, None);
    Ok(())
}

#[tokio::test]
async fn an_accepted_loss_that_keeps_unacknowledged_writes_resets_later_readers() -> Outcome {
    let mut cluster = Cluster::start(home()).await?;
    let deposed = cluster.in_sync("orders").await?;
    let others = [(deposed + 1) % 3, (deposed + 2) % 3];
    let client = cluster.client(deposed).await?;
    let kept = publish(&client, "kept", 1).await;
    for broker in others {
        cluster.brokers[broker].kill().await?;
    }
    let forking = tokio::spawn(async move { client.publish_batch("orders", ["fork"; 9]).await });
    until(async || {
        for segment in cluster.home.segments("orders@")? {
            let bytes = std::fs::read(segment)?;
            if bytes.windows(4).any(|bytes| bytes == b"fork") {
                return Ok(());
            }
        }
        Err("the leader has not written the batch".into())
    })
    .await?;
    forking.abort();
    cluster.brokers[deposed].kill().await?;

    for broker in others {
        cluster.brokers[broker].restart()?;
    }
    let client = until(async || cluster.client(others[0]).await).await?;
    until(async || Ok(client.publish("orders", "lost").await?)).await?;
    let lost = publish(&client, "lost", 0).await;
    for broker in others {
        cluster.brokers[broker].kill().await?;
    }

    cluster.brokers[deposed].restart()?;
    let info = format!("broker info {}", cluster.brokers[deposed].name);
    until(async || {
        let is_live = !cluster.run(&info).await?.contains("down");
        let down = cluster.run("broker ls").await?.matches("down").count();
        let is_judged = is_live && down == 2;
        Ok(is_judged
            .then_some(())
            .ok_or("the brokers' states have not changed yet")?)
    })
    .await?;
    cluster.run("shard promote orders --accept-loss").await?;
    let client = until(async || cluster.client(deposed).await).await?;
    until(async || Ok(client.publish("orders", "new").await?)).await?;
    let reset = reset_of(&client, lost).await;
    assert_eq!(reset, Some((ResetCause::Truncated, 0)));
    assert_eq!(reset_of(&client, kept).await, None);
    Ok(())
}

#[tokio::test]
async fn a_position_beyond_a_restored_backup_resumes_where_the_backup_ends() {
    let (home, other) = (home(), home());
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    let kept = publish(&client, "old", 3).await;
    let (copy, data) = (home.path().join("copy"), other.data());
    let (copy, data) = (copy.to_str().unwrap(), data.to_str().unwrap());
    home.ok(&["backup", copy]).await.unwrap();
    let lost = publish(&client, "old", 2).await;
    other
        .ok(&["restore", copy, "--data-dir", data])
        .await
        .unwrap();
    let node = other.start().await.unwrap();
    let client = node.client().await.unwrap();
    publish(&client, "new", 5).await;
    assert_eq!(
        reset_of(&client, lost).await,
        Some((ResetCause::Truncated, 3))
    );
    assert_eq!(reset_of(&client, kept).await, None);
}

#[tokio::test]
async fn a_sleeping_subscriber_reads_every_shard_of_a_recreated_stream_from_its_start() {
    let home = home().on_fixed_ports().unwrap();
    let node = home.start().await.unwrap();
    let sleeper = node.client().await.unwrap();
    publish(&sleeper, "old", 2).await;
    let mut running = sleeper.subscribe_all("orders").await.unwrap();
    node.stop().await.unwrap();
    let node = home.start().await.unwrap();
    home.ok(&["stream", "rm", "orders", "--yes"]).await.unwrap();
    home.ok(&["stream", "create", "orders", "--shards", "2"])
        .await
        .unwrap();
    let client = node.client().await.unwrap();
    for shard in [1, 0, 0, 0] {
        let publisher = client.publisher("orders").unwrap().shard(shard);
        publisher.publish("new").await.unwrap();
    }
    let mut stored = client
        .subscribe_all("orders")
        .resume_at(running.log_positions())
        .await
        .unwrap();
    for reader in [&mut running, &mut stored] {
        let mut read = BTreeSet::new();
        for _ in 0..4 {
            let event = soon(reader.next()).await;
            read.insert((event.shard, event.offset.unwrap()));
        }
        assert_eq!(read, [(0, 0), (0, 1), (0, 2), (1, 0)].into());
        assert_eq!(reader.shard(0).unwrap().resets(), 1);
    }
}

#[tokio::test]
async fn a_watch_gets_the_current_values_when_its_cache_lost_changes_and_only_then() {
    let home = home();
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    let cases = [
        ("whole", "true", &["c", "c", "c"][..]),
        ("cut", "true", &["truncated", "resnapshot", "a", "c"]),
        ("again", "true", &["recreated", "resnapshot", "c"]),
        ("memory", "false", &["recreated", "resnapshot", "c"]),
    ];
    let mut stored = Vec::new();
    for (name, durable, _) in cases {
        home.ok(&["cache", "create", name, "--durable", durable])
            .await
            .unwrap();
        let cache = client.cache(name).unwrap();
        cache.put("a", "1").await.unwrap();
        let mut watch = cache.watch_prefix("").await.unwrap();
        cache.put("b", "1").await.unwrap();
        assert_eq!(signals(&mut watch, 1).await, ["b"]);
        stored.push(watch.log_positions());
    }
    home.ok(&["cache", "rm", "again", "--yes"]).await.unwrap();
    home.ok(&["cache", "create", "again"]).await.unwrap();
    node.kill().await.unwrap();
    keep_tenths(&home, "cut@", 5);

    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    for ((name, _, expected), positions) in cases.into_iter().zip(stored) {
        let cache = client.cache(name).unwrap();
        for _ in 0..3 {
            cache.put("c", "1").await.unwrap();
        }
        let mut watch = cache.watch_prefix("").resume_at(positions).await.unwrap();
        assert_eq!(
            signals(&mut watch, expected.len()).await,
            expected,
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_watcher_sees_that_an_expired_key_was_free_before_it_was_set_again() {
    let home = home();
    let node = home.start().await.unwrap();
    home.ok(&["cache", "create", "locks"]).await.unwrap();
    let cache = node.client().await.unwrap().cache("locks").unwrap();
    let mut watch = cache.watch("lock").await.unwrap();
    cache
        .put_with_ttl("lock", "first", Duration::from_millis(20))
        .await
        .unwrap();
    soon(watch.next()).await;
    while cache.get("lock").await.unwrap().is_some() {}
    cache.put("lock", "second").await.unwrap();
    assert_eq!(soon(watch.next()).await.value, None);
    assert_eq!(soon(watch.next()).await.value.unwrap(), "second");
}

fn home() -> Home {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap()
}

async fn soon<T, E: std::fmt::Debug>(next: impl Future<Output = Result<Option<T>, E>>) -> T {
    let next = tokio::time::timeout(Duration::from_secs(60), next).await;
    next.unwrap().unwrap().unwrap()
}

/// Publishes records one by one and returns the position after them.
async fn publish(client: &Client, payload: &'static str, records: u32) -> LogPosition {
    for _ in 0..records {
        client.publish("orders", payload).await.unwrap();
    }
    client
        .subscribe("orders")
        .await
        .unwrap()
        .log_position()
        .unwrap()
}

async fn reset_of(client: &Client, position: LogPosition) -> Option<(ResetCause, u64)> {
    let mut reader = client
        .subscribe("orders")
        .from_position(position)
        .await
        .unwrap();
    if reader.resets() == 0 {
        assert_eq!(reader.position(), Some(position.offset));
        return None;
    }
    let Signal::Reset { cause, from, at } = soon(reader.next_signal()).await else {
        panic!("the reset is not the first signal");
    };
    assert_eq!((from, Some(at)), (position.offset, reader.position()));
    Some((cause, at))
}

async fn signals(watch: &mut Watched, count: usize) -> Vec<String> {
    let mut signals = Vec::new();
    for _ in 0..count {
        signals.push(match soon(watch.next_signal()).await {
            WatchSignal::Change(change) => change.key,
            WatchSignal::Reset { cause, .. } => cause.to_string(),
            WatchSignal::Resnapshot { .. } => "resnapshot".to_owned(),
            other @ (WatchSignal::CaughtUp { .. } | _) => format!("{other:?}"),
        });
    }
    signals
}

/// Cuts off a log's tail, as a power cut does on a disk that ignores flushes.
fn keep_tenths(home: &Home, log: &str, tenths: u64) {
    for file in ["write-ahead.0", "write-ahead.1"] {
        std::fs::write(home.data().join("broker").join(file), "").unwrap();
    }
    let segment = home.segments(log).unwrap().pop().unwrap();
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    file.set_len(file.metadata().unwrap().len() * tenths / 10 + 1)
        .unwrap();
}
