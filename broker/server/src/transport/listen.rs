//! Accepts client connections, within the limits on how many there may be.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_process::{Admitted, ConnectionLimits, Connections, WAITING_MAX};
use parking_lot::Mutex;
use quinn::{Endpoint, Incoming};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::TaskTracker;

use super::tls::ServerConfigs;
use super::{connection, endpoints, tcp};
use crate::limits::AUTHENTICATION_TIMEOUT;
use crate::protocol::service::Service;

/// The most concurrent handshakes with peers whose address may be forged. Further peers must first answer a Retry (RFC
/// 9000, section 8.1), which costs them a round trip and costs the broker no state.
const UNVALIDATED_HANDSHAKES_MAX: usize = 64;

/// How many free UDP ports to try when looking for a port that is also free for TCP.
const FREE_PORT_TRIES: usize = 20;

/// The least time between two warnings about refused connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Decides which connections are served. QUIC and TCP share its limits.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(super) configs: ServerConfigs,
    pub(super) service: Arc<Service>,
    pub(super) tasks: TaskTracker,
    open: Arc<Connections>,
    /// Limits the QUIC handshakes with peers whose address may be forged.
    unvalidated: Arc<Semaphore>,
    warned_at: Mutex<Option<Instant>>,
}

impl Admission {
    pub(crate) fn new(
        configs: ServerConfigs,
        service: Arc<Service>,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        let config = &service.shared.config;
        let limit = config.connections.min(config.connections_per_ip);
        Arc::new(Self {
            unvalidated: Arc::new(Semaphore::new(UNVALIDATED_HANDSHAKES_MAX.min(limit / 4))),
            configs,
            service,
            tasks,
            open: Arc::default(),
            warned_at: Mutex::default(),
        })
    }

    /// Admits a new connection, of which `waiting_max` may wait for a login. If a limit is reached, counts the refusal
    /// and returns `None`.
    pub(super) fn admit(&self, remote: SocketAddr, waiting_max: usize) -> Option<Admitted> {
        let shared = &self.service.shared;
        let config = &self.service.shared.config;
        // An IPv4-mapped IPv6 address counts as its IPv4 address.
        let ip = remote.ip().to_canonical();
        let limits = ConnectionLimits {
            total: config.connections,
            per_address: config.connections_per_ip,
            waiting: waiting_max,
        };
        let admitted = self.open.admit(ip, limits);
        if admitted.is_none() {
            self.warn_of_refusal(remote, limits);
        }
        let admitted = admitted.filter(|_| !shared.leaving.is_cancelled());
        if admitted.is_none() {
            shared.metrics.connections_refused.increment(1);
        }
        admitted
    }

    fn warn_of_refusal(&self, remote: SocketAddr, limits: ConnectionLimits) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *warned_at = Some(Instant::now());
        let (setting, limit) = match self.open.total() >= limits.total {
            true => ("connections", limits.total),
            false => ("connections_per_ip", limits.per_address),
        };
        tracing::warn!(%remote, setting, limit, "refusing connections at a limit; raise the setting to admit more");
    }
}

/// Opens the QUIC endpoints. For port 0, it picks a port that is also free for TCP, and returns the TCP listener too.
///
/// # Errors
/// Fails if the address is in use or does not belong to this host.
pub(crate) fn open(listen: SocketAddr, configs: &ServerConfigs) -> io::Result<Listening> {
    let mut tries_left = if listen.port() == 0 {
        FREE_PORT_TRIES
    } else {
        0
    };
    loop {
        let quic = endpoints::open(listen, configs, crate::cores::sockets())?;
        let address = quic.first().map_or(Ok(listen), Endpoint::local_addr)?;
        if tries_left == 0 {
            let tcp = None;
            return Ok(Listening { address, quic, tcp });
        }
        if let tcp @ Some(_) = tcp::open(address).ok() {
            return Ok(Listening { address, quic, tcp });
        }
        tries_left -= 1;
    }
}

/// The sockets on the port for clients.
#[derive(Debug)]
pub(crate) struct Listening {
    pub(crate) address: SocketAddr,
    pub(crate) quic: Vec<Endpoint>,
    pub(crate) tcp: Option<TcpListener>,
}

/// Accepts QUIC connections until the endpoint is closed.
pub(crate) async fn accept(endpoint: Endpoint, admission: Arc<Admission>) {
    while let Some(incoming) = endpoint.accept().await {
        let permit = Arc::clone(&admission.unvalidated).try_acquire_owned().ok();
        if permit.is_none() && !incoming.remote_address_validated() {
            // Ignore the result. `retry` fails only for a peer that has already answered a Retry,
            // and such a peer never gets here.
            let _ = incoming.retry();
            continue;
        }
        let remote = incoming.remote_address();
        let Some(admitted) = admission.admit(remote, WAITING_MAX) else {
            incoming.refuse();
            continue;
        };
        let config = admission.configs.for_peer(remote.ip());
        let service = Arc::clone(&admission.service);
        admission.tasks.spawn(async move {
            run_handshake(incoming, config, &admitted, service, permit).await;
        });
    }
}

async fn run_handshake(
    incoming: Incoming,
    config: Arc<quinn::ServerConfig>,
    admitted: &Admitted,
    service: Arc<Service>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let shared = &service.shared;
    let handshake = async { incoming.accept_with(config)?.await };
    let handshake = tokio::time::timeout(AUTHENTICATION_TIMEOUT, handshake);
    let Some(outcome) = admitted.unless_evicted(handshake).await else {
        return;
    };
    drop(permit);
    match outcome {
        Ok(Ok(quic)) => connection::serve_quic(quic, admitted, Arc::clone(&service)).await,
        Ok(Err(error)) => {
            shared.metrics.handshake_failures.increment(1);
            tracing::debug!(%error, "a handshake failed");
        }
        Err(_) => shared.metrics.handshake_failures.increment(1),
    }
}
