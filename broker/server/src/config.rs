//! Loads the broker's configuration from defaults, then the file, then the environment, then flags.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use felix_meta::SyncMode;
use felix_model::transaction::TIMEOUT_MS_MAX;
use felix_process::units::{bytes, millis};
use felix_process::{LoadRefused, flag};
use serde::{Deserialize, Serialize};

/// The configuration of one broker process. Unknown keys are refused.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The address for clients (QUIC on UDP, and TLS on TCP). Port 0 picks a free one.
    pub listen: SocketAddr,
    /// The `host:port` that the broker advertises to clients. Defaults to the listen address. Set it when clients reach
    /// the broker under another name or through a NAT.
    pub advertise: Option<String>,
    /// The address for `/live`, `/ready`, `/metrics` and the operator's other paths. They use plain HTTP, and the first
    /// three need no token, so keep it private.
    pub metrics_listen: SocketAddr,
    /// The directory for logs and for the broker's identity.
    pub data_dir: PathBuf,
    /// File with the keys that encrypt history in the object store. Every broker needs the same keys. Without it,
    /// history is not encrypted.
    pub history_key_file: Option<PathBuf>,
    /// Bytes of memory for history that was read from the object store.
    #[serde(deserialize_with = "bytes")]
    pub history_cache_bytes: u64,
    /// This broker's name in the cluster; lowercase letters, digits, `-`, `.`, `_`.
    pub node_id: String,
    /// The address for other brokers (TCP, mutual TLS). Without it, the broker listens on a free port of loopback, and
    /// must be the only one in its cluster.
    pub peer_listen: Option<SocketAddr>,
    /// The `host:port` that the broker advertises to other brokers. Defaults to `peer_listen`.
    pub peer_advertise: Option<String>,
    /// The `host:port` of this broker's Kafka listener, which a cluster advertises to Kafka clients.
    pub kafka_advertise: Option<String>,
    /// This broker's failure domain. The replicas of a shard are spread over zones.
    pub zone: Option<String>,
    /// Milliseconds that a leader waits for a majority before it steps down. Raise it for slow disks or links.
    #[serde(deserialize_with = "millis")]
    pub quorum_timeout_ms: u64,
    /// Milliseconds that requests wait for a shard's next leader before they are refused.
    #[serde(deserialize_with = "millis")]
    pub failover_hold_ms: u64,
    /// Base URL of the control plane whose catalogue this broker follows.
    pub controlplane_url: String,
    /// PEM file with the root certificates for an https control plane. Without it, only plain http on loopback works.
    pub controlplane_ca: Option<PathBuf>,
    /// File that holds this broker's token for the control plane.
    pub node_token_file: Option<PathBuf>,
    /// File that holds the refresh token for `node_token_file`. The broker renews its token after two thirds of its
    /// lifetime, and writes each new refresh token to this file, readable only by its owner. Without it, another
    /// program must renew the token.
    pub node_refresh_token_file: Option<PathBuf>,
    /// PEM certificate chain shown to clients. Without it, the broker makes a self-signed one for `localhost` at start.
    pub tls_cert: Option<PathBuf>,
    /// PEM private key of `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// PEM file with the roots that sign client certificates. Without it, the broker asks clients for no certificate.
    pub tls_client_ca: Option<PathBuf>,
    /// Refuse the handshake of any client that presents no certificate. Needs `tls_client_ca`.
    #[serde(deserialize_with = "flag")]
    pub tls_require_cert: bool,
    /// If a client presents a certificate, accept its token only if the certificate names the token's principal or
    /// actor (URI `felix:principal:<id>`, or a DNS name or address equal to the id). This makes a stolen token useless.
    /// Needs `tls_client_ca`.
    #[serde(deserialize_with = "flag")]
    pub tls_client_cert_bind_subject: bool,
    /// If `false`, the broker acknowledges a publish to a durable stream as soon as it is queued. This is faster, but a
    /// crash loses records that were acknowledged and not yet written.
    #[serde(deserialize_with = "flag")]
    pub ack_on_commit: bool,
    /// Publish rates of tenants on this broker.
    pub publish_quota: PublishQuota,
    /// The most bytes of publishes that may be accepted and not yet answered, across all tenants. At the limit,
    /// publishers wait.
    #[serde(deserialize_with = "bytes")]
    pub inflight_bytes: u64,
    /// The minimum `sync` of every log on this broker: `on_commit`, `periodic` or `none`. A stream or cache may ask for
    /// a stricter one.
    pub durable_fsync_mode: SyncMode,
    /// Publishes of one tenant that may wait once `inflight_bytes` is reached. More are refused with
    /// `publish_queue_full`.
    pub pub_queue_depth: usize,
    /// Milliseconds that a publish may wait for room under `inflight_bytes` before it is refused.
    #[serde(deserialize_with = "millis")]
    pub publish_queue_wait_timeout_ms: u64,
    /// Bytes that one subscriber of an in-memory stream may fall behind, up to 64 MiB. Under `drop_new`, up to 32 MiB.
    #[serde(deserialize_with = "bytes")]
    pub subscriber_queue_max_bytes: u64,
    /// Bytes that may be in flight to one client connection.
    #[serde(deserialize_with = "bytes")]
    pub subscriber_egress_max_bytes: u64,
    /// The most client connections in total. Further connections are refused during the handshake.
    pub connections: usize,
    /// The most client connections from one remote address. Raise it when many clients sit behind one NAT.
    pub connections_per_ip: usize,
    /// The longest timeout that a transactional producer may ask for, at most an hour. Lower it if silent producers hold
    /// readers back for too long. Give every broker the same value.
    #[serde(deserialize_with = "millis")]
    pub transaction_timeout_max_ms: u64,
}

