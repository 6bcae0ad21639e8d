//! Accepts client connections, within the limits on how many there may be.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_process::Slots;
use quinn::{Endpoint, Incoming};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::TaskTracker;

use super::tls::ServerConfigs;
use super::{connection, tls};
use crate::limits::AUTHENTICATION_TIMEOUT;
use crate::protocol::service::Service;

/// What the kernel is asked to buffer per direction; it grants at most its own maximum.
const SOCKET_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// Handshakes at a time with peers whose address may be forged. Further peers first answer a Retry (RFC 9000 section 8.1), which
/// costs them a round trip and us no state.
const UNVALIDATED_HANDSHAKES_MAX: usize = 64;

/// Opens the UDP socket and the endpoint on it.
///
/// # Errors
/// When the address is taken or not ours.
pub(crate) fn open(listen: SocketAddr, configs: &ServerConfigs) -> std::io::Result<Endpoint> {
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
        Arc::new(quinn::TokioRuntime),
    )
}

/// Takes connections until the endpoint is closed.
pub(crate) async fn accept(
    endpoint: Endpoint,
    configs: Arc<ServerConfigs>,
    service: Arc<Service>,
    tasks: TaskTracker,
) {
    let shared = &service.shared;
    let slots = Arc::new(Slots::default());
    let next_id = AtomicU64::new(1);
    let limit = shared
        .config
        .connections
        .min(shared.config.connections_per_ip);
    let unvalidated = Arc::new(Semaphore::new(UNVALIDATED_HANDSHAKES_MAX.min(limit / 4)));
    while let Some(incoming) = endpoint.accept().await {
        let permit = Arc::clone(&unvalidated).try_acquire_owned().ok();
        if permit.is_none() && !incoming.remote_address_validated() {
            // Fails only for a peer that has answered a Retry, and that peer is validated.
            let _ = incoming.retry();
            continue;
        }
        let remote = incoming.remote_address();
        let taken = if shared.leaving.is_cancelled() {
            None
        } else {
            slots.take(
                // A mapped address counts as the address it maps.
                remote.ip().to_canonical(),
                shared.config.connections,
                shared.config.connections_per_ip,
            )
        };
        let Some(slot) = taken else {
            shared.metrics.connections_refused.increment(1);
            incoming.refuse();
            continue;
        };
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        let config = configs.for_peer(remote.ip());
        let service = Arc::clone(&service);
        tasks.spawn(async move {
            shake_hands(incoming, config, id, service, permit).await;
            drop(slot);
        });
    }
}

async fn shake_hands(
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
        Ok(Ok(connection)) => {
            shared.metrics.connections_total.increment(1);
            shared.metrics.connections.increment(1.0);
            let _open = shared.paths.enter(id, connection.clone());
            connection::serve(connection, id, Arc::clone(&service)).await;
            shared.metrics.connections.decrement(1.0);
        }
        Ok(Err(error)) => {
            shared.metrics.handshake_failures.increment(1);
            tracing::debug!(%error, "a handshake failed");
        }
        Err(_) => shared.metrics.handshake_failures.increment(1),
    }
}
