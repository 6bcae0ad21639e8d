//! Brokers talk only to the peers whose fingerprints they were given.

use felix_journal::SyncMode;
use felix_replication::Peer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Cluster, id, patiently, until};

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