/// Publish rates; 0 means no limit.
#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
pub struct PublishQuota {
    /// Payload bytes per second for each tenant that is not listed in `tenants`.
    #[serde(deserialize_with = "bytes")]
    pub bytes_per_second: u64,
    /// Messages per second for each tenant that is not listed in `tenants`.
    pub messages_per_second: u64,
    /// Tenants with rates of their own.
    pub tenants: BTreeMap<String, TenantRate>,
}

/// The publish rate of one tenant; 0 means no limit.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
pub struct TenantRate {
    /// Payload bytes a second.
    #[serde(deserialize_with = "bytes")]
    pub bytes_per_second: u64,
    /// Messages a second.
    pub messages_per_second: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([0, 0, 0, 0], 5000)),
            advertise: None,
            metrics_listen: SocketAddr::from(([127, 0, 0, 1], 8080)),
            data_dir: PathBuf::from("felix-data"),
            history_key_file: None,
            history_cache_bytes: 256 * 1024 * 1024,
            node_id: "node-1".into(),
            peer_listen: None,
            peer_advertise: None,
            kafka_advertise: None,
            zone: None,
            quorum_timeout_ms: 5_000,
            failover_hold_ms: 5_000,
            controlplane_url: "http://127.0.0.1:8443".into(),
            controlplane_ca: None,
            node_token_file: None,
            node_refresh_token_file: None,
            tls_cert: None,
            tls_key: None,
            tls_client_ca: None,
            tls_require_cert: false,
            tls_client_cert_bind_subject: false,
            ack_on_commit: true,
            publish_quota: PublishQuota::default(),
            inflight_bytes: 64 * 1024 * 1024,
            durable_fsync_mode: SyncMode::None,
            pub_queue_depth: crate::limits::PUBLISH_QUEUE_DEPTH,
            publish_queue_wait_timeout_ms: 2_000,
            subscriber_queue_max_bytes: 64 * 1024 * 1024,
            subscriber_egress_max_bytes: 32 * 1024 * 1024,
            connections: crate::limits::CONNECTIONS_MAX,
            connections_per_ip: crate::limits::CONNECTIONS_PER_IP_MAX,
            transaction_timeout_max_ms: TIMEOUT_MS_MAX.into(),
        }
    }
}

