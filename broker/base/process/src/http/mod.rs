//! Serves an HTTP router on a TCP listener, with limits on connections, on slow clients and on request heads.

mod archive;
mod connection;
mod upload;

use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::archive::send_archive;
use self::connection::CountedStream;
pub use self::connection::{Connection, Stream, note_login};
pub use self::upload::Upload;
use crate::tls::Reloading;
use crate::{Admitted, ConnectionLimits, Connections, WAITING_MAX, client_network};

/// The ALPN names for a listener's TLS configuration.
pub const ALPN: &[&[u8]] = &[b"http/1.1"];

/// How long a TLS handshake may take.
pub const HANDSHAKE_TIME: Duration = Duration::from_secs(10);

/// How long a new connection may take to send the head of its first request.
pub const FIRST_REQUEST_TIME: Duration = Duration::from_secs(10);

/// How long a connection may be idle between requests. It exceeds the 60 to 600 seconds for which common load balancers
/// keep a connection, because they answer 502 if the server closes it first.
pub const IDLE_TIME: Duration = Duration::from_secs(620);

/// The size limit of a request's line and headers. It leaves room for cookies and a 16 KiB token.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;

/// How long to wait after `accept` fails, usually for lack of file descriptors.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The limits of one listener.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Open connections in total.
    pub connections: usize,
    /// Open connections from one [`client_network`].
    pub per_address: usize,
    /// Open connections from one loopback address.
    pub per_loopback_address: usize,
    /// The most headers that one request may have.
    pub headers: usize,
}

impl Limits {
    /// The limits for an API listener. Each connection uses a file descriptor, and buffers up to 64 KiB until the
    /// request's headers are read.
    pub const API: Self = Self {
        connections: 8192,
        per_address: 512,
        per_loopback_address: 8192,
        headers: 64,
    };

    fn admit(&self, open: &Arc<Connections>, ip: IpAddr) -> Result<Admitted, &'static str> {
        let network = client_network(ip);
        let per_address = match network.is_loopback() {
            true => self.per_loopback_address,
            false => self.per_address,
        };
        let reason = match open.total() < self.connections {
            true => "too_many_from_address",
            false => "too_many",
        };
        let limits = ConnectionLimits {
            total: self.connections,
            per_address,
            waiting: WAITING_MAX.max(self.connections / 8),
        };
        open.admit(network, limits).ok_or(reason)
    }
}

/// An event in a connection's life. The reasons come from a fixed set, so they can label a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The connection was accepted.
    Accepted,
    /// The connection would have exceeded a limit: `too_many` or `too_many_from_address`.
    Refused(&'static str),
    /// The connection ended early: `handshake`, `slow_handshake`, `slow_request`, `evicted`, `idle`, `malformed` or `broken`.
    Closed(&'static str),
}

/// A bound socket and how to serve it.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub tcp: TcpListener,
    /// Its TLS configuration; `None` serves plain HTTP.
    pub tls: Option<Reloading<Arc<ServerConfig>>>,
    pub limits: Limits,
}

type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Listener {
    /// Plain HTTP with [`Limits::API`].
    #[must_use]
    pub const fn plain(tcp: TcpListener) -> Self {
        Self {
            tcp,
            tls: None,
            limits: Limits::API,
        }
    }

    /// Serves until `stop`, then finishes the requests under way. Each request carries the peer's address as
    /// [`ConnectInfo`] and an `Arc<Connection>` as an extension. A connection can be evicted until a handler calls
    /// [`note_login`].
    pub fn serve(
        self,
        router: Router,
        stop: CancellationToken,
        observe: impl Fn(Event) + Send + Sync + 'static,
    ) -> Serving {
        self.accept(router, stop, Arc::new(observe))
    }

    /// The accept loop. It returns a boxed future, so that it is compiled once in this crate and not in every server.
    #[inline(never)]
    fn accept(
        self,
        router: Router,
        stop: CancellationToken,
        observe: Arc<dyn Fn(Event) + Send + Sync>,
    ) -> Serving {
        Box::pin(async move {
            let open = Arc::default();
            let connections = TaskTracker::new();
            while let Some((stream, peer)) = stop.run_until_cancelled(next(&self.tcp)).await {
                let admitted = match self.limits.admit(&open, peer.ip()) {
                    Ok(admitted) => Arc::new(admitted),
                    Err(reason) => {
                        observe(Event::Refused(reason));
                        continue;
                    }
                };
                observe(Event::Accepted);
                let tls = self.tls.as_ref().map(Reloading::get);
                let router = router.clone();
                let stop = stop.clone();
                let observe = Arc::clone(&observe);
                let limits = self.limits;
                connections.spawn(async move {
                    let served = async {
                        if tls.is_some() && is_port_check(&stream).await {
                            return Ok(());
                        }
                        let connection = Connection::new(peer, Arc::clone(&admitted));
                        let (stream, connection) = handshake(stream, connection, tls).await?;
                        serve_connection(stream, connection, limits, router, stop).await
                    };
                    let served = admitted.unless_evicted(served).await;
                    if let Err(reason) = served.unwrap_or(Err("evicted")) {
                        tracing::debug!(%peer, reason, "an HTTP connection ended early");
                        observe(Event::Closed(reason));
                    }
                });
            }
            drop(self);
            connections.close();
            connections.wait().await;
        })
    }
}

