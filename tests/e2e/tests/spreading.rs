//! Records without a key, and a group's limits, on several shards of three brokers.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use felix_client::{Claim, Client, Group, GroupRecord, PollOptions};
use felix_e2e::Home;
use felix_e2e::cluster::{Cluster, Outcome, until};
use serde_json::json;

/// Starts a cluster with the stream `jobs`, of three shards. The client enters at a broker that does not lead shard 0. Also returns the
/// broker that does.
async fn start() -> Outcome<(Cluster, Client, usize)> {
    let cluster = Cluster::start(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?).await?;
    cluster.run("stream create jobs --shards 3").await?;
    let leader = cluster.in_sync("jobs").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    Ok((cluster, client, leader))
}

/// Claims a shard's available jobs for longer than the test runs.
async fn claim(group: &Group, shard: u32) -> Outcome<Vec<GroupRecord>> {
    let options = PollOptions {
        max_records: 1000,
        wait: Duration::from_millis(200),
        visibility: Duration::from_secs(600),
        ..PollOptions::default()
    };
    Ok(group.poll(shard, &options).await?)
}

/// Waits until the three shards have `total` records, and returns how many each has.
async fn lengths(client: &Client, total: usize) -> Outcome<Vec<usize>> {
    let group = client.group("jobs", &format!("first-{total}"))?;
    let mut offsets = vec![BTreeSet::new(); 3];
    until(async || {
        for (shard, offsets) in (0..).zip(&mut offsets) {
            offsets.extend(claim(&group, shard).await?.iter().map(|job| job.offset));
        }
        let lengths: Vec<usize> = offsets.iter().map(BTreeSet::len).collect();
        match lengths.iter().sum::<usize>() < total {
            true => Err(format!("the shards have only {lengths:?}").into()),
            false => Ok(lengths),
        }
    })
    .await
}

#[tokio::test]
async fn records_without_a_key_use_every_shard_once_the_stream_spreads_them() -> Outcome {
    let (mut cluster, client, leader) = start().await?;
    for _ in 0..3 {
        client.publish("jobs", "ordered").await?;
    }
    assert_eq!(lengths(&client, 3).await?, [3, 0, 0]);

    cluster.run("stream set jobs --spread-keyless").await?;
    until(async || match client.stream_shards("jobs").await? {
        width if width.spread_keyless => Ok(()),
        _ => Err("the broker has not seen the setting".into()),
    })
    .await?;
    // The broker spreads the records of a plain publisher, and the client those that it numbers.
    let fresh = cluster.client(leader).await?;
    for _ in 0..3 {
        client
            .publisher("jobs")?
            .without_resending()
            .publish("plain")
            .await?;
        fresh.publish("jobs", "numbered").await?;
    }
    assert_eq!(lengths(&client, 9).await?, [5, 2, 2]);

    let (producer, mut receipts) = (client.idempotent_producer("jobs").await?, Vec::new());
    for number in 0..30 {
        receipts.push(producer.send(format!("once {number}")).await?);
    }
    cluster.brokers[leader].kill().await?;
    for receipt in receipts {
        receipt.await?;
    }
    assert_eq!(lengths(&client, 39).await?, [15, 12, 12]);

    let schedule = client.schedule("jobs")?;
    for id in (0..30).chain(0..30) {
        let (id, due) = (format!("job-{id}"), SystemTime::now());
        schedule.add_named(&id, due, "delayed").await?;
    }
    let after = lengths(&client, 69).await?;
    assert_eq!(after.iter().sum::<usize>(), 69);
    assert!(after.iter().all(|it| *it > 15), "{after:?}");

    let txn = client.transactions().begin();
    for _ in 0..60 {
        txn.publish("jobs", "transactional")?;
    }
    txn.commit().await?;
    let last = lengths(&client, 129).await?;
    assert!(
        last.iter().zip(&after).all(|(it, was)| it > was),
        "{last:?}"
    );
    Ok(())
}

#[tokio::test]
async fn one_busy_shard_uses_the_whole_limit_and_neither_a_new_shard_nor_a_failover_adds_to_it()
-> Outcome {
    let (mut cluster, client, leader) = start().await?;
    let limited = [("running", "--max-running 9"), ("rate", "--rate 9/1h")];
    for shard in 0..3 {
        let publisher = client.publisher("jobs")?.shard(shard);
        publisher.publish_batch(["job"; 30]).await?;
    }
    let mut groups = Vec::new();
    for (name, limit) in limited {
        let line = format!("group settings jobs {name} {limit}");
        cluster.run(&line).await?;
        let (group, mut jobs) = (client.group("jobs", name)?, Vec::new());
        until(async || {
            jobs.extend(claim(&group, 1).await?);
            match jobs.len() < 9 {
                true => Err(format!("only {} jobs have started", jobs.len()).into()),
                false => Ok(()),
            }
        })
        .await?;
        assert_eq!(jobs.len(), 9, "{name}");
        groups.push((group, jobs));
    }

    let path = "/v1/tenants/dev/namespaces/default/streams/jobs";
    let (node, growth) = (&cluster.node, json!({"grow_shards_to": 4}));
    let token = &node.ready().controlplane_token;
    node.controlplane(token, reqwest::Method::PATCH, path, Some(&growth))
        .await?;
    let client = until(async || {
        let client = cluster.client((leader + 1) % 3).await?;
        let publisher = client.publisher("jobs")?.shard(3);
        publisher.publish_batch(["job"; 30]).await?;
        Ok(client)
    })
    .await?;
    for (name, _) in limited {
        let group = client.group("jobs", name)?;
        let more = until(async || claim(&group, 3).await).await?;
        assert!(more.is_empty(), "{name} on the new shard");
    }

    cluster.brokers[leader].kill().await?;
    for (name, _) in limited {
        let group = client.group("jobs", name)?;
        for shard in [0, 2, 1, 3] {
            let more = until(async || claim(&group, shard).await).await?;
            assert!(more.is_empty(), "{name} on shard {shard}");
        }
    }

    let (group, jobs) = &groups[0];
    let claims: Vec<_> = jobs
        .iter()
        .map(|job| Claim {
            offset: job.offset,
            attempts: job.attempts,
        })
        .collect();
    until(async || Ok(group.ack(1, &claims, None).await?)).await?;
    let (group, mut started) = (client.group("jobs", "running")?, 0);
    until(async || {
        started += claim(&group, 3).await?.len();
        match started < 9 {
            true => Err(format!("only {started} jobs have started on the new shard").into()),
            false => Ok(()),
        }
    })
    .await?;
    assert_eq!(started, 9);
    Ok(())
}
