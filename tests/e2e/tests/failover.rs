//! Three broker processes: every kind of data survives the loss of one.

#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::time::{Duration, SystemTime};

use felix_client::{
    CacheFailed, Claim, Client, Condition, ListOptions, PollOptions, PublishFailed, Receipt,
    Record, Retry, Subscription,
};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use rustix::process::Signal;
use tokio::time::timeout;

#[tokio::test]
async fn a_producer_and_a_subscriber_go_on_through_the_kill_of_the_leader() -> Outcome {
    let (mut cluster, leader, client) = start().await?;
    let mut live = client.subscribe("s").from_earliest().await?;
    let producer = client.idempotent_producer("s").await?;
    let sent: Vec<_> = (0..2_000).map(|number| number.to_string()).collect();
    let mut receipts = Vec::new();
    for payload in &sent {
        receipts.push(producer.send(payload.clone()).await?);
        if receipts.len() == 1_000 {
            cluster.brokers[leader].kill().await?;
        }
    }
    for (receipt, payload) in receipts.into_iter().zip(&sent) {
        let event = timeout(PATIENCE, live.next()).await??.ok_or("ended")?;
        assert_eq!(
            (event.offset, &*event.payload),
            (receipt.await?.offset, payload.as_bytes())
        );
    }
    cluster.brokers[leader].restart()?;
    cluster.in_sync("s").await?;
    assert_eq!(cluster.home.payloads("s").await?, sent);
    Ok(())
}

#[tokio::test]
async fn idempotent_records_keep_their_keys_and_headers_through_the_kill_of_the_leader() -> Outcome
{
    let (mut cluster, leader, client) = start().await?;
    let producer = client.idempotent_producer("s").await?;
    // A user's header may have the name of an internal one.
    let record = |it: u64| {
        Record::new("v")
            .key(it.to_string())
            .header("#", it.to_string())
    };
    let mut receipts = Vec::new();
    for batch in 0..500 {
        receipts.push(
            producer
                .send_batch([2 * batch, 2 * batch + 1].map(record))
                .await?,
        );
        if batch == 250 {
            cluster.brokers[leader].kill().await?;
        }
    }
    let mut events = client.subscribe("s").records().from_earliest().await?;
    for (batch, receipt) in (0_u64..).zip(receipts) {
        let first = receipt.await?.offset.ok_or("no offset")?;
        for index in 0..2 {
            let event = timeout(PATIENCE, events.next()).await??.ok_or("ended")?;
            let number = bytes::Bytes::from((2 * batch + index).to_string());
            assert_eq!(event.offset, Some(first + index));
            assert_eq!(event.key, Some(number.clone()));
            assert!(event.headers.iter().eq([("#".into(), Some(number))]));
        }
    }
    Ok(())
}

#[tokio::test]
async fn conditional_records_with_headers_reach_the_leader_through_any_broker() -> Outcome {
    let (mut cluster, leader, client) = start().await?;
    let records = || ["a", "b"].map(|key| Record::new("v").key(key).header("h", key));
    let append = async |client: &Client| -> Outcome {
        let refused = client.publish_if("s", 1 << 40, records()).await;
        let Err(PublishFailed::OffsetMismatch { next, .. }) = refused else {
            return Err(format!("{refused:?}").into());
        };
        let published = client.publish_if("s", next, records()).await?;
        assert_eq!(published.offset, Some(next));
        Ok(())
    };
    for broker in 0..3 {
        append(&cluster.client(broker).await?).await?;
    }
    cluster.brokers[leader].kill().await?;
    until(async || append(&client).await).await?;
    let mut events = client.subscribe("s").records().from_earliest().await?;
    for key in ["a", "b"].repeat(4) {
        let event = timeout(PATIENCE, events.next()).await??.ok_or("ended")?;
        assert_eq!(event.key, Some(key.into()));
        assert_eq!(event.headers.last(b"h"), Some(Some(key.into())));
    }
    Ok(())
}

