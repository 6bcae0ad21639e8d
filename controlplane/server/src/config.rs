//! The control plane's configuration.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use felix_auth::oidc::{AddressRules, Algorithms};
use felix_meta::SyncMode;
use felix_model::ClusterId;
use felix_process::units::{millis, seconds};
use felix_process::{LoadRefused, LogFormat, text, tls};
use figment::Figment;
use figment::providers::{Env, Serialized};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize, Serializer};

use crate::ledger::Address;
use crate::limits::{
    FAILURE_TIMEOUT_MS, FAILURE_TIMEOUT_MS_MAX, SESSION_SECONDS, SIGN_IN_SECONDS, TOKEN_SECONDS,
};

/// The settings of a control plane. Flags override the environment, which overrides the file and the defaults.
///
/// A key's environment variable is `FELIX_CONTROLPLANE_` plus its name in capitals. The original Felix's names also
/// work (`FELIX_BOOTSTRAP_*`, `FELIX_REGION_ID`, `FELIX_EXCHANGE_TOKEN_TTL_SECONDS`, `FELIX_SHUTDOWN_PREDRAIN_MS`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The directory for the ledger and the private keys. Only this process's user may read it.
    pub data_dir: PathBuf,
    /// The catalogue's storage: `raft` (or `disk`), `postgres`, or `memory`, which is lost on exit. The default is
    /// `postgres` if `postgres_url` is set, and `raft` otherwise.
    pub storage_backend: Option<StorageBackend>,
    /// The URL of the PostgreSQL database, as `postgres://user:password@host:5432/database`. Separate several hosts
    /// with commas.
    pub postgres_url: Secret,
    /// A file that holds `postgres_url`.
    pub postgres_url_file: Option<PathBuf>,
    /// This member's number in the Raft cluster, starting at 1. A single member can keep the default.
    pub raft_node_id: u64,
    /// All Raft members, including this one, with their peer addresses, as `1=host:8444,2=host:8444`. Leave it empty
    /// for a single member.
    pub raft_peers: String,
    /// The address on which this member listens for other Raft members. Used only with `raft_peers`.
    pub raft_bind_addr: SocketAddr,
    /// The secret with which Raft members authenticate each other. It has at least 32 characters and is the same on all
    /// members.
    pub raft_peer_token: Secret,
    /// A file that holds `raft_peer_token`.
    pub raft_peer_token_file: Option<PathBuf>,
    /// This member's certificate (PEM), with the DNS name `felix-raft-` plus its number. With `raft_tls_key` and
    /// `raft_tls_ca`, it turns on mutual TLS between members. If a peer token is also set, members must present both a
    /// certificate and the token.
    pub raft_tls_cert: Option<PathBuf>,
    /// The private key of `raft_tls_cert` (PEM).
    pub raft_tls_key: Option<PathBuf>,
    /// The CA certificates that sign the members' certificates (PEM).
    pub raft_tls_ca: Option<PathBuf>,
    /// How a member with an empty directory starts. `new` forms a cluster from `raft_peers`, but only if all members
    /// are empty and have the same settings. `existing` waits to be added to a cluster.
    pub raft_initial_cluster_state: RaftState,
    /// The id of the cluster. The control plane refuses a data directory that belongs to another cluster.
    pub cluster_id: ClusterId,
    /// The address of the API.
    pub bind: SocketAddr,
    /// The address that serves `/ready`, `/live` and `/metrics`, without authentication. Keep it private.
    pub metrics_bind: SocketAddr,
    /// Allows the API and Raft to be unencrypted on a non-loopback address. They carry tokens and private keys, so use
    /// it only if a proxy or the network encrypts.
    pub allow_plain_http: bool,
    /// The API's certificate chain (PEM, leaf first). It turns on HTTPS, and is reloaded when the file changes.
    pub tls_cert: Option<PathBuf>,
    /// The private key of `tls_cert` (PEM).
    pub tls_key: Option<PathBuf>,
    /// The region that is reported to clients.
    pub region_id: String,
    /// Turns on the bootstrap listener, which creates tenants.
    pub bootstrap_enabled: bool,
    /// The address of the bootstrap listener.
    pub bootstrap_bind_addr: SocketAddr,
    /// The secret that callers of the bootstrap listener must present.
    pub bootstrap_token: Secret,
    /// A file that holds `bootstrap_token`.
    pub bootstrap_token_file: Option<PathBuf>,
    /// The previous bootstrap token, which is also accepted during a rotation.
    pub bootstrap_token_previous: Secret,
    /// Lets the bootstrap listener hand out tokens without an identity provider. For development.
    pub bootstrap_dev_tokens: bool,
    /// The bootstrap listener's certificate chain (PEM, leaf first). Set all three `bootstrap_tls_` keys or none.
    pub bootstrap_tls_cert: Option<PathBuf>,
    /// The private key of `bootstrap_tls_cert` (PEM).
    pub bootstrap_tls_key: Option<PathBuf>,
    /// The CA (PEM) for the client certificates that bootstrap callers must present in addition to the token.
    pub bootstrap_tls_client_ca: Option<PathBuf>,
    /// The lifetime of a token, in seconds.
    #[serde(deserialize_with = "seconds")]
    pub exchange_token_ttl_seconds: u64,
    /// The lifetime of a session and its refresh tokens, in seconds.
    #[serde(deserialize_with = "seconds")]
    pub refresh_token_ttl_seconds: u64,
    /// How long a sign-in through an identity provider can be refreshed, in seconds. The user then signs in again,
    /// which updates their groups. Lower it if leaving a group must take effect sooner.
    #[serde(deserialize_with = "seconds")]
    pub sign_in_max_age_seconds: u64,
    /// The signature algorithms accepted from identity providers, separated by commas. Extend it if your provider uses
    /// another one.
    pub oidc_allowed_algorithms: String,
    /// Allows `http` URLs for identity providers. For tests only: anyone on the network path could impersonate any
    /// user.
    pub oidc_allow_insecure_http: bool,
    /// Allows identity providers at private network addresses. Turn it on if your provider is on a private network.
    pub oidc_allow_private_idp: bool,
    /// Extra CA certificates (PEM) for identity providers, in addition to the system's. Set it if a private CA signed
    /// your provider's certificate.
    pub oidc_ca: Option<PathBuf>,
    /// Allows a token to be delegated even if it does not name the service (the actor) that may use it. Gateways up to
    /// 0.3.0 need this.
    pub delegate_unbound_tokens: bool,
    /// How long to keep serving at shutdown while reporting not ready, in ms. Raise it if load balancers are slow to
    /// notice.
    #[serde(deserialize_with = "millis")]
    pub shutdown_predrain_ms: u64,
    /// How long a broker may be silent before its shards get other leaders, in ms, from 1500 to 60000. A broker whose
    /// connection has closed gets a third of it, and Raft's election timeouts grow in proportion. Raise it on all
    /// members if leaders move only because the machines are busy; a real failover then takes longer.
    #[serde(deserialize_with = "millis")]
    pub failure_timeout_ms: u64,
    /// How many shard moves may copy data at the same time. Raise it to drain brokers faster, or lower it if moves slow
    /// clients down. As many more may rebuild lost copies.
    pub shard_moves_max_concurrent: usize,
    /// How long a broker may be down before spare brokers rebuild its replicas, in ms; 0 for never.
    #[serde(deserialize_with = "millis")]
    pub shard_restore_after_ms: u64,
    /// The `sync` mode for streams and caches that are created without one: `on_commit`, `periodic` or `none`. Rooms
    /// use their template's mode.
    pub durable_fsync_mode: SyncMode,
    /// The log format: `text`, `json`, or `auto`, which is text on a terminal.
    pub log_format: LogFormat,
}