/// Environment variables and the keys they set. The names match those of other Felix brokers.
pub const ENVIRONMENT: &[(&str, &str)] = &[
    ("FELIX_QUIC_BIND", "listen"),
    ("FELIX_CLIENT_ADVERTISE_ADDR", "advertise"),
    ("FELIX_BROKER_METRICS_BIND", "metrics_listen"),
    ("FELIX_DURABLE_STORAGE_DIR", "data_dir"),
    ("FELIX_HISTORY_KEY_FILE", "history_key_file"),
    ("FELIX_HISTORY_CACHE_BYTES", "history_cache_bytes"),
    ("FELIX_NODE_ID", "node_id"),
    ("FELIX_INTERNAL_BIND", "peer_listen"),
    ("FELIX_NODE_ADVERTISE_ADDR", "peer_advertise"),
    ("FELIX_KAFKA_ADVERTISE_ADDR", "kafka_advertise"),
    ("FELIX_NODE_ZONE", "zone"),
    ("FELIX_PUBLISH_QUORUM_TIMEOUT_MS", "quorum_timeout_ms"),
    ("FELIX_SHARD_MOVE_HOLD_MS", "failover_hold_ms"),
    ("FELIX_CONTROLPLANE_URL", "controlplane_url"),
    ("FELIX_CONTROLPLANE_CA", "controlplane_ca"),
    ("FELIX_NODE_TOKEN_FILE", "node_token_file"),
    ("FELIX_NODE_REFRESH_TOKEN_FILE", "node_refresh_token_file"),
    ("FELIX_TLS_CERT", "tls_cert"),
    ("FELIX_TLS_KEY", "tls_key"),
    ("FELIX_TLS_CLIENT_CA", "tls_client_ca"),
    ("FELIX_TLS_REQUIRE_CERT", "tls_require_cert"),
    (
        "FELIX_TLS_CLIENT_CERT_BIND_SUBJECT",
        "tls_client_cert_bind_subject",
    ),
    ("FELIX_ACK_ON_COMMIT", "ack_on_commit"),
    (
        "FELIX_TENANT_PUBLISH_BYTES_PER_SEC",
        "publish_quota.bytes_per_second",
    ),
    (
        "FELIX_TENANT_PUBLISH_MSGS_PER_SEC",
        "publish_quota.messages_per_second",
    ),
    ("FELIX_BROKER_PUBLISH_INFLIGHT_BYTES", "inflight_bytes"),
    ("FELIX_DURABLE_FSYNC_MODE", "durable_fsync_mode"),
    ("FELIX_MAX_CLIENT_CONNECTIONS", "connections"),
    ("FELIX_MAX_CONNECTIONS_PER_IP", "connections_per_ip"),
    (
        "FELIX_TRANSACTION_TIMEOUT_MAX_MS",
        "transaction_timeout_max_ms",
    ),
];

/// Sets the publish rates of tenants. Its value has its own syntax, so it is not in [`ENVIRONMENT`].
const QUOTAS_VARIABLE: &str = "FELIX_TENANT_PUBLISH_QUOTAS";

/// The environment variable that holds this node's token. The token has no configuration key, so that the printed
/// configuration contains no secret.
const TOKEN_VARIABLE: &str = "FELIX_NODE_TOKEN";

