//! Tests behaviour specific to TCP. The steps `over-tcp` and `long-over-tcp` also run the other tests over TCP.

use std::future::poll_fn;
use std::net::{TcpListener, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_client::Transport;
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE};
use felix_e2e::revocation::{self, Kind};
use felix_e2e::{Home, Ready, raw};
use felix_tcp::Liveness;
use felix_wire::message::Message;
use futures_util::future::{join_all, try_join_all};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const SAMPLE_EVERY: Duration = Duration::from_millis(100);

trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for T {}

fn home() -> std::io::Result<Home> {
    Home::new(env!("CARGO_BIN_EXE_felix-e2e"))
}

async fn handshake<S: Socket>(ready: &Ready, socket: S) -> Outcome<impl Socket + use<S>> {
    let connector = TlsConnector::from(Arc::new(raw::tls(ready, &[b"felix/1"])?));
    Ok(connector.connect("localhost".try_into()?, socket).await?)
}

async fn start(socket: impl Socket) -> Outcome<felix_tcp::Client> {
    let liveness = Liveness {
        keep_alive: PATIENCE,
        idle_timeout: PATIENCE,
    };
    Ok(felix_tcp::Client::start(socket, 1, 1 << 16, liveness).await?)
}

/// Connects without logging in.
async fn connect(ready: &Ready, address: &str) -> Outcome<felix_tcp::Client> {
    start(handshake(ready, TcpStream::connect(address).await?).await?).await
}

/// Forwards a TCP port to a broker, and returns its address.
async fn tunnel(broker: String) -> Outcome<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await
            && let Ok(mut far) = TcpStream::connect(&broker).await
        {
            tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
        }
    });
    Ok(address)
}

#[tokio::test]
async fn a_client_finds_tcp_by_itself_unless_it_is_told_to_use_quic() -> Outcome {
    let home = home()?;
    let node = home.start().await?;
    let tunnel = tunnel(node.ready().brokers.concat()).await?;
    let builder = node.builder().clear_brokers().broker(tunnel);
    let client = builder.clone().transport(Transport::Auto).connect().await?;
    let mut events = client.subscribe("orders").await?;
    client.publish("orders", "hello").await?;
    assert_eq!(events.next().await?.ok_or("ended")?.payload, "hello");
    assert!(node.metric("felix_broker_tcp_connections_total").await? >= 1.0);
    let failed = builder.transport(Transport::Quic).connect().await;
    assert!(failed.is_err());
    Ok(())
}

#[tokio::test]
async fn a_broker_whose_tcp_port_is_taken_warns_and_serves_quic() -> Outcome {
    let home = home()?.on_fixed_ports()?;
    let node = home.start().await?;
    let address = node.ready().brokers.concat();
    node.stop().await?;
    let _taken = TcpListener::bind(&address)?;
    let node = home.start().await?;
    assert!(UdpSocket::bind(&address).is_err());
    assert!(
        node.log().contains("cannot listen on TCP"),
        "{}",
        node.log()
    );
    let client = node.builder().transport(Transport::Auto).connect().await?;
    client.publish("orders", "hello").await?;
    Ok(())
}

#[tokio::test]
async fn a_silent_socket_is_closed() -> Outcome {
    let home = home()?;
    let node = home.start().await?;
    let mut silent = TcpStream::connect(node.ready().brokers.concat()).await?;
    assert_eq!(timeout(PATIENCE, silent.read(&mut [0])).await??, 0);
    Ok(())
}