/// The kinds of ledger that can store the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum StorageBackend {
    /// Replicated with Raft on the disks of one, three or five processes.
    Raft,
    /// Another name for `raft`.
    Disk,
    /// In a PostgreSQL database that any number of processes share.
    Postgres,
    /// In memory. Everything is lost when the process ends.
    Memory,
}

impl fmt::Display for StorageBackend {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Raft => "raft",
            Self::Disk => "disk",
            Self::Postgres => "postgres",
            Self::Memory => "memory",
        })
    }
}

/// How a Raft member with an empty directory starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RaftState {
    /// Forms a cluster with the others.
    New,
    /// Waits to be added to a cluster.
    #[default]
    Existing,
}

/// A string that is redacted in debug output and when serialised.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Whether the secret is unset.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if self.is_empty() {
            "Secret(none)"
        } else {
            "Secret(..)"
        })
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(if self.is_empty() { "" } else { "(redacted)" })
    }
}

#[expect(
    clippy::expect_used,
    reason = "the literal is a valid name, and tests use it"
)]
fn default_cluster() -> ClusterId {
    ClusterId::new("felix").expect("a valid name")
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("/var/lib/felix-controlplane"),
            storage_backend: None,
            postgres_url: Secret::default(),
            postgres_url_file: None,
            raft_node_id: 1,
            raft_peers: String::new(),
            raft_bind_addr: loopback(8444),
            raft_peer_token: Secret::default(),
            raft_peer_token_file: None,
            raft_tls_cert: None,
            raft_tls_key: None,
            raft_tls_ca: None,
            raft_initial_cluster_state: RaftState::Existing,
            cluster_id: default_cluster(),
            bind: loopback(8443),
            metrics_bind: loopback(8080),
            allow_plain_http: false,
            tls_cert: None,
            tls_key: None,
            region_id: "local".into(),
            bootstrap_enabled: false,
            bootstrap_bind_addr: loopback(9095),
            bootstrap_token: Secret::default(),
            bootstrap_token_file: None,
            bootstrap_token_previous: Secret::default(),
            bootstrap_dev_tokens: false,
            bootstrap_tls_cert: None,
            bootstrap_tls_key: None,
            bootstrap_tls_client_ca: None,
            exchange_token_ttl_seconds: TOKEN_SECONDS,
            refresh_token_ttl_seconds: SESSION_SECONDS,
            sign_in_max_age_seconds: SIGN_IN_SECONDS,
            oidc_allowed_algorithms: "ES256,RS256".into(),
            oidc_allow_insecure_http: false,
            oidc_allow_private_idp: false,
            oidc_ca: None,
            delegate_unbound_tokens: false,
            shutdown_predrain_ms: 5000,
            failure_timeout_ms: FAILURE_TIMEOUT_MS,
            shard_moves_max_concurrent: 4,
            shard_restore_after_ms: 300_000,
            durable_fsync_mode: SyncMode::OnCommit,
            log_format: LogFormat::Auto,
        }
    }
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), port)
}

