//! Leaders notice replicas that differ from them, and nothing else.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use felix_journal::{Log, RetentionPolicy, SyncMode, durable};
use felix_model::TimeMs;
use felix_replication::Compared;
use tokio::sync::mpsc;

use crate::catch_up::compact;
use crate::cluster::{Cluster, Writer, batch, id, log, patiently, records, until};

const EVERY: Duration = Duration::from_millis(5);
const BATCHES: usize = 100;

#[tokio::test]
async fn a_replica_with_other_content_and_valid_checksums_is_reported_until_it_is_copied_again() {
    let (mut cluster, mut writer) = with_records().await;
    let offset = writer.end;
    writer.send(&[("price", Some("10"))]);
    writer.outcome().await.unwrap();
    cluster.caught_up(2, &writer).await;
    cluster.kill(2).await;
    let (disk, storage) = (Arc::new(cluster.disks[2].clone()), &cluster.storage);
    let (mut copy, _) = Log::open(disk, &storage.dir, storage.options).unwrap();
    copy.truncate_to(offset).unwrap();
    let other = batch(offset, writer.leader.generation, &[("price", Some("99"))]);
    copy.append(&[other]).unwrap();
    copy.close().unwrap();
    cluster.restart(2).await;
    assert!(records(&cluster.caught_up(2, &writer).await) != writer.records());

    let (sender, mut alarms) = mpsc::unbounded_channel();
    let scenario = async {
        let diverged = Compared::Diverged {
            log: log(),
            offset,
            followers: vec![id(2)],
        };
        assert_eq!(alarms.recv().await, Some(diverged));
        cluster.replicas(2).remove(&log()).await;
        durable::remove_log(&cluster.disks[2], &cluster.storage.dir).unwrap();
        cluster.announce();
        assert_eq!(alarms.recv().await, Some(Compared::Resolved(log())));
        assert_eq!(records(&cluster.reader(2).await), writer.records());
    };
    let report = move |result: Compared| {
        if !matches!(result, Compared::Equal(_)) {
            sender.send(result).unwrap();
        }
    };
    tokio::select! {
        () = cluster.replicas(0).compare(EVERY, report) => unreachable!(),
        () = Box::pin(patiently(scenario)) => {}
    }
}

#[tokio::test]
async fn damage_in_a_follower_that_was_compared_before_is_mended_without_any_write() {
    let (cluster, writer) = with_records().await;
    cluster.caught_up(1, &writer).await;
    let (sender, mut results) = mpsc::unbounded_channel();
    let scenario = async {
        let mut equal = 0;
        while equal < BATCHES {
            let Some(Compared::Equal(batches)) = results.recv().await else {
                panic!("equal replicas were reported");
            };
            equal += batches;
        }
        let segment = cluster.storage.dir.join("00000000000000000000.log");
        let intact = cluster.disks[1].contents(&segment).unwrap();
        cluster.disks[1].flip(&segment, 500, 0).unwrap();
        until(async || cluster.disks[1].contents(&segment).unwrap() == intact).await;
        assert!(!cluster.status(1).await.may_have_forgotten);
    };
    let report = move |result: Compared| sender.send(result).unwrap();
    tokio::select! {
        () = cluster.replicas(0).compare(EVERY, report) => unreachable!(),
        () = patiently(scenario) => {}
    }
}

#[tokio::test]
async fn forks_lag_compaction_and_retention_raise_no_alarm() {
    let (mut cluster, mut old) = with_records().await;
    // Broker 0 keeps a fork, which it must cut while it is being compared.
    cluster.kill(1).await;
    cluster.kill(2).await;
    old.send(&[("fork", Some("never committed"))]);
    until(async || cluster.status(0).await.end == old.end).await;
    cluster.kill(0).await;
    cluster.restart(1).await;
    cluster.restart(2).await;
    let mut writer = cluster.elect(1).await;
    writer.commit(100).await;
    compact(&writer).await;
    cluster.restart(0).await;

    let equal = Mutex::new(0);
    let report = |result: Compared| match result {
        Compared::Equal(batches) => *equal.lock().unwrap() += batches,
        Compared::Diverged { .. } | Compared::Resolved(_) => panic!("false alarm: {result:?}"),
    };
    let scenario = async {
        for round in 0..6 {
            let before = *equal.lock().unwrap();
            writer.commit(100).await;
            if round % 2 == 0 {
                compact(&writer).await;
            } else {
                let policy = RetentionPolicy {
                    max_bytes: Some(8192),
                    max_age_ms: None,
                };
                let log = &writer.leader.log;
                log.retain(policy, TimeMs(1), writer.end).unwrap();
            }
            writer.commit(10).await;
            until(async || *equal.lock().unwrap() >= before + 10).await;
        }
    };
    tokio::select! {
        () = cluster.replicas(1).compare(EVERY, report) => unreachable!(),
        () = scenario => {}
    }
}

async fn with_records() -> (Cluster, Writer) {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    writer.commit(BATCHES).await;
    (cluster, writer)
}