/// Why the configuration was refused. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigRefused {
    /// A key is invalid, or the file cannot be read.
    #[error(transparent)]
    Load(#[from] LoadRefused),
    /// A quota line is not `tenant:bytes:messages`.
    #[error("FELIX_TENANT_PUBLISH_QUOTAS: {0:?} is not in the form tenant:bytes:messages")]
    Quota(String),
    /// Two settings do not go together.
    #[error("{0}")]
    Conflict(&'static str),
}

impl Config {
    /// Reads defaults, then the file, then the environment. Later sources override earlier ones.
    ///
    /// # Errors
    /// [`ConfigRefused`] names the invalid key and its source.
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigRefused> {
        let mut config: Self = felix_process::load(file, ENVIRONMENT)?;
        #[expect(clippy::disallowed_methods, reason = "this is config.rs")]
        if let Ok(quotas) = std::env::var(QUOTAS_VARIABLE) {
            config.publish_quota.tenants.extend(parse_quotas(&quotas)?);
        }
        config.check()?;
        Ok(config)
    }

    /// Returns this node's token if `FELIX_NODE_TOKEN` is set.
    #[must_use]
    pub fn node_token() -> Option<String> {
        #[expect(clippy::disallowed_methods, reason = "this is config.rs")]
        let token = std::env::var(TOKEN_VARIABLE).ok();
        token.filter(|token| !token.is_empty())
    }

    /// Refuses settings that do not go together.
    pub fn check(&self) -> Result<(), ConfigRefused> {
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            return Err(ConfigRefused::Conflict(
                "tls_cert and tls_key go together: set both or none",
            ));
        }
        if self.tls_client_ca.is_none()
            && (self.tls_require_cert || self.tls_client_cert_bind_subject)
        {
            return Err(ConfigRefused::Conflict(
                "tls_require_cert and tls_client_cert_bind_subject need tls_client_ca",
            ));
        }
        if self.inflight_bytes == 0 || self.connections == 0 || self.connections_per_ip == 0 {
            return Err(ConfigRefused::Conflict(
                "inflight_bytes, connections and connections_per_ip must be at least 1",
            ));
        }
        if !(1..=TIMEOUT_MS_MAX.into()).contains(&self.transaction_timeout_max_ms) {
            return Err(ConfigRefused::Conflict(
                "transaction_timeout_max_ms must be from 1 ms to an hour",
            ));
        }
        if self.subscriber_queue_max_bytes == 0 || self.subscriber_egress_max_bytes == 0 {
            return Err(ConfigRefused::Conflict(
                "subscriber_queue_max_bytes and subscriber_egress_max_bytes must be at least 1",
            ));
        }
        if self.history_cache_bytes < felix_store::CACHE_BYTES_MIN {
            return Err(ConfigRefused::Conflict(
                "history_cache_bytes must be at least 8MiB",
            ));
        }
        if let Some(peer_listen) = self.peer_listen
            && ((self.listen.ip().is_unspecified() && self.advertise.is_none())
                || (peer_listen.ip().is_unspecified() && self.peer_advertise.is_none()))
        {
            return Err(ConfigRefused::Conflict(
                "other machines cannot reach a wildcard address: set advertise and peer_advertise",
            ));
        }
        if self.quorum_timeout_ms == 0 {
            return Err(ConfigRefused::Conflict(
                "quorum_timeout_ms must be at least 1",
            ));
        }
        if self.node_id.parse::<felix_model::NodeId>().is_err() {
            return Err(ConfigRefused::Conflict(
                "node_id must be lowercase letters, digits, '-', '.' or '_', at most 253 characters",
            ));
        }
        Ok(())
    }

    /// The configuration as TOML, for `--print-config`. It holds the paths of secrets, never the secrets.
    pub fn to_toml(&self) -> String {
        felix_process::to_toml(self)
    }

    /// The `host:port` for clients. Without `advertise`, a wildcard stands for the address at which the client arrived.
    pub(crate) fn advertised(&self, port: u16, reached_at: Option<IpAddr>) -> String {
        self.advertise.clone().unwrap_or_else(|| {
            let mut candidates = [self.listen.ip()]
                .into_iter()
                .chain(reached_at)
                .map(|ip| ip.to_canonical());
            let ip = candidates.find(|ip| !ip.is_unspecified());
            SocketAddr::new(ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)), port).to_string()
        })
    }

    /// Returns the sync mode for a log: `asked` or this broker's minimum, whichever is stricter.
    pub(crate) fn sync_of(&self, asked: SyncMode) -> SyncMode {
        match (asked, self.durable_fsync_mode) {
            (SyncMode::OnCommit, _) | (_, SyncMode::None) => asked,
            (_, floor) => floor,
        }
    }

    /// The variables that a broker reads.
    pub fn variables() -> Vec<String> {
        Self::variable_names().map(String::from).collect()
    }

    fn variable_names() -> impl Iterator<Item = &'static str> {
        let keys = ENVIRONMENT.iter().map(|(name, _)| *name);
        keys.chain([QUOTAS_VARIABLE, TOKEN_VARIABLE, "FELIX_BROKER_CONFIG"])
    }

    /// `FELIX_*` variables that no part of the broker reads, each with the closest known name.
    pub fn unknown_variables(
        set: impl Iterator<Item = String>,
    ) -> Vec<(String, Option<&'static str>)> {
        let known: Vec<&'static str> = Self::variable_names().collect();
        set.filter(|name| name.starts_with("FELIX_") && !known.contains(&name.as_str()))
            .map(|name| {
                let best = felix_model::close_matches(&name, known.iter().copied());
                let close = best
                    .first()
                    .and_then(|best| known.iter().find(|it| *it == best));
                (name, close.copied())
            })
            .collect()
    }
}

