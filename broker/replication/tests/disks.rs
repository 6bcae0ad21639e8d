//! Disks lose power, fill up, rot, vanish and come back from backups.

use std::sync::Arc;

use felix_journal::{RealDisk, SyncMode, durable};
use felix_model::Generation;
use felix_replication::{Cause, Event};

use crate::cluster::{Broker, Cluster, id, log, records};

#[tokio::test]
async fn a_power_cut_of_all_brokers_loses_nothing_that_was_flushed_on_commit() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    writer.commit(100).await;
    let committed = writer.records();
    for broker in 0..3 {
        cluster.kill(broker).await;
        cluster.disks[broker].power_cut(7);
    }
    cluster.restart(1).await;
    cluster.restart(2).await;
    assert_eq!(cluster.elect(2).await.records(), committed);
}

#[tokio::test]
async fn only_a_power_cut_with_an_open_unflushed_log_marks_a_replica_and_the_mark_survives_restarts()
 {
    let mut cluster = Cluster::start(SyncMode::None).await;
    let mut writer = cluster.elect(0).await;
    writer.commit(10).await;
    let committed = writer.records();
    cluster.caught_up(1, &writer).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    cluster.disks[1].power_cut(1);
    cluster.brokers.remove(&2).unwrap().replicas.stop().await;
    cluster.disks[2].power_cut(1);
    cluster.restart(1).await;
    cluster.kill(1).await;
    for (broker, is_marked) in [(0, false), (1, true), (2, false)] {
        cluster.restart(broker).await;
        assert_eq!(cluster.status(broker).await.may_have_forgotten, is_marked);
    }
    let writer = cluster.elect(2).await;
    assert_eq!(records(&cluster.caught_up(1, &writer).await), committed);
}

#[tokio::test]
async fn a_damaged_or_missing_log_is_copied_from_its_peers_before_it_leads() {
    for is_missing in [false, true] {
        let mut cluster = Cluster::start(SyncMode::OnCommit).await;
        let mut writer = cluster.elect(0).await;
        writer.commit(50).await;
        let committed = writer.records();
        cluster.kill(0).await;
        let (disk, dir) = (&cluster.disks[0], &cluster.storage.dir);
        if is_missing {
            durable::remove_log(disk, dir).unwrap();
        } else {
            disk.flip(&dir.join("00000000000000000000.log"), 500, 0)
                .unwrap();
        }
        cluster.restart(0).await;
        assert!(cluster.status(0).await.may_have_forgotten);
        assert_eq!(cluster.elect(0).await.records(), committed);
    }
}

#[tokio::test]
async fn a_leader_with_a_full_disk_resigns_and_catches_up_when_there_is_room() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut old = cluster.elect(0).await;
    let generation = old.leader.generation;
    cluster.disks[0].full(0);
    old.send(&[("key", None)]);
    assert_eq!(old.outcome().await, Err(old.leader.end));
    assert_eq!(cluster.event(0).await, Event::Deposed { generation });
    assert_eq!(
        cluster.event(0).await,
        Event::NeedsGeneration {
            above: generation,
            cause: Cause::Disk
        }
    );
    let mut new = cluster.elect(1).await;
    new.commit(10).await;
    cluster.disks[0].full(1 << 40);
    assert_eq!(records(&cluster.caught_up(0, &new).await), new.records());
}

#[tokio::test]
async fn a_change_of_the_sync_mode_reaches_every_replica() {
    let mut cluster = Cluster::start(SyncMode::None).await;
    cluster.elect(0).await.commit(1).await;
    cluster.storage.sync = SyncMode::OnCommit;
    let mut writer = cluster.elect(0).await;
    writer.commit(1).await;
    assert_eq!(writer.leader.log.reader().durable_end(), writer.end);
    assert_eq!(
        cluster.caught_up(1, &writer).await.durable_end(),
        writer.end
    );
}

#[tokio::test]
async fn torn_promises_open_damaged_ones_do_not_and_lost_ones_end_the_identity() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    cluster.elect(0).await;
    let fingerprint = cluster.brokers[&0].peer().fingerprint;
    cluster.kill(0).await;
    let (disk, path) = (&cluster.disks[0], cluster.promises());
    let start = async || Broker::start(Arc::new(disk.fork()), cluster.root.path()).await;
    let torn = [&disk.contents(&path).unwrap()[..], b"FXP1\0\0"].concat();
    durable::replace(disk, &path, &torn).unwrap();
    assert_eq!(start().await.unwrap().peer().fingerprint, fingerprint);
    disk.flip(&path, 60, 0).unwrap();
    assert!(
        start()
            .await
            .err()
            .unwrap()
            .to_string()
            .contains("empty data directory")
    );
    durable::unlink(disk, &path).unwrap();
    assert_ne!(start().await.unwrap().peer().fingerprint, fingerprint);
}

#[tokio::test]
async fn a_directory_restored_from_a_backup_is_recognised() {
    let Cluster {
        root,
        storage,
        mut assignment,
        ..
    } = Cluster::start(SyncMode::OnCommit).await;
    assignment.generation = Generation(1);
    let may_have_forgotten = async || {
        let broker = Broker::start(Arc::new(RealDisk), root.path())
            .await
            .unwrap();
        broker
            .replicas
            .assign(&log(), id(1), storage.clone(), assignment.clone());
        let status = broker.replicas.status(&log()).await.unwrap();
        broker.replicas.stop().await;
        status.may_have_forgotten
    };
    assert!(!may_have_forgotten().await);
    assert!(!may_have_forgotten().await);
    let key = root.path().join("replication/identity.pem");
    durable::replace(&RealDisk, &key, &std::fs::read(&key).unwrap()).unwrap();
    assert!(may_have_forgotten().await);
}
