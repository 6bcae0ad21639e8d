//! Brokers talk only to the peers whose fingerprints they were given.

use std::sync::Arc;

use felix_journal::SyncMode;
use felix_replication::{PROTOCOL, Peer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Broker, Cluster, id, patiently, records, until};

#[tokio::test]
async fn a_tunnel_carries_bytes_and_a_stopped_peer_is_not_connected() {
    let cluster = Cluster::start(SyncMode::None).await;
    let (near, far) = (cluster.replicas(0), cluster.replicas(1));
    until(async || near.is_connected(id(1))).await;
    let mut sent = near.tunnel(id(1)).await.unwrap();
    sent.write_u32(42).await.unwrap();
    sent.flush().await.unwrap();
    let (mut received, _) = patiently(far.accept_tunnel()).await.unwrap();
    assert_eq!(received.read_u32().await.unwrap(), 42);
    far.stop().await;
    until(async || !near.is_connected(id(1))).await;
    assert!(far.accept_tunnel().await.is_none());
}

#[tokio::test]
async fn a_certificate_that_is_not_pinned_is_refused_in_both_directions() {
    let cluster = Cluster::start(SyncMode::None).await;
    let other = Peer {
        fingerprint: cluster.brokers[&2].peer().fingerprint,
        ..cluster.brokers[&1].peer()
    };
    cluster.replicas(0).set_peers([(id(1), other)].into());
    let refused = cluster.replicas(0).tunnel(id(1)).await.unwrap_err();
    assert!(
        refused.to_string().contains("invalid peer certificate"),
        "{refused}"
    );
    let inbound = async { cluster.replicas(1).tunnel(id(0)).await?.read_u8().await };
    assert!(patiently(inbound).await.is_err());
}

#[tokio::test]
async fn brokers_of_different_releases_replicate_with_the_newest_version_that_both_know() {
    let mut cluster = Cluster::start(SyncMode::None).await;
    for (broker, protocol) in [(1, 1), (2, PROTOCOL + 1)] {
        cluster.kill(broker).await;
        let disk = Arc::new(cluster.disks[broker].clone());
        let started = Broker::speaking(protocol, disk, cluster.root.path()).await;
        cluster.brokers.insert(broker, started.unwrap());
    }
    cluster.replicas(0).announce(7);
    for leader in 0..3 {
        let mut writer = cluster.elect(leader).await;
        writer.commit(5).await;
        for follower in (0..3).filter(|follower| *follower != leader) {
            assert_eq!(
                records(&cluster.caught_up(follower, &writer).await),
                writer.records()
            );
        }
    }
    let heard = |broker| {
        cluster
            .replicas(broker)
            .announced(id(0))
            .map(|(revision, _)| revision)
    };
    assert_eq!((heard(1), heard(2)), (None, Some(7)));
    assert!(cluster.replicas(2).traffic().received > 0);
}
