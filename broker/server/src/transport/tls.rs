//! Builds the server configurations for QUIC and TCP: certificate, client authentication and transport settings.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use felix_process::tls::{self, ClientAuth, Reloading};
pub use felix_process::tls::{Identity, TlsRefused};
use quinn_proto::crypto::rustls::QuicServerConfig;
use quinn_proto::{EndpointConfig, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};

use super::alpn::{CLIENT_PROTOCOL, EitherAlpn};
use crate::limits::{
    CLIENT_STREAMS_FIRST, CLIENT_UNI_STREAMS_FIRST, IDLE_TIMEOUT, KEEP_ALIVE, RECEIVE_WINDOW_BYTES,
    WINDOW_BYTES_BEFORE_LOGIN,
};

/// The certificate authorities that are trusted for client certificates, and whether a client must present one.
#[derive(Clone, Debug)]
pub(crate) struct ClientRoots(ClientAuth);

impl ClientRoots {
    pub(crate) fn read(file: &Path, required: bool) -> Result<Self, TlsRefused> {
        let roots = Arc::new(tls::read_roots(file)?);
        Ok(Self(match required {
            true => ClientAuth::Required(roots),
            false => ClientAuth::Optional(roots),
        }))
    }
}

/// The server configurations of a listener. An open connection keeps the configuration that it started with.
#[derive(Debug)]
pub(crate) struct ServerConfigs(Reloading<Configs>);

/// The configurations for one certificate. Over QUIC, loopback peers get large datagrams from the start.
#[derive(Clone, Debug)]
struct Configs {
    loopback: Arc<ServerConfig>,
    network: Arc<ServerConfig>,
    tcp: Arc<rustls::ServerConfig>,
}

impl ServerConfigs {
    /// Always presents this identity.
    pub(crate) fn new(
        identity: &Identity,
        clients: Option<ClientRoots>,
        send_window: u64,
    ) -> Result<Self, TlsRefused> {
        let identity = identity.clone();
        Reloading::new(Vec::new(), move || {
            Configs::new(&identity, clients.as_ref(), send_window)
        })
        .map(Self)
    }

    /// Presents the identity in these files, and picks up a renewed one.
    pub(crate) fn from_files(
        cert: &Path,
        key: &Path,
        clients: Option<ClientRoots>,
        send_window: u64,
    ) -> Result<Self, TlsRefused> {
        let cert = cert.to_owned();
        let key = key.to_owned();
        let files = vec![cert.clone(), key.clone()];
        let build =
            move || Configs::new(&Identity::read(&cert, &key)?, clients.as_ref(), send_window);
        Reloading::new(files, build).map(Self)
    }

    /// The settings for a peer at `remote`.
    pub(crate) fn for_peer(&self, remote: IpAddr) -> Arc<ServerConfig> {
        match remote.to_canonical().is_loopback() {
            true => self.0.get().loopback,
            false => self.0.get().network,
        }
    }

    pub(crate) fn for_tcp(&self) -> Arc<rustls::ServerConfig> {
        self.0.get().tcp
    }

    /// The settings that the endpoint itself is built with.
    pub(crate) fn default_config(&self) -> ServerConfig {
        Arc::unwrap_or_clone(self.0.get().network)
    }
}

impl Configs {
    fn new(
        identity: &Identity,
        clients: Option<&ClientRoots>,
        send_window: u64,
    ) -> Result<Self, TlsRefused> {
        let clients = clients.map_or(&ClientAuth::None, |roots| &roots.0);
        let offering = |protocols: &[&[u8]]| {
            tls::server_config(identity.clone(), clients, protocols).map(Arc::new)
        };
        let quic = |tls: Arc<rustls::ServerConfig>| {
            QuicServerConfig::try_from(tls).map_err(TlsRefused::unusable)
        };
        let tcp = offering(&[CLIENT_PROTOCOL, felix_meta::backup::ALPN])?;
        let crypto = Arc::new(EitherAlpn {
            without: Arc::new(quic(offering(&[])?)?),
            with: Arc::new(quic(offering(&[CLIENT_PROTOCOL])?)?),
        });
        let build = |loopback: bool| {
            let mut config = ServerConfig::with_crypto(Arc::clone(&crypto) as _);
            config.transport_config(Arc::new(transport(loopback, send_window)));
            Arc::new(config)
        };
        Ok(Self {
            loopback: build(true),
            network: build(false),
            tcp,
        })
    }
}

/// The largest datagram on loopback. `quinn` puts up to ten datagrams in one segmented send, which must fit 64 KiB. Two
/// must also fit its first congestion window of 12,000 bytes, because a single one is acknowledged 25 ms late.
const LOOPBACK_MTU: u16 = 5900;

fn transport(loopback: bool, send_window: u64) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(CLIENT_STREAMS_FIRST))
        .max_concurrent_uni_streams(VarInt::from_u32(CLIENT_UNI_STREAMS_FIRST))
        .receive_window(VarInt::from_u32(WINDOW_BYTES_BEFORE_LOGIN))
        .stream_receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(send_window)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .datagram_receive_buffer_size(None);
    if loopback {
        config.initial_mtu(LOOPBACK_MTU);
    }
    // QUIC can mistake ordinary packet loss for a path that drops large datagrams, and then falls back to 1200 bytes.
    // Probe for the MTU again after a short pause.
    let mut discovery = MtuDiscoveryConfig::default();
    discovery
        .upper_bound(LOOPBACK_MTU)
        .black_hole_cooldown(std::time::Duration::from_secs(2));
    config.mtu_discovery_config(Some(discovery));
    config
}

/// Endpoint settings: accept larger datagrams than the default of 1472 bytes.
pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    // This is above the largest datagram that the broker sends. A higher value would enlarge the receive buffers. The
    // call cannot fail, because the value is within 1200..=65527.
    let _ = config.max_udp_payload_size(8192);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_certificate_is_presented_only_once_its_key_is_there_too() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|name| dir.path().join(name));
        let [old, new] = [(); 2].map(|()| Identity::self_signed().unwrap());
        std::fs::write(&cert, &old.chain[0]).unwrap();
        std::fs::write(&key, old.key.secret_der()).unwrap();
        let configs = ServerConfigs::from_files(&cert, &key, None, 1 << 20).unwrap();
        let peer = IpAddr::from([127, 0, 0, 1]);
        let before = configs.for_peer(peer);
        std::fs::write(&cert, &new.chain[0]).unwrap();
        configs.0.reload();
        assert!(Arc::ptr_eq(&before, &configs.for_peer(peer)));
        std::fs::write(&key, new.key.secret_der()).unwrap();
        configs.0.reload();
        assert!(!Arc::ptr_eq(&before, &configs.for_peer(peer)));
    }
}