#[tokio::test]
async fn every_broker_takes_publishes_and_cache_calls_for_every_shard() -> Outcome {
    let (cluster, ..) = start().await?;
    cluster.run("cache create c --shards 6").await?;
    let mut keys = Vec::new();
    for broker in 0..3 {
        let client = cluster.client(broker).await?;
        client.publish("s", "plain").await?;
        client
            .publish("s", Record::new("rich").header("a", "b"))
            .await?;
        client
            .idempotent_producer("s")
            .await?
            .shard(0)
            .publish("once")
            .await?;
        let cache = client.cache("c")?;
        for key in (0..8).map(|key| format!("{broker}-{key}")) {
            let current_version = cache.put(&key, key.clone()).await?;
            let refused = cache.put_if(&key, "", Condition::Absent, None).await;
            assert_eq!(
                refused,
                Err(CacheFailed::VersionMismatch { current_version })
            );
            keys.push(key);
        }
        let values = cache.get_many(&keys).await?.into_iter().flatten();
        assert_eq!(values.map(|entry| entry.value).collect::<Vec<_>>(), keys);
        let page = cache
            .list(ListOptions {
                limit: 5,
                ..ListOptions::default()
            })
            .await?;
        assert_eq!(
            page.entries.iter().map(|row| &*row.key).collect::<Vec<_>>(),
            keys[..5]
        );
        assert_eq!(client.counter("c")?.add("n", 1).await?, broker as i64 + 1);
        let schedule = client.schedule("s")?;
        schedule
            .add_named(
                &broker.to_string(),
                SystemTime::now() + 10 * PATIENCE,
                "never",
            )
            .await?;
        assert!(schedule.cancel(&broker.to_string()).await?);
    }
    assert_eq!(
        cluster.home.payloads("s").await?,
        ["plain", "rich", "once"].repeat(3)
    );
    Ok(())
}

#[tokio::test]
async fn caches_counters_commits_groups_and_schedules_fail_over() -> Outcome {
    let (mut cluster, leader, client) = start().await?;
    cluster.run("cache create c --shards 6").await?;
    let keys: Vec<_> = (0..24).map(|key| key.to_string()).collect();
    for key in &keys {
        client.cache("c")?.put(key, key.clone()).await?;
        client.counter("c")?.add_once(key, 7, key.clone()).await?;
    }
    let paid = client
        .commit("s", "order", "paid")
        .put("status", "paid")
        .once("r")
        .await?;
    let group = client.group("s", "g")?;
    let options = PollOptions {
        wait: Duration::from_secs(20),
        ..PollOptions::default()
    };
    let job = group.poll(0, &options).await?.remove(0);
    assert!(
        group
            .ack(
                0,
                &[Claim {
                    offset: job.offset,
                    attempts: job.attempts
                }],
                None
            )
            .await?
            .is_empty()
    );
    client
        .schedule("s")?
        .add(SystemTime::now() + Duration::from_secs(2), "due")
        .await?;

    cluster.brokers[leader].kill().await?;

    let client = cluster.client((leader + 2) % 3).await?;
    for key in &keys {
        assert_eq!(
            client.cache("c")?.get(key).await?.ok_or("lost")?.value,
            *key
        );
        assert_eq!(client.counter("c")?.get(key).await?, Some(7));
        assert_eq!(
            client
                .counter("c")?
                .add_once(key, 7, key.clone())
                .await?
                .value,
            7
        );
    }
    assert_eq!(
        client
            .state("s", "order")?
            .get("status")
            .await?
            .ok_or("lost")?
            .value,
        "paid"
    );
    let again = client
        .commit("s", "order", "paid")
        .put("status", "paid")
        .once("r")
        .await?;
    assert_eq!(again.offset, paid.offset);
    let jobs = client.group("s", "g")?.poll(0, &options).await?;
    assert_eq!(
        jobs.iter()
            .map(|job| job.value.as_deref())
            .collect::<Vec<_>>(),
        [Some(&b"due"[..])]
    );
    assert_eq!(cluster.home.payloads("s").await?, ["paid", "due"]);
    Ok(())
}

