//! Leaders come and go, and committed records stay.

use std::sync::Arc;

use felix_journal::{Log, SyncMode};
use felix_model::{Generation, Offset};
use felix_replication::{Cause, Event, NotLeading};

use crate::cluster::{Cluster, Outcome, Writer, batch, id, log, records, until};

#[tokio::test]
async fn committed_records_survive_the_death_of_each_leader() {
    for sync in [SyncMode::OnCommit, SyncMode::default()] {
        let mut cluster = Cluster::start(sync).await;
        let mut writer = cluster.elect(0).await;
        for (dead, next) in [(0, 1), (1, 2), (2, 0)] {
            writer.commit(50).await;
            let committed = writer.records();
            cluster.kill(dead).await;
            writer = cluster.elect(next).await;
            assert_eq!(writer.records(), committed);
            assert_eq!(writer.leader.confirm().await, Ok(()));
            cluster.restart(dead).await;
        }
        assert_eq!(writer.end, Offset(304));
        assert_eq!(
            records(&cluster.caught_up(2, &writer).await),
            writer.records()
        );
    }
}

#[tokio::test]
async fn a_leader_that_is_cut_off_acknowledges_nothing_and_its_fork_is_removed() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut old = cluster.elect(0).await;
    old.commit(5).await;
    let cut_off = cluster.brokers.remove(&0).unwrap();
    let mut new = cluster.elect(1).await;
    new.commit(5).await;
    old.send(&[("fork", Some("x"))]);
    until(async || old.leader.log.reader().end() == old.end).await;
    let (read, ()) = tokio::join!(old.leader.confirm(), async {
        cluster.brokers.insert(0, cut_off);
        cluster.announce();
    });
    assert_eq!(read, Err(NotLeading));
    assert_eq!(old.outcome().await, Err(Offset(11)));
    assert_eq!(
        cluster.event(0).await,
        Event::Deposed {
            generation: Generation(1)
        }
    );
    assert_eq!(records(&cluster.caught_up(0, &new).await), new.records());
    assert_eq!(
        *cluster.brokers[&0].discarded.0.lock().unwrap(),
        [Offset(11)]
    );
}

#[tokio::test]
async fn a_restarted_leader_does_not_use_its_generation_again() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let above = cluster.elect(0).await.leader.generation;
    cluster.kill(0).await;
    cluster.disks[0].power_cut(1);
    cluster.restart(0).await;
    assert_eq!(
        cluster.event(0).await,
        Event::NeedsGeneration {
            above,
            cause: Cause::Used
        }
    );
    let completions = Arc::new(Outcome(tokio::sync::watch::Sender::new(Ok(Offset::ZERO))));
    assert_eq!(
        cluster.replicas(0).lead(&log(), completions).await.err(),
        Some(NotLeading)
    );
}

#[tokio::test]
async fn a_released_handle_keeps_its_earlier_writes_and_makes_no_more() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut first = cluster.elect(0).await;
    first.send(&[("before", None)]);
    first.leader.release();
    let mut second = Writer::of(cluster.replicas(0)).await;
    assert_eq!(second.end, first.end);
    first.send(&[("after", None)]);
    drop(first);
    second.commit(1).await;
    assert_eq!(second.records().len(), 3);
}

#[tokio::test]
async fn a_single_copy_grows_to_three_and_keeps_its_records() {
    let mut cluster = Cluster::start(SyncMode::default()).await;
    let disk = Arc::new(cluster.disks[0].clone());
    let (mut single, _) = Log::open(disk, &cluster.storage.dir, cluster.storage.options).unwrap();
    for (offset, generation) in [(0, 0), (1, 3), (2, 7)] {
        single
            .append(&[batch(
                Offset(offset),
                Generation(generation),
                &[("old", None)],
            )])
            .unwrap();
    }
    let old = records(&single.reader());
    drop(single);
    cluster.assignment.joining = std::mem::replace(&mut cluster.assignment.replicas, vec![id(0)]);
    let generation = cluster.elect(0).await.leader.generation;
    assert!(generation > Generation(7));
    assert_eq!(cluster.event(0).await, Event::Seated { generation });
    cluster.assignment.replicas = std::mem::take(&mut cluster.assignment.joining);
    cluster.kill(0).await;
    assert_eq!(cluster.elect(1).await.records(), old);
}

#[tokio::test]
async fn a_log_that_was_a_single_copy_in_between_replaces_its_former_replicas() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let writer = cluster.elect(0).await;
    cluster.caught_up(1, &writer).await;
    let dir = &cluster.storage.dir;
    cluster.replicas(0).make_single(&log(), dir).await.unwrap();
    let disk = Arc::new(cluster.disks[0].clone());
    let (mut single, _) = Log::open(disk, &cluster.storage.dir, cluster.storage.options).unwrap();
    single
        .append(&[batch(writer.end, Generation(9), &[("alone", None)])])
        .unwrap();
    let written = records(&single.reader());
    drop(single);
    cluster.assignment.joining = std::mem::replace(&mut cluster.assignment.replicas, vec![id(0)]);
    let writer = cluster.elect(0).await;
    assert!(writer.leader.generation > Generation(9));
    assert_eq!(records(&cluster.caught_up(1, &writer).await), written);
}

#[tokio::test]
async fn bare_generations_take_no_offsets_and_survive_a_restart_of_every_broker() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    cluster.storage.starts_bare = true;
    for leader in [0, 1, 2] {
        assert_eq!(cluster.elect(leader).await.end, Offset::ZERO);
    }
    for broker in 0..3 {
        cluster.kill(broker).await;
        cluster.restart(broker).await;
    }
    let writer = cluster.elect(0).await;
    assert_eq!(writer.end, Offset::ZERO);
    let bare = &writer.leader.history.bare;
    assert_eq!(bare[..3], [1, 2, 3].map(Generation));
}

#[tokio::test]
async fn an_idle_log_keeps_its_generation_as_a_single_copy_and_when_it_grows_again() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    cluster.storage.starts_bare = true;
    cluster.assignment.generation = Generation(6);
    let generation = cluster.elect(0).await.leader.generation;
    let dir = &cluster.storage.dir;
    cluster.replicas(0).make_single(&log(), dir).await.unwrap();
    let disk = Arc::new(cluster.disks[0].clone());
    let (single, recovered) = Log::open(disk, dir, cluster.storage.options).unwrap();
    assert_eq!(recovered.last_generation, generation);
    single.close().unwrap();
    // A cluster that is restored from a backup counts its generations from the beginning.
    cluster.assignment.generation = Generation::ZERO;
    cluster.assignment.replicas = vec![id(0)];
    assert!(cluster.elect(0).await.leader.generation > generation);
}

#[tokio::test]
async fn many_logs_fail_over_together() {
    const LOGS: usize = 100;
    let mut cluster = Cluster::start(SyncMode::default()).await;
    for leader in [0, 1] {
        let mut assignment = cluster.assignment.clone();
        let generation = Generation(leader as u32 + 1);
        (assignment.generation, assignment.leader) = (generation, id(leader));
        for name in (0..LOGS).map(|number| number.to_string()) {
            let mut storage = cluster.storage.clone();
            storage.dir.set_file_name(&name);
            for (index, broker) in &cluster.brokers {
                broker.replicas.assign(
                    &name.as_str().into(),
                    id(*index),
                    storage.clone(),
                    assignment.clone(),
                );
            }
        }
        for _ in 0..LOGS {
            assert_eq!(cluster.event(leader).await, Event::Leading { generation });
        }
        cluster.kill(leader).await;
    }
}
