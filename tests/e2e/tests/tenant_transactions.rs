//! Tests that transactions keep to their tenant's quotas, and that their ids end with the tenant.

use felix_client::Client;
use felix_client::raw::transactions::TransactionDescribe;
use felix_e2e::cluster::{Cluster, Outcome, until};
use felix_e2e::{Home, Node};
use serde_json::json;

use crate::transactions::Producer;

/// Starts a cluster with the stream `s` and the cache `c`, and sets a quota. The client enters at a broker that does not
/// lead `s`.
async fn start(quota: &str) -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run(&format!("quota set {quota}")).await?;
    // A broker that knows these knows the quota too.
    cluster.run("cache create c").await?;
    cluster.run("stream create s").await?;
    let client = cluster
        .client((cluster.in_sync("s").await? + 1) % 3)
        .await?;
    Ok((cluster, client))
}

#[tokio::test]
async fn a_commit_over_the_cache_quota_aborts_at_once() -> Outcome {
    let (cluster, client) = start("--cache-bytes 1KiB").await?;
    let txn = client.transactions().id("id").begin();
    txn.publish("s", "aborted")?;
    txn.put("c", "key", vec![0; 2_000])?;
    let failed = txn.commit().await.err().ok_or("it committed")?;
    assert_eq!(failed.code(), "write_refused", "{failed}");
    client.publish("s", "after").await?;
    until(async || match cluster.home.payloads("s").await? {
        payloads if payloads == ["after"] => Ok(()),
        payloads => Err(format!("s has {payloads:?}").into()),
    })
    .await
}

#[tokio::test]
async fn a_commit_that_guesses_its_stamp_keeps_to_the_cache_quota() -> Outcome {
    let (_cluster, client) = start("--cache-bytes 1KiB").await?;
    let whole = Producer::init(&client, "whole", 60_000).await?;
    let (first, guessed) = tokio::join!(
        whole.put_with_guess("small", 1, 0, true),
        whole.put_with_guess("large", 2_000, 2, true)
    );
    assert_eq!((first?, guessed?.is_some()), (None, true));

    let parts = Producer::init(&client, "parts", 60_000).await?;
    let mut opener = parts.clone();
    let (opened, guessed) = tokio::join!(
        opener.add(&["s"], None),
        parts.put_with_guess("large", 2_000, 1, false)
    );
    assert_eq!((opened?, guessed?.is_some()), (None, true));
    assert_eq!(client.cache("c")?.get("large").await?, None);
    Ok(())
}

#[tokio::test]
async fn commits_that_wait_for_a_rate_count_as_stored_only_once() -> Outcome {
    let (_cluster, client) =
        start("--publish-bytes-per-second 200KiB --storage-bytes 6MiB").await?;
    // The three copies of these take 4.8 MB.
    let commit = async || {
        let txn = client.transactions().begin();
        txn.publish("s", vec![0; 400_000])?;
        Outcome::Ok(txn.commit().await?)
    };
    tokio::try_join!(commit(), commit(), commit(), commit())?;
    Ok(())
}

#[tokio::test]
async fn a_commit_with_more_writes_than_its_rate_allows_takes_effect() -> Outcome {
    let (_cluster, client) = start("--publish-records-per-second 10").await?;
    let txn = client.transactions().begin();
    for key in 0..1_000 {
        txn.put("c", &key.to_string(), "value")?;
    }
    txn.commit().await?;
    assert!(client.cache("c")?.get("999").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn records_that_a_quota_delays_past_the_timeout_fail_without_a_retry() -> Outcome {
    let (_cluster, client) = start("--publish-bytes-per-second 100KiB").await?;
    let timeout = std::time::Duration::from_secs(5);
    let txn = client.transactions().timeout(timeout).begin();
    for _ in 0..10 {
        txn.publish("s", vec![0; 600_000])?;
    }
    let failed = txn.commit().await.err().ok_or("it committed")?;
    assert_eq!(failed.code(), "limit_exceeded", "{failed}");
    assert!(failed.to_string().contains("quota"), "{failed}");
    assert!(txn.retry(failed).await.is_err());
    Ok(())
}

/// Creates the tenant `other`, and connects as its administrator.
async fn new_tenant(home: &Home, node: &Node) -> Outcome<Client> {
    let admins = json!({"initial_admin_principals": ["p:eve"]});
    node.bootstrap(home, "tenants/other/initialize", &admins)
        .await?;
    let eve = json!({"principal": "p:eve"});
    let minted = node
        .bootstrap(home, "tenants/other/dev-token", &eve)
        .await?;
    let token = minted.get("felix_token").and_then(|it| it.as_str());
    let token = token.ok_or("no token")?;
    until(async || {
        Ok(node
            .builder()
            .tenant("other")
            .token(token)
            .connect()
            .await?)
    })
    .await
}

#[tokio::test]
async fn a_new_tenant_does_not_see_the_ids_of_a_deleted_one_with_its_name() -> Outcome {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    let count = async |client: &Client| {
        until(async || {
            let describe = TransactionDescribe { id: "id".into() };
            Ok(client.raw().transaction(describe).await?.transactions.len())
        })
        .await
    };
    let first = new_tenant(&cluster.home, &cluster.node).await?;
    Producer::init(&first, "id", 60_000).await?;
    assert_eq!(count(&first).await?, 1);
    cluster.run("tenant rm other --yes").await?;

    let second = new_tenant(&cluster.home, &cluster.node).await?;
    assert_eq!(count(&second).await?, 0);
    Producer::init(&second, "id", 60_000).await?;
    assert_eq!(count(&second).await?, 1);
    Ok(())
}
