//! Replicas catch up over retention and compaction, and stay as small as their leader.

use std::ops::ControlFlow;

use felix_journal::compact::NewestByKey;
use felix_journal::{CompactOptions, RetentionPolicy, SyncMode};
use felix_model::{Offset, TimeMs};

use crate::cluster::{Cluster, Writer, records, until};

#[tokio::test]
async fn a_follower_from_below_the_tombstone_floor_does_not_bring_a_deleted_key_back() {
    let (mut cluster, writer) = compacted_while_broker_2_was_down().await;
    cluster.restart(2).await;
    let copy = cluster.caught_up(2, &writer).await;
    assert_eq!(records(&copy), writer.records());
    assert_eq!(copy.tombstone_floor(), writer.leader.log.tombstone_floor());
    assert!(
        cluster.brokers[&2]
            .discarded
            .0
            .lock()
            .unwrap()
            .contains(&Offset::ZERO)
    );
}

#[tokio::test]
async fn followers_repeat_compaction_and_a_new_leader_fetches_it_from_them() {
    let (mut cluster, writer) = compacted_while_broker_2_was_down().await;
    let (compacted, follower) = (writer.records(), cluster.reader(1).await);
    until(async || follower.cleaned_to() == writer.leader.log.cleaned_to()).await;
    assert_eq!(records(&follower), compacted);
    assert_eq!(
        follower.tombstone_floor(),
        writer.leader.log.tombstone_floor()
    );
    cluster.kill(0).await;
    cluster.restart(2).await;
    assert_eq!(cluster.elect(2).await.records(), compacted);
}

#[tokio::test]
async fn followers_follow_the_start_of_the_leaders_log() {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    cluster.kill(2).await;
    writer.commit(200).await;
    seal_broker_1(&mut cluster).await;
    let (log, start) = (writer.leader.log.clone(), writer.end);
    log.roll().unwrap();
    let policy = RetentionPolicy {
        max_bytes: Some(0),
        max_age_ms: None,
    };
    until(async || log.retain(policy, TimeMs(1), start) == Ok(start)).await;
    until(async || cluster.reader(1).await.start() == start).await;
    cluster.restart(2).await;
    writer.commit(3).await;
    assert_eq!(
        records(&cluster.caught_up(2, &writer).await),
        writer.records()
    );
}

#[tokio::test]
async fn batches_larger_than_the_window_are_shipped_from_memory_and_from_disk() {
    let mut cluster = Cluster::start(SyncMode::None).await;
    let mut writer = cluster.elect(0).await;
    cluster.kill(2).await;
    let large = "x".repeat(5 << 20);
    writer.send(&[("a", Some(&large))]);
    writer.send(&[("b", Some(&large))]);
    writer.commit(1).await;
    cluster.restart(2).await;
    assert!(records(&cluster.caught_up(2, &writer).await) == writer.records());
}

/// Retention and compaction leave unsealed segments to their next pass. Recovery seals them all.
async fn seal_broker_1(cluster: &mut Cluster) {
    cluster.kill(1).await;
    cluster.restart(1).await;
}

async fn compacted_while_broker_2_was_down() -> (Cluster, Writer) {
    let mut cluster = Cluster::start(SyncMode::OnCommit).await;
    let mut writer = cluster.elect(0).await;
    writer.send(&[("deleted", Some("value"))]);
    cluster.caught_up(2, &writer).await;
    cluster.kill(2).await;
    writer.send(&[("deleted", None), ("large", Some(&"x".repeat(3 << 19)))]);
    writer.commit(200).await;
    seal_broker_1(&mut cluster).await;
    compact(&writer).await;
    assert_eq!(writer.records().len(), 22);
    assert!(writer.leader.log.tombstone_floor() > Offset(2));
    writer.commit(3).await;
    (cluster, writer)
}

/// Compacts all of the leader's log. Followers do so a second later.
pub(crate) async fn compact(writer: &Writer) {
    let log = &writer.leader.log;
    log.roll().unwrap();
    let options = CompactOptions {
        below: writer.end,
        bytes_per_second: None,
    };
    // A pass leaves out segments that are still being sealed.
    until(async || {
        let go_on = &mut |_| ControlFlow::Continue(());
        let keep = NewestByKey::gather(&log.reader(), options, go_on).unwrap();
        log.compact(
            options,
            &mut keep.with_tombstones_expired_below(writer.end),
            go_on,
        )
        .unwrap()
        .cleaned_to
            == writer.end
    })
    .await;
}