/// Accepts the next connection, retrying on errors. Only the first of consecutive errors is logged.
async fn next(tcp: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut logged = false;
    loop {
        match tcp.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if !std::mem::replace(&mut logged, true) => {
                tracing::warn!(%error, address = ?tcp.local_addr().ok(), "cannot accept connections");
            }
            Err(_) => {}
        }
        tokio::time::sleep(ACCEPT_RETRY).await;
    }
}

/// Whether the peer closes the connection at once and without a byte, as brokers and load balancers do to check a port.
pub async fn is_port_check(stream: &TcpStream) -> bool {
    /// Short, because it adds to the time for which a silent client holds a connection.
    const WAIT: Duration = Duration::from_millis(250);
    matches!(timeout(WAIT, stream.peek(&mut [0])).await, Ok(Ok(0)))
}

async fn handshake(
    stream: TcpStream,
    mut connection: Connection,
    tls: Option<Arc<ServerConfig>>,
) -> Result<(Box<dyn Stream>, Connection), &'static str> {
    // Disable Nagle's algorithm, so that a small response does not wait for the previous one to be acknowledged.
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else {
        return Ok((Box::new(stream), connection));
    };
    let accepted = timeout(HANDSHAKE_TIME, TlsAcceptor::from(tls).accept(stream)).await;
    let stream = accepted.map_err(|_| "slow_handshake")?.map_err(|error| {
        tracing::debug!(%error, peer = %connection.peer, "a TLS handshake failed");
        "handshake"
    })?;
    let (_, session) = stream.get_ref();
    let chain = session.peer_certificates();
    connection.certificate = chain.and_then(<[_]>::first).cloned();
    Ok((Box::new(stream), connection))
}

/// Serves one connection until it ends or is upgraded. On failure, returns the reason to report in [`Event::Closed`].
pub async fn serve_connection(
    stream: Box<dyn Stream>,
    connection: Connection,
    limits: Limits,
    router: Router,
    stop: CancellationToken,
) -> Result<(), &'static str> {
    let connection = Arc::new(connection);
    let stream = CountedStream::new(stream, Arc::clone(&connection));
    let router = TowerToHyperService::new(router);
    let requested = CancellationToken::new();
    let first_request = timeout(FIRST_REQUEST_TIME, requested.clone().cancelled_owned());
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        requested.cancel();
        let extensions = request.extensions_mut();
        extensions.insert(ConnectInfo(connection.peer));
        extensions.insert(Arc::clone(&connection));
        router.call(request)
    });
    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIME)
        .max_headers(limits.headers)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let served = async {
        let mut http = pin!(http);
        tokio::select! {
            ended = http.as_mut() => ended,
            () = stop.cancelled() => {
                http.as_mut().graceful_shutdown();
                http.await
            }
        }
    };
    tokio::select! {
        Err(_) = first_request => Err("slow_request"),
        ended = served => ended.map_err(|error| match (error.is_timeout(), error.is_parse()) {
            (true, _) => "idle",
            (_, true) => "malformed",
            _ => "broken",
        }),
    }
}

#[cfg(test)]
mod tests;