fn parse_quotas(text: &str) -> Result<BTreeMap<String, TenantRate>, ConfigRefused> {
    text.split(',')
        .filter(|line| !line.trim().is_empty())
        .map(|line| {
            let refused = || ConfigRefused::Quota(line.trim().to_owned());
            let mut parts = line.trim().split(':');
            let tenant = parts
                .next()
                .filter(|tenant| !tenant.is_empty())
                .ok_or_else(refused)?;
            let mut rate = || {
                parts
                    .next()
                    .and_then(|text| text.parse().ok())
                    .ok_or_else(refused)
            };
            let rates = TenantRate {
                bytes_per_second: rate()?,
                messages_per_second: rate()?,
            };
            if parts.next().is_some() {
                return Err(refused());
            }
            Ok((tenant.to_owned(), rates))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use figment::Figment;
    use figment::providers::{Format as _, Serialized, Toml};

    use super::*;

    fn from_toml(text: &str) -> Result<Config, String> {
        Figment::from(Serialized::defaults(Config::default()))
            .merge(Toml::string(text))
            .extract()
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_misspelt_key_is_refused_by_name() {
        let error = from_toml("ack_on_comit = false").unwrap_err();
        assert!(error.contains("ack_on_comit"), "{error}");
        assert!(from_toml("publish_quota = { bytes = 3 }").is_err());
    }

    #[test]
    fn a_file_overrides_defaults_key_by_key() {
        let config =
            from_toml("node_id = 'b-7'\npublish_quota = { messages_per_second = 9 }").unwrap();
        assert_eq!(config.node_id, "b-7");
        assert_eq!(config.publish_quota.messages_per_second, 9);
        assert!(config.ack_on_commit);
    }

    #[test]
    fn the_printed_configuration_can_be_read_back() {
        let config = Config {
            data_dir: "/var/lib/felix".into(),
            ..Config::default()
        };
        assert_eq!(from_toml(&config.to_toml()).unwrap(), config);
    }

    #[test]
    fn quota_lines_are_checked() {
        let quotas = parse_quotas("acme:1000:5, beta:0:7").unwrap();
        assert_eq!(
            quotas["acme"],
            TenantRate {
                bytes_per_second: 1000,
                messages_per_second: 5
            }
        );
        for bad in ["acme", "acme:1", "acme:x:1", ":1:1", "acme:1:1:1"] {
            assert!(parse_quotas(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_switch_takes_words_and_digits() {
        assert!(!from_toml("ack_on_commit = 0").unwrap().ack_on_commit);
        assert!(from_toml("ack_on_commit = 1").unwrap().ack_on_commit);
        assert!(from_toml("ack_on_commit = 2").is_err());
    }

    #[test]
    fn certificate_and_key_go_together() {
        let config = Config {
            tls_cert: Some("a.pem".into()),
            ..Config::default()
        };
        assert!(matches!(config.check(), Err(ConfigRefused::Conflict(_))));
    }

    #[test]
    fn an_unknown_variable_comes_with_the_closest_name() {
        let set = ["FELIX_ACK_ON_COMIT", "PATH", "FELIX_QUIC_BIND"]
            .map(String::from)
            .into_iter();
        assert_eq!(
            Config::unknown_variables(set),
            [("FELIX_ACK_ON_COMIT".to_owned(), Some("FELIX_ACK_ON_COMMIT"))]
        );
    }
}
