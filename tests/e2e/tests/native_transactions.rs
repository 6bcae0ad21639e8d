//! The Rust client's transactions on three brokers.

use std::cell::Cell;
use std::time::Duration;

use felix_client::{Client, Condition, Group, GroupRecord, PollOptions, Record, Transaction};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use futures_util::future::try_join_all;

/// Starts a cluster with the streams `jobs` and `events` and the cache `bank`. The client enters at a broker that does
/// not lead shard 0 of `events`. Also returns the broker that does.
async fn start() -> Outcome<(Cluster, Client, usize)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create jobs").await?;
    cluster
        .run("stream create events --shards 3 --routing modulo")
        .await?;
    cluster.run("cache create bank --shards 3").await?;
    let leader = cluster.in_sync("events").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, client, leader))
}

/// Waits until a stream has at least `count` readable records, and returns their sorted payloads.
async fn payloads(cluster: &Cluster, stream: &str, count: usize) -> Outcome<Vec<String>> {
    until(async || {
        let mut payloads = cluster.home.payloads(stream).await?;
        payloads.sort();
        match payloads.len() < count {
            true => Err(format!("{stream} has only {payloads:?}").into()),
            false => Ok(payloads),
        }
    })
    .await
}

async fn claim(group: &Group) -> Outcome<GroupRecord> {
    let options = PollOptions {
        wait: PATIENCE,
        ..PollOptions::default()
    };
    Ok(group.poll(0, &options).await?.pop().ok_or("no job")?)
}

/// Raises a balance by one, and publishes the new balance.
async fn deposit(txn: Transaction) -> Outcome {
    let stored = txn.get("bank", "balance").await?;
    let balance = 1 + stored.map_or(Ok(0), |it| serde_json::from_slice::<u32>(&it))?;
    txn.put("bank", "balance", balance.to_string())?;
    txn.add("bank", "deposits", 1)?;
    Ok(txn.publish("events", format!("{balance:03}"))?)
}

async fn assert_deposits(cluster: &Cluster, client: &Client, count: u32) -> Outcome {
    let expected: Vec<_> = (1..=count).map(|it| format!("{it:03}")).collect();
    assert_eq!(payloads(cluster, "events", expected.len()).await?, expected);
    let balance = client.cache("bank")?.get("balance").await?;
    assert_eq!(balance.ok_or("no balance")?.value, count.to_string());
    assert_eq!(
        client.counter("bank")?.get("deposits").await?,
        Some(count.into())
    );
    Ok(())
}

#[tokio::test]
async fn every_kind_of_write_takes_effect_together_or_not_at_all() -> Outcome {
    let (cluster, client, _) = start().await?;
    let (cache, group) = (client.cache("bank")?, client.group("jobs", "g")?);
    let version = cache.put("old", "x").await?.ok_or("no version")?;
    client.publish("jobs", "job").await?;
    let job = claim(&group).await?;
    let commit = async |version, payload: &'static str| {
        let txn = client.transactions().begin();
        for key in ["a", "b", "c", "d"] {
            txn.publish("events", Record::new(payload).key(key).header("h", "v"))?;
        }
        txn.publish("orders", payload)?;
        txn.ack(&group, &job)?;
        txn.put("bank", "new", payload)?;
        txn.check("bank", "old", Condition::Version(version))?;
        txn.delete("bank", "old")?;
        txn.add("bank", "count", 5)?;
        txn.commit().await
    };

    let failed = commit(version + 1, "aborted")
        .await
        .err()
        .ok_or("committed")?;
    assert_eq!(failed.code(), "condition_failed");
    assert_eq!(cache.get("new").await?, None);
    assert_eq!(group.describe(0).await?.in_flight, 1);

    commit(version, "committed").await?;
    assert_eq!(payloads(&cluster, "events", 4).await?, ["committed"; 4]);
    assert_eq!(payloads(&cluster, "orders", 1).await?, ["committed"]);
    assert_eq!(
        cache.get("new").await?.ok_or("no entry")?.value,
        "committed"
    );
    assert_eq!(cache.get("old").await?, None);
    assert_eq!(client.counter("bank")?.get("count").await?, Some(5));
    until(
        async || match group.describe(0).await?.committed > Some(job.offset) {
            true => Ok(()),
            false => Err("the job is not finished".into()),
        },
    )
    .await?;

    let width = client.stream_shards("events").await?;
    let shard = width.routing.shard(Some(b"a"), width.shards).0;
    let event = client
        .group("events", "reader")?
        .poll(shard, &PollOptions::default())
        .await?;
    let event = event.iter().find(|it| it.key == Some("a".into()));
    assert_eq!(
        event.ok_or("the key is on another shard")?.headers,
        [("h".into(), Some("v".into()))]
    );
    Ok(())
}

