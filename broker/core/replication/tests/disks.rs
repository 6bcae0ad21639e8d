//! Disks lose power, fill up, rot, vanish and come back from backups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use felix_journal::disk::Call;
use felix_journal::{Disk, RealDisk, SyncMode, durable, replica};
use felix_model::Generation;
use felix_replication::{Cause, Event};

use crate::cluster::{Broker, Cluster, id, log, records, until};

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
async fn only_a_power_cut_before_a_flush_marks_a_replica_and_the_mark_survives_restarts() {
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
        assert_eq!(cluster.status(0).await.may_have_forgotten, is_missing);
        assert_eq!(cluster.elect(0).await.records(), committed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_cannot_be_mended_is_kept_until_its_replacement_has_caught_up() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    writer.commit(100).await;
    cluster.caught_up(2, &writer).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    crate::catch_up::compact(&writer).await;
    let (disk, dir) = (cluster.disks[2].clone(), cluster.storage.dir.clone());
    // The leader has compacted this batch away.
    disk.flip(&dir.join("00000000000000000000.log"), 500, 0)
        .unwrap();
    let kept = replica::damaged_copy(&dir);
    let was_kept = Arc::new(AtomicBool::new(false));
    let (seen, segment) = (Arc::clone(&was_kept), kept.join("00000000000000000000.log"));
    disk.set_hook(Some(Arc::new(move |call: &Call| {
        seen.fetch_or(call.path == segment, Ordering::SeqCst);
    })));
    cluster.restart(2).await;
    assert_eq!(
        records(&cluster.caught_up(2, &writer).await),
        writer.records()
    );
    until(async || disk.list(&kept).is_err()).await;
    assert!(was_kept.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_keeps_a_damaged_copy_until_the_leaders_is_intact() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    // The damage lies beyond what the leader can send to a full disk, so only the follower's check finds it.
    let large = "x".repeat(1 << 19);
    for _ in 0..16 {
        writer.send(&[("large", Some(&large))]);
    }
    writer.commit(100).await;
    for follower in [1, 2] {
        cluster.caught_up(follower, &writer).await;
        cluster.kill(follower).await;
    }
    let (disk, dir) = (cluster.disks[2].clone(), cluster.storage.dir.clone());
    replica::keep_damaged_copy(&disk, &dir).unwrap();
    let kept = replica::damaged_copy(&dir);
    disk.full(9 << 20);
    let segment = dir.join("00000000000000000015.log");
    cluster.disks[0].flip(&segment, 500, 0).unwrap();
    cluster.restart(2).await;
    let leader = cluster.reader(0).await;
    until(async || leader.damage().is_some() || disk.list(&kept).is_err()).await;
    assert!(disk.list(&kept).is_ok());

    let removed_early = Arc::new(AtomicBool::new(false));
    let (seen, watched) = (Arc::clone(&removed_early), kept.clone());
    disk.set_hook(Some(Arc::new(move |call: &Call| {
        if call.path.parent() == Some(&watched) && leader.damage().is_some() {
            seen.store(true, Ordering::SeqCst);
        }
    })));
    cluster.restart(1).await;
    until(async || disk.list(&kept).is_err()).await;
    assert!(!removed_early.load(Ordering::SeqCst));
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
async fn a_broker_keeps_its_identity_if_its_promises_are_torn_but_not_if_they_are_lost() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    cluster.elect(0).await;
    let fingerprint = cluster.brokers[&0].peer().fingerprint;
    cluster.kill(0).await;
    let (disk, path) = (&cluster.disks[0], cluster.promises());
    let start = async || Broker::start(Arc::new(disk.fork()), cluster.root.path()).await;
    let torn = [&disk.contents(&path).unwrap()[..], b"FXP1\0\0"].concat();
    durable::replace(disk, &path, &torn).unwrap();
    assert_eq!(start().await.unwrap().peer().fingerprint, fingerprint);
    let half_erased = [&vec![0; torn.len() / 2][..], &torn[torn.len() / 2..]].concat();
    durable::replace(disk, &path, &half_erased).unwrap();
    assert_ne!(start().await.unwrap().peer().fingerprint, fingerprint);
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
        broker.replicas.enable_progress();
        broker
            .replicas
            .assign(&log(), id(1), storage.clone(), assignment.clone());
        let status = broker.replicas.status(&log()).await.unwrap();
        broker.replicas.stop().await;
        status.may_have_forgotten
    };
    assert!(!may_have_forgotten().await);
    let key = root.path().join("replication/identity.pem");
    std::fs::set_permissions(&key, key.metadata().unwrap().permissions()).unwrap();
    assert!(
        !may_have_forgotten().await,
        "a change of mode must not count as a restore"
    );
    let key = std::fs::File::open(key).unwrap();
    key.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(may_have_forgotten().await);
}

#[tokio::test]
async fn a_flipped_bit_anywhere_in_the_promises_loses_none() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    cluster.elect(1).await;
    let generation = cluster.elect(0).await.leader.generation;
    let fingerprint = cluster.brokers[&0].peer().fingerprint;
    cluster.kill(0).await;
    let path = cluster.promises();
    let mut older = cluster.assignment.clone();
    (older.generation, older.leader) = (Generation(1), id(1));
    for byte in 0..cluster.disks[0].contents(&path).unwrap().len() {
        let disk = cluster.disks[0].fork();
        disk.flip(&path, byte as u64, byte as u8 % 8).unwrap();
        let broker = Broker::start(Arc::new(disk), cluster.root.path())
            .await
            .unwrap();
        let replicas = &broker.replicas;
        replicas.assign(&log(), id(0), cluster.storage.clone(), older.clone());
        let promised = replicas.status(&log()).await.unwrap().generation;
        assert_eq!(
            (promised, replicas.fingerprint()),
            (generation, &*fingerprint),
            "byte {byte}"
        );
        replicas.stop().await;
    }
}

#[tokio::test]
async fn a_peer_recognises_a_disk_that_was_rolled_back_even_after_its_own_restart() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    (0..3).for_each(|broker| cluster.replicas(broker).enable_progress());
    let mut writer = cluster.elect(0).await;
    cluster.caught_up(1, &writer).await;
    until(async || cluster.replicas(1).progress() > 0).await;
    let snapshot = cluster.disks[1].fork();
    let at_snapshot = cluster.replicas(1).progress();
    // The progress is saved after the disk has changed, so a later value can still be in the snapshot.
    while cluster.replicas(2).remembered(id(1)) <= at_snapshot + 2 {
        writer.commit(1).await;
    }
    cluster.kill(0).await;
    cluster.kill(1).await;
    cluster.brokers.remove(&2).unwrap().replicas.stop().await;
    cluster.disks[1] = snapshot;
    cluster.disks[1].kill();
    cluster.restart(1).await;
    assert!(!cluster.status(1).await.may_have_forgotten);
    cluster.restart(2).await;
    until(async || cluster.status(1).await.may_have_forgotten).await;
}