/// Why a configuration is refused. The process does not start.
#[derive(Debug, thiserror::Error)]
pub enum ConfigRefused {
    /// The file cannot be read.
    #[error("{}: {detail}", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The I/O error.
        detail: String,
    },
    /// A line of the file is invalid.
    #[error("{}: {detail}", file.display())]
    Line {
        /// The file.
        file: PathBuf,
        /// The line and what is wrong with it.
        detail: String,
    },
    /// A value from the environment or the flags is invalid.
    #[error("{0}")]
    Value(String),
    /// Values conflict or are out of range.
    #[error("{0}")]
    Contradiction(String),
}

/// Environment variables that start with `FELIX_CONTROLPLANE_` but configure its clients. The server ignores them.
const FOREIGN: &[&str] = &[
    "url",
    "ca",
    "token",
    "token_file",
    "sync_interval_ms",
    "config",
];

/// Keys that are also read from the environment with the shorter prefix `FELIX_`, as in the original Felix.
const KNOWN: &[&str] = &[
    "bootstrap_enabled",
    "bootstrap_bind_addr",
    "bootstrap_token",
    "bootstrap_token_file",
    "bootstrap_token_previous",
    "bootstrap_dev_tokens",
    "bootstrap_tls_cert",
    "bootstrap_tls_key",
    "bootstrap_tls_client_ca",
    "region_id",
    "exchange_token_ttl_seconds",
    "refresh_token_ttl_seconds",
    "shutdown_predrain_ms",
    "shard_moves_max_concurrent",
    "shard_restore_after_ms",
    "durable_fsync_mode",
    "raft_node_id",
    "raft_peers",
    "raft_bind_addr",
    "raft_peer_token",
    "raft_peer_token_file",
    "raft_tls_cert",
    "raft_tls_key",
    "raft_tls_ca",
    "raft_initial_cluster_state",
];

