//! Counters on three brokers: their expiry, quota, listing and deletion, across a failover.

use std::time::Duration;

use felix_client::{Counter, ListOptions};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use serde_json::Value;

#[tokio::test]
async fn every_broker_lists_and_deletes_counters_and_deletions_outlive_a_broker() -> Outcome {
    let mut cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("cache create c --shards 6").await?;
    let counter = cluster.client(0).await?.counter("c")?;
    let mut sums: Vec<_> = (10..34).map(|sum| (format!("k{sum}"), sum)).collect();
    for (key, sum) in &sums {
        counter.add_once(key, *sum, key.clone()).await?;
    }
    for broker in 0..3 {
        let counter = cluster.client(broker).await?.counter("c")?;
        for (key, sum) in sums.drain(..4) {
            assert_eq!(counter.delete(&key).await?, Some(sum));
            assert_eq!(counter.delete(&key).await?, None);
        }
        assert_eq!(list(&counter).await?, sums);
    }

    cluster
        .brokers
        .first_mut()
        .ok_or("no broker")?
        .kill()
        .await?;

    let counter = cluster.client(1).await?.counter("c")?;
    assert!(counter.add_once("k10", 10, "k10").await?.repeated);
    assert_eq!(list(&counter).await?, sums);
    Ok(())
}

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn counters_keep_their_expiry_across_a_failover() -> Outcome {
    let mut cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("cache create c --shards 6").await?;
    let client = cluster.client(0).await?;
    let (counter, brief) = (client.counter("c")?, Duration::from_secs(2));
    let keys: Vec<_> = (10..22).map(|it| format!("long{it}")).collect();
    let txn = client.transactions().begin();
    for key in &keys {
        counter.add_once_with_ttl(key, 1, key.clone(), HOUR).await?;
        let short = format!("short-{key}");
        counter
            .add_once_with_ttl(&short, 5, short.clone(), brief)
            .await?;
        txn.add_with_ttl("c", &format!("txn-{key}"), 1, brief)?;
    }
    txn.commit().await?;
    // The rate limiter of the guide.
    let limiter = "counter add c rate-ann --ttl 1h";
    assert_eq!(cluster.run(limiter).await?.trim(), "1");

    cluster
        .brokers
        .first_mut()
        .ok_or("no broker")?
        .kill()
        .await?;

    let counter = cluster.client(1).await?.counter("c")?;
    let mut kept: Vec<_> = keys.iter().map(|key| (key.clone(), 1)).collect();
    kept.push(("rate-ann".into(), 1));
    until(async || match list(&counter).await? {
        left if left == kept => Ok(()),
        left => Err(format!("{left:?} are left").into()),
    })
    .await?;
    for key in &keys {
        let added = counter.add_with_ttl(key, 1, 2 * HOUR).await?;
        assert_eq!(added.value, 2);
        assert!(
            added.expires_in.is_some_and(|left| left <= HOUR),
            "{added:?}"
        );
        let short = format!("short-{key}");
        let again = counter.add_once_with_ttl(&short, 5, short.clone(), brief);
        assert!(again.await?.repeated);
        assert_eq!(counter.add(&short, 1).await?, 1);
    }
    assert_eq!(cluster.run(limiter).await?.trim(), "2");
    Ok(())
}

#[tokio::test]
async fn the_quota_refuses_only_new_counters_until_one_is_gone_also_after_a_failover() -> Outcome {
    let mut cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("quota set --counters 2").await?;
    // A broker that knows the cache knows the quota too.
    cluster.run("cache create c").await?;
    let client = cluster.client(0).await?;
    let counter = client.counter("c")?;
    counter.add_once("a", 1, "a").await?;
    counter.add_once("b", 1, "b").await?;

    let leader = until(async || broker_with_two_counters(&cluster, None).await).await?;
    cluster.brokers[leader].kill().await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let counter = client.counter("c")?;
    until(async || {
        counter.get("a").await?;
        broker_with_two_counters(&cluster, Some(leader)).await
    })
    .await?;

    let txn = client.transactions().begin();
    txn.add("c", "refused", 1)?;
    let failed = txn.commit().await.err().ok_or("it committed")?;
    assert!(
        failed.to_string().contains("counters is limited to 2"),
        "{failed}"
    );
    assert_eq!(counter.add("a", 1).await?, 2);
    client.cache("c")?.put("entry", "value").await?;

    let failed = counter.add("new", 1).await.err().ok_or("it was added")?;
    assert!(failed.to_string().contains("on each broker"), "{failed}");

    counter
        .add_with_ttl("b", 1, Duration::from_millis(500))
        .await?;
    until(async || Ok(counter.add("new", 1).await?)).await?;
    assert_eq!(list(&counter).await?, [("a".into(), 2), ("new".into(), 1)]);
    Ok(())
}

/// The live broker that counts two counters towards the quota.
async fn broker_with_two_counters(cluster: &Cluster, dead: Option<usize>) -> Outcome<usize> {
    let brokers = cluster.brokers.iter().enumerate();
    for (index, broker) in brokers.filter(|(index, _)| Some(*index) != dead) {
        let usage = broker.admin("quotas").await?;
        let tenants = usage.get("tenants").and_then(Value::as_array);
        let counted = |tenant: &Value| tenant.get("counters").and_then(Value::as_u64);
        if tenants
            .into_iter()
            .flatten()
            .any(|it| counted(it) == Some(2))
        {
            return Ok(index);
        }
    }
    Err("no broker counts two counters".into())
}

/// All counters, in pages of five.
async fn list(counter: &Counter) -> Outcome<Vec<(String, i64)>> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let options = ListOptions {
            after,
            limit: 5,
            ..ListOptions::default()
        };
        let page = counter.list(options).await?;
        assert!(page.counters.len() <= 5);
        all.extend(page.counters);
        after = page.next;
        if after.is_none() {
            return Ok(all);
        }
    }
}
