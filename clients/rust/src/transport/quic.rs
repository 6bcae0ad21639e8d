//! Connects to a broker over QUIC.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TokioRuntime,
    TransportConfig, VarInt,
};
use socket2::{Domain, Protocol, Socket, Type};

use super::DialFailed;
use crate::config::BadConfig;
use crate::limits::{
    BLACK_HOLE_COOLDOWN, BROKER_STREAMS_MAX, DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MIN, IDLE_TIMEOUT,
    KEEP_ALIVE, SEND_WINDOW_BYTES, UDP_BUFFER_BYTES,
};
use crate::tls::unusable;

/// The sockets of one client: one per address family, made when first needed and shared by all connections.
#[derive(Debug)]
pub(super) struct Quic {
    loopback: ClientConfig,
    network: ClientConfig,
    endpoints: Mutex<Endpoints>,
}

#[derive(Debug, Default)]
struct Endpoints {
    v4: Option<Endpoint>,
    v6: Option<Endpoint>,
}

/// The first QUIC error code that represents a TLS alert (RFC 9001, 4.8).
const ALERTS: u64 = 0x100;

/// The number of the TLS alert with which the broker ended a connection.
pub(super) fn alert(closed: &quinn::ConnectionError) -> Option<u64> {
    let quinn::ConnectionError::ConnectionClosed(close) = closed else {
        return None;
    };
    u64::from(close.error_code).checked_sub(ALERTS)
}

impl Quic {
    pub(super) fn new(
        tls: Arc<rustls::ClientConfig>,
        subscription_window: u32,
    ) -> Result<Self, BadConfig> {
        let crypto = Arc::new(QuicClientConfig::try_from(tls).map_err(unusable)?);
        let config = |loopback| {
            let mut config = ClientConfig::new(Arc::clone(&crypto) as _);
            config.transport_config(Arc::new(transport(loopback, subscription_window)));
            config
        };
        Ok(Self {
            loopback: config(true),
            network: config(false),
            endpoints: Mutex::default(),
        })
    }

    pub(super) async fn dial(
        &self,
        remote: SocketAddr,
        server_name: &str,
    ) -> Result<quinn::Connection, DialFailed> {
        let loopback = remote.ip().to_canonical().is_loopback();
        let config = if loopback {
            &self.loopback
        } else {
            &self.network
        };
        let endpoint = self.endpoint(remote.is_ipv6())?;
        let connecting = endpoint.connect_with(config.clone(), remote, server_name)?;
        match connecting.await {
            Err(quinn::ConnectionError::TimedOut) => Err(DialFailed::Silence),
            Err(quinn::ConnectionError::ConnectionClosed(close))
                if close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED =>
            {
                Err(DialFailed::Full)
            }
            connected => Ok(connected?),
        }
    }

    /// Waits until all connections have finished closing.
    pub(super) async fn drained(&self) {
        let endpoints = {
            let endpoints = self.endpoints.lock();
            [endpoints.v4.clone(), endpoints.v6.clone()]
        };
        for endpoint in endpoints.into_iter().flatten() {
            endpoint.wait_idle().await;
        }
    }

    fn endpoint(&self, v6: bool) -> io::Result<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        let endpoint = if v6 {
            &mut endpoints.v6
        } else {
            &mut endpoints.v4
        };
        if let Some(endpoint) = endpoint {
            return Ok(endpoint.clone());
        }
        let mut config = EndpointConfig::default();
        config
            .max_udp_payload_size(DATAGRAM_BYTES_MAX)
            .map_err(io::Error::other)?;
        let made = Endpoint::new(config, None, socket(v6)?, Arc::new(TokioRuntime))?;
        Ok(endpoint.insert(made).clone())
    }
}

fn socket(v6: bool) -> io::Result<UdpSocket> {
    let (domain, local) = if v6 {
        (Domain::IPV6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)))
    } else {
        (Domain::IPV4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
    };
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    // Larger buffers only improve performance, so failures are ignored.
    let _ = socket.set_recv_buffer_size(UDP_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(UDP_BUFFER_BYTES);
    socket.bind(&local.into())?;
    Ok(socket.into())
}

/// On loopback, connections start with the largest datagram size. Elsewhere, MTU discovery starts from the minimum.
fn transport(loopback: bool, subscription_window: u32) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok())
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_uni_streams(VarInt::from_u32(BROKER_STREAMS_MAX))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(subscription_window))
        // Limit each stream, but not the whole connection. With a shared limit, unread subscriptions could block
        // acknowledgements.
        .receive_window(VarInt::MAX)
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None);
    config.initial_mtu(if loopback {
        DATAGRAM_BYTES_MAX
    } else {
        DATAGRAM_BYTES_MIN
    });
    // Loopback needs MTU discovery too: packet loss can be mistaken for a small MTU, and only discovery recovers from
    // that.
    let mut discovery = MtuDiscoveryConfig::default();
    discovery
        .upper_bound(DATAGRAM_BYTES_MAX)
        .black_hole_cooldown(BLACK_HOLE_COOLDOWN);
    config.mtu_discovery_config(Some(discovery));
    config
}