#[tokio::test]
async fn an_error_or_a_panic_counts_only_if_the_reads_behind_it_hold() -> Outcome {
    let (_cluster, client, _) = start().await?;
    let (cache, runs) = (client.cache("bank")?, Cell::new(0));
    let transactions = client.transactions();
    let outcome: Outcome = transactions
        .run(async |txn| {
            runs.set(runs.get() + 1);
            txn.get("bank", "k").await?;
            if runs.get() < 3 {
                cache.put("k", "changed").await?;
            }
            assert!(runs.get() > 1, "the first run panics");
            Err(format!("run {}", runs.get()).into())
        })
        .await;
    assert_eq!(outcome.err().ok_or("it committed")?.to_string(), "run 3");
    Ok(())
}

#[tokio::test]
async fn a_lost_claim_a_fenced_id_and_a_missing_stream_write_nothing() -> Outcome {
    let (cluster, client, leader) = start().await?;
    let group = client.group("jobs", "g")?;
    client.publish("jobs", "job").await?;
    let stale = claim(&group).await?;
    let (offset, attempts) = (stale.offset, stale.attempts);
    group
        .nack(
            0,
            &[felix_client::Claim { offset, attempts }],
            Duration::ZERO,
            None,
        )
        .await?;
    claim(&group).await?;
    let code = async |client: &Client, stream: &str, job: Option<&GroupRecord>| {
        let transactions = client.transactions().id("billing");
        let outcome = transactions.run(async |txn| {
            job.map_or(Ok(()), |job| txn.ack(&group, job))?;
            txn.add("bank", "commits", 1)?;
            txn.publish("events", "event")?;
            txn.publish(stream, "x")
        });
        outcome.await.map_err(|failed| failed.code().to_owned())
    };
    assert_eq!(
        code(&client, "orders", Some(&stale)).await,
        Err("claim_lost".into())
    );
    assert_eq!(
        code(&client, "missing", None).await,
        Err("not_found".into())
    );
    let successor = cluster.client(leader).await?;
    assert_eq!(code(&successor, "orders", None).await, Ok(()));
    for _ in 0..2 {
        assert_eq!(
            code(&client, "orders", None).await,
            Err("producer_fenced".into())
        );
    }
    assert_eq!(payloads(&cluster, "events", 1).await?, ["event"]);
    assert_eq!(client.counter("bank")?.get("commits").await?, Some(1));
    Ok(())
}

#[tokio::test]
async fn nothing_from_before_a_stream_or_cache_was_recreated_changes_the_new_one() -> Outcome {
    let (cluster, client, _) = start().await?;
    let (cache, group) = (client.cache("bank")?, client.group("jobs", "g")?);
    let mut worker = group.worker("w").await?;
    client.publish("jobs", "old").await?;
    let old = worker.next().await?;
    worker.close().await;
    let version = cache.put("k", "old").await?;
    let reader = client.transactions().begin();
    reader.get("bank", "k").await?;
    reader.publish("events", "stale")?;

    for line in [
        "stream rm jobs --yes",
        "cache rm bank --yes",
        "stream create jobs",
        "cache create bank --shards 3",
    ] {
        cluster.run(line).await?;
    }
    cluster.in_sync("jobs").await?;
    until(async || Ok(client.publish("jobs", "new").await?)).await?;
    let mut worker = group.worker("w").await?;
    let new = worker.next().await?;
    assert_eq!((new.offset, new.attempts), (old.offset, old.attempts));
    assert_eq!(
        until(async || Ok(cache.put("k", "new").await?)).await?,
        version
    );

    let zombie = client.transactions().begin();
    zombie.ack(&group, &old)?;
    for (txn, code) in [(zombie, "claim_lost"), (reader, "condition_failed")] {
        assert_eq!(txn.commit().await.err().ok_or("committed")?.code(), code);
    }
    assert_eq!(
        old.ack().await.err().ok_or("acknowledged")?.code(),
        "stale_claim"
    );
    assert_eq!(group.describe(0).await?.in_flight, 1);
    new.ack().await?;
    assert_eq!(group.describe(0).await?.in_flight, 0);
    Ok(())
}

