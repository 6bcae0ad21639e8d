//! Connects to a broker over TLS on TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use felix_tcp::{Client, Liveness, ReadAhead};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::limits::{BROKER_STREAMS_MAX, IDLE_TIMEOUT, KEEP_ALIVE};
use crate::tls::PROTOCOL;

const LIVENESS: Liveness = Liveness {
    keep_alive: KEEP_ALIVE,
    idle_timeout: IDLE_TIMEOUT,
};

pub(super) async fn open(remote: SocketAddr) -> io::Result<ReadAhead<TcpStream>> {
    let socket = TcpStream::connect(remote).await?;
    socket.set_nodelay(true)?;
    Ok(ReadAhead::new(socket))
}

pub(super) async fn dial<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    socket: impl Future<Output = io::Result<S>>,
    server_name: &str,
    config: &Arc<rustls::ClientConfig>,
    window: u32,
) -> io::Result<Arc<Client>> {
    let name = ServerName::try_from(server_name.to_owned()).map_err(io::Error::other)?;
    let handshake = Box::pin(async {
        let connector = TlsConnector::from(Arc::clone(config));
        let tls = connector.connect(name, socket.await?).await?;
        if tls.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
            return Err(io::Error::other("the server is not a Felix broker"));
        }
        // Allow twice the stream limit. Over TCP, a broker opens streams without waiting for permission, and old
        // subscriptions may still be closing.
        let client = Client::start(tls, 2 * BROKER_STREAMS_MAX, window, LIVENESS);
        client.await.map(Arc::new).map_err(io::Error::other)
    });
    let outcome = timeout(IDLE_TIMEOUT, handshake).await;
    outcome.map_err(|_| io::ErrorKind::TimedOut)?
}

/// The number of the TLS alert with which the broker ended a connection.
pub(super) fn alert(client: &Client) -> Option<u64> {
    let error = client.connection.read_error()?.get_ref()?;
    let rustls::Error::AlertReceived(alert) = error.downcast_ref()? else {
        return None;
    };
    Some(u8::from(*alert).into())
}