#[tokio::test]
async fn tcp_and_quic_share_the_limit_on_connections() -> Outcome {
    let home = home()?.variable("FELIX_MAX_CONNECTIONS_PER_IP", "12");
    let node = home.start().await?;
    let mut clients = Vec::new();
    for transport in [Transport::Quic, Transport::Tcp] {
        while let Ok(client) = node.builder().transport(transport).connect().await {
            clients.push(client);
            assert!(clients.len() <= 12);
        }
    }
    assert!(!clients.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_misspelt_transport_is_named() -> Outcome {
    let home = home()?;
    let _node = home.start().await?;
    let mut command = home.command();
    command.args(["pub", "orders", "hello"]);
    let output = command.env("FELIX_TRANSPORT", "udp").output().await?;
    let errors = String::from_utf8(output.stderr)?;
    assert!(errors.contains("auto, quic or tcp"), "{errors}");
    assert!(home.payloads("orders").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_broker_relays_only_to_brokers_and_only_between_a_login_and_its_revocation() -> Outcome {
    let cluster = Cluster::start(home()?).await?;
    let ready = cluster.node.ready();
    let [entry, other, _] = ready.brokers.as_slice() else {
        return Err("not three brokers".into());
    };
    let client = connect(ready, entry).await?;
    let reaches =
        async |address: &str| Outcome::Ok(handshake(ready, client.relay(address)?).await.is_ok());
    assert!(!reaches(other).await?);

    let (mut send, mut recv) = client.open()?;
    let token = revocation::alice(&cluster.home, &cluster.node).await?;
    let auth = raw::offer().auth(ready.tenant.as_str(), token.as_str());
    let mut chunks = [Message::from(auth).encode()];
    while poll_fn(|cx| send.poll_write(cx, &mut chunks)).await?.chunks == 0 {}
    poll_fn(|cx| recv.poll_read(cx, &mut [Bytes::new()])).await?;
    felix_e2e::cluster::until(async || match reaches(other).await? {
        true => Ok(()),
        false => Err("the other broker is not reached".into()),
    })
    .await?;
    // A broker answers there too, but the cluster does not list that address.
    assert!(!reaches(&tunnel(other.clone()).await?).await?);

    // This login keeps the far end open, so only the relay's end can close the connection.
    let relayed = start(handshake(ready, client.relay(other)?).await?).await?;
    let (mut send, _recv) = relayed.open()?;
    let auth = raw::offer().auth(ready.tenant.as_str(), ready.token.as_str());
    let mut chunks = [Message::from(auth).encode()];
    while poll_fn(|cx| send.poll_write(cx, &mut chunks)).await?.chunks == 0 {}
    revocation::revoke(&cluster.node, Kind::Token, &token).await?;
    assert!(timeout(PATIENCE, relayed.accept()).await?.is_none());
    assert!(!reaches(other).await.unwrap_or(false));
    Ok(())
}

#[tokio::test]
async fn a_connection_holds_under_a_mebibyte_before_its_login() -> Outcome {
    const EACH: u64 = 20;
    let home = home()?;
    let node = home.start().await?;
    let ready = node.ready();
    let before = node.resident_bytes()?;
    let filler = || Bytes::from(vec![0; 4 << 20]);
    // The broker reads the first streams, which stay silent. The others send until the broker closes the connection.
    let over_tcp = async || {
        let client = connect(ready, &ready.brokers.concat()).await?;
        let mut streams = (0..24)
            .map(|_| client.open())
            .collect::<Result<Vec<_>, _>>()?;
        let writes = streams.iter_mut().skip(16).map(async |(send, _)| {
            while poll_fn(|cx| send.poll_write(cx, &mut [filler()]))
                .await
                .is_ok()
            {}
        });
        join_all(writes).await;
        Outcome::Ok(())
    };
    let over_quic = async || {
        let wire = raw::Wire::connect(ready).await?;
        let writes = (0..24).map(async |number| {
            let (mut send, _recv) = wire.connection.open_bi().await?;
            while number >= 16 && send.write_chunk(filler()).await.is_ok() {}
            Outcome::Ok(wire.connection.closed().await)
        });
        join_all(writes).await;
        Outcome::Ok(())
    };
    let strangers = (0..EACH).map(async |_| tokio::try_join!(over_tcp(), over_quic()));
    let mut strangers = pin!(try_join_all(strangers));
    let mut peak = before;
    while (timeout(SAMPLE_EVERY, &mut strangers)
        .await
        .ok()
        .transpose()?)
    .is_none()
    {
        peak = peak.max(node.resident_bytes()?);
    }
    assert!(peak - before < (2 * EACH) << 20, "{}", peak - before);
    Ok(())
}