#[tokio::test]
async fn a_leader_without_a_majority_acknowledges_nothing_and_recovers_by_itself() -> Outcome {
    let (mut cluster, leader, _) = start().await?;
    let client = cluster.client(leader).await?;
    client
        .commit("s", "order", "kept")
        .put("status", "old")
        .await?;
    for follower in [1, 2] {
        cluster.brokers[(leader + follower) % 3].kill().await?;
    }

    let state = client.state("s", "order")?;
    let read = state.get("status");
    tokio::pin!(read);
    let publisher = client.publisher("s")?.without_resending();
    tokio::select! {
        read = &mut read => return Err(format!("a read was answered without a majority: {read:?}").into()),
        published = publisher.publish("in doubt") => {
            let error = published.err().ok_or("acknowledged without a majority")?;
            assert_eq!((error.code(), error.retry()), ("quorum_timeout", Retry::OutcomeUnknown));
        }
    }

    cluster.brokers[(leader + 1) % 3].restart()?;
    assert_eq!(read.await?.ok_or("lost")?.value, "old");
    client
        .idempotent_producer("s")
        .await?
        .publish("after")
        .await?;
    Ok(())
}

#[tokio::test]
async fn a_paused_leader_that_wakes_up_serves_nothing_stale() -> Outcome {
    let (cluster, leader, client) = start().await?;
    let at_old_leader = cluster.client(leader).await?;
    at_old_leader
        .commit("s", "order", "first")
        .put("status", "old")
        .await?;
    cluster.brokers[leader].pause().await?;
    client
        .idempotent_producer("s")
        .await?
        .publish("second")
        .await?;
    client
        .commit("s", "order", "third")
        .put("status", "new")
        .once("r")
        .await?;

    cluster.brokers[leader].signal(Signal::CONT)?;

    assert_eq!(
        at_old_leader
            .state("s", "order")?
            .get("status")
            .await?
            .ok_or("lost")?
            .value,
        "new"
    );
    cluster.in_sync("s").await?;
    assert_eq!(
        cluster.home.payloads("s").await?,
        ["first", "second", "third"]
    );
    Ok(())
}

#[tokio::test]
async fn all_brokers_killed_at_once_come_back_with_everything() -> Outcome {
    let (mut cluster, _, client) = start().await?;
    client.publish("s", "kept").await?;
    for broker in &mut cluster.brokers {
        broker.kill().await?;
    }
    for broker in &mut cluster.brokers {
        broker.restart()?;
    }
    cluster.in_sync("s").await?;
    assert_eq!(cluster.home.payloads("s").await?, ["kept"]);
    // The newest generation has no records, so a reader must not wait for one.
    let mut history = cluster
        .client(0)
        .await?
        .subscribe("s")
        .from_earliest()
        .await?;
    history.next().await?;
    assert_eq!(history.position(), history.live_offset());
    Ok(())
}

#[tokio::test]
async fn a_broker_with_a_new_disk_is_refilled_from_its_peers() -> Outcome {
    let (mut cluster, leader, client) = start().await?;
    client.publish("s", "kept").await?;
    cluster.brokers[leader].kill().await?;
    std::fs::remove_dir_all(&cluster.brokers[leader].data_dir)?;
    cluster.brokers[leader].restart()?;
    let next = cluster.in_sync("s").await?;
    cluster.brokers[next].kill().await?;
    let client = cluster.client((next + 1) % 3).await?;
    assert_eq!(
        first(client.subscribe("s").from_earliest().await?).await?,
        "kept"
    );
    Ok(())
}

#[tokio::test]
async fn a_single_broker_grows_into_a_cluster_and_can_then_be_lost() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    node.client().await?.publish("orders", "old").await?;
    node.kill().await?;

    let mut cluster = Cluster::start_for_failover(home).await?;
    cluster
        .run("stream set orders --replication 3 --consistency quorum")
        .await?;
    cluster.in_sync("orders").await?;
    cluster.brokers[0].kill().await?;

    let client = cluster.client(1).await?;
    assert_eq!(
        first(client.subscribe("orders").from_earliest().await?).await?,
        "old"
    );
    Ok(())
}