impl Config {
    /// Reads defaults, then the file if one is given, then the environment, then `flags` (an object of the same keys).
    ///
    /// # Errors
    /// [`ConfigRefused`], naming the line of the file or the variable.
    pub fn load(file: Option<&Path>, flags: &impl Serialize) -> Result<Self, ConfigRefused> {
        Self::load_with(file, Figment::from(Serialized::globals(flags)))
    }

    /// Lists the environment variables that a control plane reads. An unknown `FELIX_CONTROLPLANE_` variable stops the
    /// process from starting.
    pub fn variables() -> Vec<String> {
        let short = KNOWN
            .iter()
            .map(|key| ["FELIX_", &key.to_uppercase()].concat());
        short.chain(["FELIX_CONTROLPLANE_".to_owned()]).collect()
    }

    /// The body of `load`. It is not generic, so that it is compiled only once.
    fn load_with(file: Option<&Path>, flags: Figment) -> Result<Self, ConfigRefused> {
        let figment = felix_process::defaults_and_file::<Self>(file).map_err(|refused| {
            let file = file.map(PathBuf::from).unwrap_or_default();
            match refused {
                LoadRefused::File { source, .. } => unreadable(file, &source),
                LoadRefused::Value(error) => {
                    let detail =
                        error
                            .to_string()
                            .replacen(&format!("{}: ", file.display()), "", 1);
                    ConfigRefused::Line { file, detail }
                }
            }
        })?;
        let known = Env::prefixed("FELIX_").only(KNOWN);
        let ours = Env::prefixed("FELIX_CONTROLPLANE_").ignore(FOREIGN);
        let mut config: Self = figment
            .merge(known)
            .merge(ours)
            .merge(flags)
            .extract()
            .map_err(|error| ConfigRefused::Value(error.to_string()))?;
        felix_process::check_file_settings(&config).map_err(ConfigRefused::Value)?;
        config.read_files()?;
        config.check()?;
        Ok(config)
    }

    /// Formats the effective configuration as a TOML file, without secrets.
    #[must_use]
    pub fn to_toml(&self) -> String {
        felix_process::to_toml(self)
    }

    /// The kind of ledger that keeps the catalogue.
    #[must_use]
    pub fn backend(&self) -> StorageBackend {
        match self.storage_backend {
            Some(StorageBackend::Disk) => StorageBackend::Raft,
            Some(backend) => backend,
            None if self.postgres_url.is_empty() => StorageBackend::Raft,
            None => StorageBackend::Postgres,
        }
    }

    fn read_files(&mut self) -> Result<(), ConfigRefused> {
        let secrets = [
            (&self.bootstrap_token_file, &mut self.bootstrap_token),
            (&self.postgres_url_file, &mut self.postgres_url),
            (&self.raft_peer_token_file, &mut self.raft_peer_token),
        ];
        for (file, secret) in secrets {
            let Some(file) = file else { continue };
            let read = text::read_secret(file).map_err(|error| unreadable(file.clone(), &error));
            *secret = Secret(read?);
        }
        Ok(())
    }

    /// The algorithms accepted from identity providers.
    ///
    /// # Errors
    /// [`ConfigRefused::Contradiction`] when the list is empty or names an unsupported algorithm.
    pub fn oidc_algorithms(&self) -> Result<Algorithms, ConfigRefused> {
        self.oidc_allowed_algorithms.parse().map_err(|error| {
            ConfigRefused::Contradiction(format!("oidc_allowed_algorithms: {error}"))
        })
    }

