//! Accepts client connections, within the limits on how many there may be.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_process::{Slot, Slots};
use quinn::{Endpoint, Incoming};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::TaskTracker;

use super::tls::ServerConfigs;
use super::{connection, tcp, tls};
use crate::limits::AUTHENTICATION_TIMEOUT;
use crate::protocol::service::Service;

/// The socket buffer size to request in each direction. The kernel may grant less.
const SOCKET_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// The most concurrent handshakes with peers whose address may be forged. Further peers must first answer a Retry (RFC
/// 9000, section 8.1), which costs them a round trip and costs the broker no state.
const UNVALIDATED_HANDSHAKES_MAX: usize = 64;

/// How many free UDP ports to try when looking for a port that is also free for TCP.
const FREE_PORT_TRIES: usize = 20;

/// Decides which connections are served. QUIC and TCP share its limits.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(super) configs: ServerConfigs,
    pub(super) service: Arc<Service>,
    pub(super) tasks: TaskTracker,
    slots: Arc<Slots<IpAddr>>,
    next_id: AtomicU64,
}

impl Admission {
    pub(crate) fn new(
        configs: ServerConfigs,
        service: Arc<Service>,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        Arc::new(Self {
            configs,
            service,
            tasks,
            slots: Arc::default(),
            next_id: AtomicU64::new(1),
        })
    }

    /// Admits a new connection, and returns its id and slot. If a limit is reached, counts the refusal and returns
    /// `None`.
    pub(super) fn admit(&self, remote: SocketAddr) -> Option<(u64, Slot<IpAddr>)> {
        let (shared, config) = (&self.service.shared, &self.service.shared.config);
        // An IPv4-mapped IPv6 address counts as its IPv4 address.
        let ip = remote.ip().to_canonical();
        let slot = self
            .slots
            .take(ip, config.connections, config.connections_per_ip);
        let Some(slot) = slot.filter(|_| !shared.leaving.is_cancelled()) else {
            shared.metrics.connections_refused.increment(1);
            return None;
        };
        Some((self.next_id.fetch_add(1, Ordering::Relaxed), slot))
    }
}

/// Opens the QUIC endpoint. For port 0, it picks a port that is also free for TCP, and returns the TCP listener too.
///
/// # Errors
/// Fails if the address is in use or does not belong to this host.
pub(crate) fn open(
    listen: SocketAddr,
    configs: &ServerConfigs,
) -> io::Result<(Endpoint, Option<TcpListener>)> {
    for _ in (0..FREE_PORT_TRIES).filter(|_| listen.port() == 0) {
        let endpoint = open_quic(listen, configs)?;
        if let Ok(listener) = tcp::open(endpoint.local_addr()?) {
            return Ok((endpoint, Some(listener)));
        }
    }
    Ok((open_quic(listen, configs)?, None))
}

fn open_quic(listen: SocketAddr, configs: &ServerConfigs) -> io::Result<Endpoint> {
    let socket = Socket::new(
        Domain::for_address(listen),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if listen.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // A smaller buffer than asked for costs throughput, not correctness.
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    socket.bind(&listen.into())?;
    Endpoint::new(
        tls::endpoint_config(),
        Some(configs.default_config()),
        socket.into(),
        Arc::new(super::inline::Runtime),
    )
}

/// Accepts QUIC connections until the endpoint is closed.
pub(crate) async fn accept(endpoint: Endpoint, admission: Arc<Admission>) {
    let shared = &admission.service.shared;
    let limit = shared
        .config
        .connections
        .min(shared.config.connections_per_ip);
    let unvalidated = Arc::new(Semaphore::new(UNVALIDATED_HANDSHAKES_MAX.min(limit / 4)));
    while let Some(incoming) = endpoint.accept().await {
        let permit = Arc::clone(&unvalidated).try_acquire_owned().ok();
        if permit.is_none() && !incoming.remote_address_validated() {
            // Ignore the result. `retry` fails only for a peer that has already answered a Retry,
            // and such a peer never gets here.
            let _ = incoming.retry();
            continue;
        }
        let remote = incoming.remote_address();
        let Some((id, slot)) = admission.admit(remote) else {
            incoming.refuse();
            continue;
        };
        let config = admission.configs.for_peer(remote.ip());
        let service = Arc::clone(&admission.service);
        admission.tasks.spawn(async move {
            run_handshake(incoming, config, id, service, permit).await;
            drop(slot);
        });
    }
}

async fn run_handshake(
    incoming: Incoming,
    config: Arc<quinn::ServerConfig>,
    id: u64,
    service: Arc<Service>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let shared = &service.shared;
    let handshake = async { incoming.accept_with(config)?.await };
    let outcome = tokio::time::timeout(AUTHENTICATION_TIMEOUT, handshake).await;
    drop(permit);
    match outcome {
        Ok(Ok(quic)) => connection::serve_quic(quic, id, Arc::clone(&service)).await,
        Ok(Err(error)) => {
            shared.metrics.handshake_failures.increment(1);
            tracing::debug!(%error, "a handshake failed");
        }
        Err(_) => shared.metrics.handshake_failures.increment(1),
    }
}