#[tokio::test]
async fn lowering_the_replication_and_deleting_a_stream_free_the_disks() -> Outcome {
    let (cluster, _, client) = start().await?;
    let copies = async |wanted| {
        until(async || {
            match cluster
                .home
                .segments("/s@")?
                .iter()
                .filter(|path| path.to_string_lossy().contains("/data/"))
                .count()
            {
                found if found == wanted => Ok(()),
                found => Err(format!("{found} copies, not {wanted}").into()),
            }
        })
        .await
    };
    let producer = client.idempotent_producer("s").await?;
    producer.publish("before").await?;
    copies(3).await?;
    cluster.run("stream set s --replication 1").await?;
    copies(1).await?;
    producer.publish("after").await?;
    cluster.run("stream set s --replication 3").await?;
    cluster.in_sync("s").await?;
    assert_eq!(cluster.home.payloads("s").await?, ["before", "after"]);
    cluster.run("stream rm s --yes").await?;
    copies(0).await
}

#[tokio::test]
async fn an_in_memory_stream_restarts_empty_on_another_broker() -> Outcome {
    let (mut cluster, _, client) = start().await?;
    cluster.run("stream create m --durable false").await?;
    client.publish("m", "gone").await?;
    let owner = client.shard_owners("m").await?.remove(0).node_id;
    let owner = cluster
        .brokers
        .iter()
        .position(|broker| Some(&broker.name) == owner.as_ref())
        .ok_or("no owner")?;
    cluster.brokers[owner].kill().await?;
    let client = cluster.client((owner + 1) % 3).await?;
    let subscription = client.subscribe("m").from_earliest().await?;
    client.publish("m", "new").await?;
    assert_eq!(first(subscription).await?, "new");
    Ok(())
}

/// A cluster with a replicated stream `s`, its leader, and a client of a follower.
async fn start() -> Outcome<(Cluster, usize, Client)> {
    let cluster = Cluster::start_for_failover(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create s").await?;
    let leader = cluster.in_sync("s").await?;
    let follower = &cluster.brokers[(leader + 1) % 3].name;
    println!(
        "{} leads; the client enters at {follower}",
        cluster.brokers[leader].name
    );
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, leader, client))
}

async fn first(mut subscription: Subscription) -> Outcome<bytes::Bytes> {
    Ok(timeout(PATIENCE, subscription.next())
        .await??
        .ok_or("ended")?
        .payload)
}

#[tokio::test]
async fn a_follower_takes_over_producers_and_commits_from_below_its_snapshot() -> Outcome {
    let (mut cluster, leader, client) = start().await?;
    let commit = || {
        client
            .commit("s", "order", "paid")
            .put("status", "paid")
            .once("r")
    };
    let paid = commit().await?;
    let producer = client.idempotent_producer("s").await?;
    producer.publish("first").await?;
    for _ in 0..10 {
        client.publish("s", vec![b'x'; 1_000_000]).await?;
    }
    until(async || {
        let segments = cluster.home.segments("/s@")?;
        let mut shards = segments.iter().filter_map(|path| path.parent()?.parent());
        let saved = shards.all(|shard| shard.join("producers.snapshot").exists());
        Ok(saved.then_some(()).ok_or("a replica has no snapshot")?)
    })
    .await?;
    cluster.brokers[leader].kill().await?;
    timeout(PATIENCE, producer.publish("second")).await??;
    assert_eq!(
        until(async || Ok(commit().await?)).await?.offset,
        paid.offset
    );
    Ok(())
}

#[tokio::test]
async fn a_client_keeps_all_its_open_handles_when_the_leader_is_killed() -> Outcome {
    everything_follows_the_leader(Signal::KILL).await
}

#[tokio::test]
async fn a_client_keeps_all_its_open_handles_when_the_leader_is_paused() -> Outcome {
    everything_follows_the_leader(Signal::STOP).await
}