    /// Reads the extra CA certificates for identity providers.
    ///
    /// # Errors
    /// [`ConfigRefused::Contradiction`] when the file cannot be read or holds no certificate.
    pub fn oidc_roots(&self) -> Result<Vec<CertificateDer<'static>>, ConfigRefused> {
        let Some(file) = &self.oidc_ca else {
            return Ok(Vec::new());
        };
        tls::read_certificates(file)
            .map_err(|error| ConfigRefused::Contradiction(format!("oidc_ca {error}")))
    }

    /// Returns the rules that restrict the addresses of identity providers. A provider on loopback is allowed if
    /// `oidc_allow_private_idp` is set, or if the API itself listens on loopback.
    #[must_use]
    pub const fn oidc_addresses(&self) -> AddressRules {
        AddressRules {
            private: self.oidc_allow_private_idp,
            loopback: self.bind.ip().is_loopback() || self.oidc_allow_private_idp,
            insecure_http: self.oidc_allow_insecure_http,
        }
    }

    /// Checks that the values are consistent.
    pub fn check(&self) -> Result<(), ConfigRefused> {
        let contradiction = |text: &str| Err(ConfigRefused::Contradiction(text.to_owned()));
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            return contradiction("tls_cert and tls_key must be set together");
        }
        let encrypted = self.tls_cert.is_some();
        if !self.bind.ip().is_loopback() && !encrypted && !self.allow_plain_http {
            return Err(ConfigRefused::Contradiction(format!(
                "bind = {} is reachable from other machines and the API is not encrypted; give it \
                 tls_cert and tls_key, or set allow_plain_http = true if something in front of it \
                 encrypts",
                self.bind
            )));
        }
        self.check_ledger()?;
        self.check_bootstrap()?;
        if !(1..=86_400).contains(&self.exchange_token_ttl_seconds) {
            return contradiction("exchange_token_ttl_seconds must be from 1 to 86400");
        }
        if !(FAILURE_TIMEOUT_MS..=FAILURE_TIMEOUT_MS_MAX).contains(&self.failure_timeout_ms) {
            return contradiction("failure_timeout_ms must be from 1500 to 60000");
        }
        Ok(())
    }

    fn check_ledger(&self) -> Result<(), ConfigRefused> {
        let contradiction = |text: &str| Err(ConfigRefused::Contradiction(text.to_owned()));
        if self.backend() == StorageBackend::Postgres && self.postgres_url.is_empty() {
            return contradiction(
                "storage_backend = \"postgres\" needs postgres_url_file (or postgres_url)",
            );
        }
        if !self.postgres_url.is_empty()
            && let Err(refused) = Address::parse(&self.postgres_url)
        {
            return contradiction(&refused.to_string());
        }
        crate::raft_config::check(self)?;
        Ok(())
    }

    fn check_bootstrap(&self) -> Result<(), ConfigRefused> {
        let contradiction = |text: &str| Err(ConfigRefused::Contradiction(text.to_owned()));
        if self.bootstrap_enabled && self.bootstrap_token.is_empty() {
            return contradiction(
                "bootstrap_enabled needs bootstrap_token_file (or bootstrap_token); \
                 bootstrap_token_previous alone is not enough",
            );
        }
        if self.bootstrap_dev_tokens && !self.bootstrap_enabled {
            return contradiction("bootstrap_dev_tokens needs bootstrap_enabled");
        }
        if self.bootstrap_dev_tokens && !self.bootstrap_bind_addr.ip().is_loopback() {
            return contradiction(
                "bootstrap_dev_tokens gives tokens to any caller, so bootstrap_bind_addr \
                 must be a loopback address",
            );
        }
        let files = [
            &self.bootstrap_tls_cert,
            &self.bootstrap_tls_key,
            &self.bootstrap_tls_client_ca,
        ];
        let given = files.iter().filter(|file| file.is_some()).count();
        if given != 0 && given != files.len() {
            return contradiction(
                "bootstrap_tls_cert, bootstrap_tls_key and bootstrap_tls_client_ca must be set together",
            );
        }
        if !(60..=366 * 86_400).contains(&self.refresh_token_ttl_seconds) {
            return contradiction("refresh_token_ttl_seconds must be from 60 to 31622400");
        }
        if !(60..=366 * 86_400).contains(&self.sign_in_max_age_seconds) {
            return contradiction("sign_in_max_age_seconds must be from 60 to 31622400");
        }
        self.oidc_algorithms()?;
        self.oidc_roots()?;
        Ok(())
    }
}

fn unreadable(file: PathBuf, error: &std::io::Error) -> ConfigRefused {
    let detail = error.to_string();
    ConfigRefused::Unreadable { file, detail }
}

#[cfg(test)]
mod tests;
