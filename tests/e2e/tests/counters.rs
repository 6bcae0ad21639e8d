//! Counters on three brokers: listed and deleted through any of them, and after a failover.

use felix_client::{Counter, ListOptions};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome};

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