/// Both shards of `t` and all of `c` are in use, so the lost broker leads some and follows others.
async fn everything_follows_the_leader(fault: Signal) -> Outcome {
    let cluster = Cluster::start_for_failover(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create t --shards 2").await?;
    cluster.run("cache create c --shards 3").await?;
    let leader = cluster.in_sync("t").await?;
    let client = cluster.client(leader).await?;
    let (cache, counter) = (client.cache("c")?, client.counter("c")?);
    let mut watch = cache.watch_prefix("key-").await?;
    let mut live = client.subscribe_all("t").from_earliest().await?;
    let producer = client.idempotent_producer("t").await?;
    let numbers: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    let mut receipts: Vec<Receipt> = Vec::new();
    for (index, number) in numbers.iter().enumerate() {
        if index == 10 {
            // Everything so far is acknowledged, and nothing after it can be before the failover.
            for receipt in receipts.drain(..) {
                receipt.await?;
            }
            cluster.brokers[leader].signal(fault)?;
        }
        for shard in 0..2 {
            receipts.push(producer.clone().shard(shard).send(number.clone()).await?);
        }
    }
    let counted = async {
        for number in &numbers {
            counter.add_once("n", 1, number.clone()).await?;
            cache.put(&format!("key-{number}"), "set").await?;
        }
        Outcome::Ok(())
    };
    timeout(PATIENCE, counted).await??;
    for receipt in receipts {
        timeout(PATIENCE, receipt).await??;
    }

    let mut read = [Vec::new(), Vec::new()];
    for _ in 0..2 * numbers.len() {
        let event = timeout(PATIENCE, live.next()).await??.ok_or("ended")?;
        read[event.shard as usize].push(event.payload);
    }
    assert_eq!(read[0], numbers);
    assert_eq!(read[1], numbers);
    let mut changed = std::collections::BTreeSet::new();
    for _ in &numbers {
        let change = timeout(PATIENCE, watch.next()).await??.ok_or("ended")?;
        assert!(changed.insert(change.key), "a change came twice");
    }
    assert_eq!(counter.get("n").await?, Some(20));
    let stored = cluster.home.payloads("t").await?;
    assert_eq!(stored.len(), 2 * numbers.len());
    Ok(())
}

#[tokio::test]
async fn claims_polls_schedules_and_commits_work_across_the_kill_of_the_leader() -> Outcome {
    let (mut cluster, leader, _) = start().await?;
    let client = cluster.client(leader).await?;
    client.publish_batch("s", ["job"; 10]).await?;
    let group = client.group("s", "g")?;
    let options = PollOptions {
        wait: Duration::from_secs(20),
        visibility: 10 * PATIENCE,
        ..PollOptions::default()
    };
    let mut claims = Vec::new();
    while claims.len() < 10 {
        let jobs = group.poll(0, &options).await?;
        claims.extend(jobs.iter().map(|job| Claim {
            offset: job.offset,
            attempts: job.attempts,
        }));
    }
    let idle = client.group("s", "idle")?;
    let mut worker = idle.worker("w").await?;
    for _ in 0..10 {
        timeout(PATIENCE, worker.next()).await??.ack().await?;
    }
    let waiting = tokio::spawn(async move { worker.next().await.map(|job| job.value.clone()) });

    cluster.brokers[leader].kill().await?;

    assert!(group.ack(0, &claims, None).await?.is_empty());
    let due = SystemTime::now();
    client.schedule("s")?.add(due, "due").await?;
    let next = timeout(PATIENCE, waiting).await???;
    assert_eq!(next.as_deref(), Some(&b"due"[..]));
    let jobs = group.poll(0, &options).await?;
    let values: Vec<_> = jobs.iter().map(|job| job.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"due"[..])]);
    client.commit("s", "order", "paid").once("r").await?;
    assert_eq!(cluster.home.payloads("s").await?[10..], ["due", "paid"]);
    Ok(())
}
