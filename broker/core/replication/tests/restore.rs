//! Operators accept a loss or restore the control plane, and no offset or history is used twice.

use std::sync::atomic::Ordering;

use felix_journal::{Log, SimDisk, SyncMode};
use felix_model::{Generation, Offset};
use felix_replication::{Loss, Sets};

use crate::cluster::{Cluster, Writer, id, log, records, until};

#[tokio::test]
async fn the_offsets_of_lost_records_are_not_used_again() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut old = cluster.elect(0).await;
    old.commit(5).await;
    let kept = records(&cluster.caught_up(2, &old).await);
    cluster.kill(2).await;
    old.commit(5).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    cluster.restart(2).await;
    let mut new = promote(&mut cluster, 2, 1).await;
    assert_eq!((new.records(), new.end), (kept, Offset(1_000_000_011)));
    new.commit(5).await;

    // The next generation skips nothing, and the former leader gives up the lost records.
    cluster.assignment.joining = vec![id(0), id(2)];
    let end = new.end;
    let new = cluster.elect(2).await;
    assert_eq!(new.end, end.plus(1));
    cluster.restart(0).await;
    assert_eq!(records(&cluster.caught_up(0, &new).await), new.records());

    // A second loss leaves no copy at all.
    cluster.kill(0).await;
    cluster.kill(2).await;
    cluster.disks[1] = SimDisk::new(9);
    cluster.restart(1).await;
    assert_eq!(promote(&mut cluster, 1, 2).await.end, Offset(2_000_000_000));
}

#[tokio::test]
async fn a_fork_is_cut_only_after_the_snapshots_that_describe_it_are_gone() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut old = cluster.elect(0).await;
    old.commit(5).await;
    let cut_off = cluster.brokers.remove(&0).unwrap();
    let new = cluster.elect(1).await;
    old.send(&[("fork", Some("x"))]);
    until(async || cut_off.replicas.status(&log()).await.unwrap().end == old.end).await;
    cut_off.discarded.1.store(true, Ordering::SeqCst);
    cluster.brokers.insert(0, cut_off);
    cluster.announce();
    until(async || !cluster.brokers[&0].discarded.0.lock().unwrap().is_empty()).await;
    cluster.kill(0).await;

    let disk = std::sync::Arc::new(cluster.disks[0].fork());
    let (crashed, _) = Log::open(disk, &cluster.storage.dir, cluster.storage.options).unwrap();
    assert_eq!(
        records(&crashed.reader()).last().unwrap().1.as_deref(),
        Some(&b"fork"[..])
    );
    cluster.restart(0).await;
    assert_eq!(records(&cluster.caught_up(0, &new).await), new.records());
    assert_eq!(
        *cluster.brokers[&0].discarded.0.lock().unwrap(),
        [Offset(11)]
    );
}

#[tokio::test]
async fn remembered_sets_are_kept_until_the_log_is_deleted() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let seated = sets(4, &[0, 1], &[]);
    cluster
        .replicas(0)
        .remember(&log(), seated.clone())
        .await
        .unwrap();
    let dir = &cluster.storage.dir;
    cluster.replicas(0).make_single(&log(), dir).await.unwrap();
    for _ in 0..2 {
        cluster.kill(0).await;
        cluster.restart(0).await;
        assert_eq!(cluster.replicas(0).sets(&log()).as_ref(), Some(&seated));
    }
    cluster.replicas(0).delete(&log()).await;
    cluster.kill(0).await;
    cluster.restart(0).await;
    assert_eq!(cluster.replicas(0).sets(&log()), None);
}

#[test]
fn only_an_assignment_from_before_the_last_change_of_the_sets_is_outdated() {
    let (open, seated) = (sets(4, &[0], &[0, 1]), sets(4, &[0, 1], &[]));
    assert!(open.supersedes(&sets(3, &[0], &[])));
    assert!(seated.supersedes(&open));
    assert!(seated.supersedes(&sets(4, &[0, 2], &[])));
    assert!(!open.supersedes(&seated));
    assert!(!seated.supersedes(&sets(3, &[0, 1], &[])));
    assert!(!seated.supersedes(&sets(5, &[2], &[])));
}

async fn promote(cluster: &mut Cluster, survivor: usize, count: u32) -> Writer {
    let generation = Generation(cluster.assignment.generation.0 + 1);
    cluster.assignment.loss = Some(Loss { generation, count });
    cluster.assignment.replicas = vec![id(survivor)];
    cluster.assignment.joining.clear();
    cluster.elect(survivor).await
}

fn sets(generation: u32, replicas: &[usize], joining: &[usize]) -> Sets {
    Sets {
        generation: Generation(generation),
        leader: id(0),
        replicas: replicas.iter().copied().map(id).collect(),
        joining: joining.iter().copied().map(id).collect(),
    }
}