#[tokio::test]
async fn a_refusal_names_the_mistake_in_a_transaction() -> Outcome {
    let (_cluster, client, _) = start().await?;
    client.publish("jobs", "job").await?;
    let job = claim(&client.group("jobs", "g")?).await?;
    for other in [client.group("jobs", "h")?, client.group("events", "g")?] {
        let refused = client.transactions().begin().ack(&other, &job);
        assert_eq!(refused.err().ok_or("accepted")?.code(), "invalid_request");
    }

    let [plain, keyed, put, get, wide] = [(); 5].map(|()| client.transactions().begin());
    plain.publish("evnts", "x")?;
    keyed.publish("evnts", Record::new("x").key("k"))?;
    put.put("bnk", "k", "x")?;
    for (outcome, meant) in [
        (plain.commit().await, "events"),
        (keyed.commit().await, "events"),
        (put.commit().await, "bank"),
        (get.get("bnk", "k").await.map(drop), "bank"),
    ] {
        let failed = outcome.err().ok_or("accepted")?;
        assert_eq!(failed.code(), "not_found");
        let suggestion = format!("did you mean `{meant}`?");
        assert!(failed.to_string().contains(&suggestion), "{failed}");
    }

    (0..=4096).try_for_each(|shard| wide.publish_to("events", shard, "x"))?;
    let failed = wide.commit().await.err().ok_or("committed")?;
    assert_eq!(failed.code(), "transaction_limit");
    Ok(())
}

#[tokio::test]
async fn more_records_than_fit_in_a_frame_commit_in_order() -> Outcome {
    let (cluster, client, _) = start().await?;
    cluster.run("stream create large").await?;
    let txn = client.transactions().timeout(PATIENCE).begin();
    for number in 0..=60 {
        txn.publish("large", vec![number; 300_000])?;
    }
    txn.commit().await?;
    let mut events = client
        .subscribe("large")
        .from(felix_client::Start::Earliest)
        .await?;
    for number in 0..=60 {
        let event = events.next().await?.ok_or("the subscription ended")?;
        assert_eq!(
            (event.payload.first(), event.payload.len()),
            (Some(&number), 300_000)
        );
    }
    Ok(())
}

#[tokio::test]
async fn concurrent_transactions_on_one_key_lose_no_update() -> Outcome {
    let (cluster, client, _) = start().await?;
    let transactions = client.transactions();
    try_join_all((0..8).map(|_| transactions.run(deposit))).await?;
    assert_deposits(&cluster, &client, 8).await
}

#[tokio::test]
async fn a_worker_that_lost_its_id_stops_without_spending_an_attempt() -> Outcome {
    let (cluster, client, leader) = start().await?;
    let transactions = client.transactions().id("only");
    transactions.run(deposit).await?;
    let successor = cluster.client(leader).await?;
    successor.transactions().id("only").run(deposit).await?;
    client.publish("jobs", "deposit").await?;
    let (group, options) = (client.group("jobs", "g")?, transactions.clone());
    let handler = move |_| {
        let options = options.clone();
        async move { options.run(deposit).await }
    };
    let worker = group.worker("w");
    let running = worker.run_with_handler_acks(&transactions, std::future::pending(), handler);
    let ended = tokio::time::timeout(PATIENCE, running).await?;
    assert_eq!(ended.err().ok_or("no error")?.code(), "producer_fenced");
    assert_eq!(claim(&group).await?.attempts, 1);
    Ok(())
}

#[tokio::test]
async fn each_job_takes_effect_once_although_a_broker_dies() -> Outcome {
    const JOBS: u32 = 20;
    let (mut cluster, client, leader) = start().await?;
    for _ in 0..JOBS {
        client.publish("jobs", "deposit").await?;
    }
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = client.group("jobs", "g")?.worker("w").concurrency(2);
    let stopped = async { stopped.await.unwrap_or_default() };
    let worker = tokio::spawn(worker.run_in_transactions_until(stopped, |txn, _| deposit(txn)));
    let mut events = client
        .subscribe("events")
        .from(felix_client::Start::Earliest)
        .await?;
    tokio::time::timeout(PATIENCE, events.next()).await??;
    cluster
        .brokers
        .get_mut(leader)
        .ok_or("no such broker")?
        .kill()
        .await?;
    let group = client.group("jobs", "g")?;
    until(async || match group.describe(0).await? {
        it if it.lag + it.in_flight + it.owed == 0 => Ok(()),
        it => Err(format!("jobs remain: {it:?}").into()),
    })
    .await?;
    drop(stop);
    worker.await??;
    assert_deposits(&cluster, &client, JOBS).await
}
