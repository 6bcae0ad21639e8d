//! QUIC handshakes that are damaged or never finished.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_e2e::raw::Wire;
use felix_e2e::said::node_serves;
use felix_e2e::{Home, Node, eventually};
use quinn::TransportConfig;
use tokio::net::UdpSocket;

#[tokio::test]
async fn unfinished_handshakes_do_not_use_up_the_connection_limit() {
    let home = home().variable("FELIX_MAX_CONNECTIONS_PER_IP", "8");
    let node = home.start().await.unwrap();
    for _ in 0..16 {
        let socket = socket_to(&node).await;
        socket.send(&first_datagram(&node).await).await.unwrap();
        socket.recv(&mut [0; 2048]).await.unwrap();
    }
    let wire = Wire::connect(node.ready()).await;
    assert!(wire.is_ok(), "{wire:?}");
    node.kill().await.unwrap();
}

#[tokio::test]
async fn damaged_handshakes_never_end_the_process_and_failed_ones_are_counted() {
    let home = home();
    let node = home.start().await.unwrap();
    let (socket, datagram) = (socket_to(&node).await, first_datagram(&node).await);
    for at in 0..64 {
        let mut damaged = datagram.clone();
        *damaged.get_mut(at).unwrap() ^= 0xff;
        socket.send(&damaged).await.unwrap();
        socket.send(datagram.get(..at).unwrap()).await.unwrap();
    }
    assert!(Wire::offering(node.ready(), &[b"h3"]).await.is_err());
    let counted = eventually(|| async {
        let failures = node.metric("felix_quic_handshake_failures_total").await;
        (failures.unwrap() >= 1.0).then_some(())
    });
    assert!(counted.await.is_some());
    node_serves(&node).await;
    node.kill().await.unwrap();
}

fn home() -> Home {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap()
}

async fn socket_to(node: &Node) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket
        .connect(node.ready().brokers.first().unwrap())
        .await
        .unwrap();
    socket
}

/// The datagram with which a new client begins its handshake.
async fn first_datagram(node: &Node) -> Vec<u8> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let mut datagram = vec![0; 65_536];
    let length = tokio::select! {
        length = socket.recv(&mut datagram) => length.ok(),
        _ = Wire::through(node.ready(), &address, &[], TransportConfig::default()) => None,
    };
    datagram.truncate(length.unwrap());
    datagram
}
