//! Tests backing up a node under load, and restoring the backup.

use std::sync::atomic::{AtomicU64, Ordering};

use felix_client::{Client, PollOptions, Record};
use felix_e2e::Home;
use felix_e2e::cluster::{Outcome, PATIENCE, until};
use futures_util::future::try_join_all;

use crate::transactions::Producer;

const WORKERS: [&str; 4] = ["ann", "bob", "cy", "di"];

#[tokio::test]
async fn a_backup_under_load_restores_every_record_acknowledged_before_it() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    let client = node.client().await.unwrap();
    for number in 0..200 {
        client.publish("orders", format!("{number}")).await.unwrap();
    }
    let publisher = client.publisher("orders").unwrap();
    let load = tokio::spawn(async move {
        let mut number = 200;
        while publisher.publish(format!("{number}")).await.is_ok() {
            number += 1;
        }
        number
    });
    let copy = home.path().join("copy");
    home.ok(&["backup", copy.to_str().unwrap()]).await.unwrap();
    node.kill().await.unwrap();
    load.abort();

    let other = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let data = other.data();
    other
        .ok(&[
            "restore",
            copy.to_str().unwrap(),
            "--data-dir",
            data.to_str().unwrap(),
        ])
        .await
        .unwrap();
    let node = other.start().await.unwrap();
    let found = other.payloads("orders").await.unwrap();
    assert!(found.len() >= 200, "{} records", found.len());
    let numbers: Vec<String> = (0..found.len()).map(|number| number.to_string()).collect();
    assert_eq!(found, numbers);
    other.ok(&["pub", "orders", "on it goes"]).await.unwrap();
    assert_eq!(
        other.payloads("orders").await.unwrap().len(),
        found.len() + 1
    );
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_restore_into_a_non_empty_directory_is_refused() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    home.ok(&["pub", "orders", "x"]).await.unwrap();
    let copy = home.path().join("copy");
    home.ok(&["backup", copy.to_str().unwrap()]).await.unwrap();
    node.stop().await.unwrap();
    let data = home.data();
    let refused = home
        .felixctl(&[
            "restore",
            copy.to_str().unwrap(),
            "--data-dir",
            data.to_str().unwrap(),
        ])
        .await
        .unwrap();
    assert!(!refused.status.success());
    let node = home.start().await.unwrap();
    assert_eq!(home.payloads("orders").await.unwrap(), ["x"]);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_producer_that_outlives_a_restore_cannot_commit_the_rest_of_its_work() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    let client = node.client().await?;
    let mut producers = Vec::new();
    for id in ["idle", "restarted"] {
        producers.push(Producer::init(&client, id, 600_000).await?);
    }
    let copy = home.path().join("copy").display().to_string();
    home.ok(&["backup", &copy]).await?;
    for id in ["restarted", "new"] {
        producers.push(Producer::init(&client, id, 600_000).await?);
    }
    node.kill().await?;

    let other = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let data = other.data().display().to_string();
    other.ok(&["restore", &copy, "--data-dir", &data]).await?;
    let node = other.start().await?;
    let client = node.client().await?;
    // Without a new producer id, this would repeat the epoch that the id had after the backup.
    let mut successor = Producer::init(&client, "restarted", 600_000).await?;
    for mut producer in producers {
        producer.reconnect(&client);
        let refused = producer.write_to("orders", "half").await.err();
        let refused = refused.ok_or("an old producer could write")?.to_string();
        assert!(["producer_fenced", "invalid_producer_id_mapping"].contains(&&*refused));
    }
    successor.write_to("orders", "whole").await?;
    assert_eq!(successor.end(true).await?, None);
    assert_eq!(other.payloads("orders").await?, ["whole"]);
    Ok(())
}

/// Runs transactions for ever. Each finishes a job in the worker's own group, counts it, and publishes it twice.
async fn work(client: &Client, worker: &str, committed: &AtomicU64) -> Outcome {
    let group = client.group("jobs", worker)?;
    let options = PollOptions {
        wait: PATIENCE,
        ..PollOptions::default()
    };
    loop {
        client.publish("jobs", "job").await?;
        for job in group.poll(0, &options).await? {
            let (txn, name) = (
                client.transactions().begin(),
                format!("{worker} {}", job.offset),
            );
            txn.ack(&group, &job)?;
            txn.add("bank", worker, 1)?;
            txn.publish("events", Record::new(name.clone()).key(name.clone()))?;
            txn.publish("orders", name)?;
            txn.commit().await?;
            committed.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Returns the number of transactions, if every shard has the same ones.
async fn count_whole(home: &Home, client: &Client) -> Outcome<u64> {
    let mut expected = Vec::new();
    for worker in WORKERS {
        let counted = client.counter("bank")?.get(worker).await?.unwrap_or(0);
        let finished = client.group("jobs", worker)?.describe(0).await?.committed;
        if finished.unwrap_or(0) != counted.unsigned_abs() {
            return Err(
                format!("{worker} counted {counted} jobs, and finished {finished:?}").into(),
            );
        }
        expected.extend((0..counted).map(|job| format!("{worker} {job}")));
    }
    expected.sort();
    for stream in ["events", "orders"] {
        let mut found = home.payloads(stream).await?;
        found.sort();
        if found != expected {
            return Err(format!("{stream} has {found:?} instead of {expected:?}").into());
        }
    }
    Ok(expected.len() as u64)
}

#[tokio::test]
async fn backups_under_load_tear_no_transaction_across_streams_groups_and_caches() -> Outcome {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
    let node = home.start().await?;
    home.ok(&["stream", "create", "jobs"]).await?;
    home.ok(&["stream", "create", "events", "--shards", "3"])
        .await?;
    home.ok(&["cache", "create", "bank", "--shards", "3"])
        .await?;
    for worker in WORKERS {
        home.ok(&["group", "create", "jobs", worker, "--at", "earliest"])
            .await?;
    }
    let (client, committed) = (node.client().await?, AtomicU64::new(0));
    let backups = async {
        let mut backups = Vec::new();
        for number in 1..=3 {
            let before = until(async || match committed.load(Ordering::SeqCst) {
                count if count >= 30 * number => Ok(count),
                _ => Err("too few transactions".into()),
            });
            let (before, copy) = (before.await?, home.path().join(format!("copy-{number}")));
            let copy = copy.display().to_string();
            home.ok(&["backup", &copy]).await?;
            backups.push((before, copy));
        }
        Outcome::Ok(backups)
    };
    let backups = tokio::select! {
        backups = Box::pin(backups) => backups?,
        failed = try_join_all(WORKERS.map(|worker| work(&client, worker, &committed))) => return failed.map(drop),
    };
    node.kill().await?;

    for (before, copy) in backups {
        let other = Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?;
        let data = other.data().display().to_string();
        other.ok(&["restore", &copy, "--data-dir", &data]).await?;
        let node = other.start().await?;
        let client = node.client().await?;
        // The abort markers of open transactions may still hold readers back.
        assert!(until(async || count_whole(&other, &client).await).await? >= before);
        node.stop().await?;
    }
    Ok(())
}
