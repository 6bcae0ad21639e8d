//! Brokers talk only to the peers whose fingerprints they were given.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use felix_journal::SyncMode;
use felix_replication::Peer;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, id, patiently, records, until};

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
async fn a_peer_hears_the_revision_that_a_broker_announces() {
    let cluster = Cluster::start(SyncMode::None).await;
    cluster.replicas(0).announce(7);
    until(async || matches!(cluster.replicas(1).announced(id(0)), Some((7, _)))).await;
    assert!(cluster.replicas(1).traffic().received > 0);
}

#[tokio::test]
async fn a_log_travels_on_a_further_lane_and_goes_on_when_that_is_cut() {
    let mut cluster = Cluster::start(SyncMode::None).await;
    cluster.kill(2).await;
    let mut writer = cluster.elect(0).await;
    let (peer, connections) = behind_a_proxy(cluster.brokers[&1].peer()).await;
    cluster.replicas(0).set_peers([(id(1), peer)].into());
    until(async || cluster.replicas(0).is_connected(id(1))).await;
    cluster.replicas(0).use_lanes(8);
    let sent = |index: usize| connections.lock()[index].1.load(Ordering::Relaxed);
    until(async || connections.lock().len() == 8).await;
    let busiest = patiently(async {
        loop {
            let before: Vec<_> = (0..8).map(sent).collect();
            writer.commit(200).await;
            let busiest = (0..8).max_by_key(|it| sent(*it) - before[*it]).unwrap();
            // The first lane serves the log until the handshake of its own lane is over.
            if busiest > 0 && sent(busiest) - before[busiest] > 200 * 50 {
                break busiest;
            }
        }
    })
    .await;
    connections.lock()[busiest].0.abort();
    writer.commit(5).await;
    assert_eq!(
        records(&cluster.caught_up(1, &writer).await),
        writer.records()
    );
}

/// Each connection's task, and the bytes that it has carried to the peer.
type Connections = Arc<Mutex<Vec<(JoinHandle<()>, Arc<AtomicUsize>)>>>;

async fn behind_a_proxy(peer: Peer) -> (Peer, Connections) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxied = Peer {
        address: listener.local_addr().unwrap().to_string(),
        ..peer.clone()
    };
    let connections = Connections::default();
    let accepted = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&peer.address).await.unwrap();
            let bytes = Arc::<AtomicUsize>::default();
            let task = tokio::spawn(carry(near, far, Arc::clone(&bytes)));
            accepted.lock().push((task, bytes));
        }
    });
    (proxied, connections)
}

async fn carry(mut near: TcpStream, mut far: TcpStream, bytes: Arc<AtomicUsize>) {
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    let counting = async {
        let mut buffer = vec![0; 4096];
        while let Ok(read @ 1..) = from_near.read(&mut buffer).await {
            bytes.fetch_add(read, Ordering::Relaxed);
            to_far.write_all(&buffer[..read]).await.ok()?;
        }
        Some(())
    };
    tokio::select! {
        _ = counting => {}
        _ = tokio::io::copy(&mut from_far, &mut to_near) => {}
    }
}
