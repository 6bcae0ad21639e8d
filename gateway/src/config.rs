//! Loads the gateway's configuration: defaults, then the file, then the environment. A scope's resources and
//! the limits on browsers are in the scope file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use felix_process::units::seconds;
use felix_process::{LoadRefused, flag, list};
use serde::{Deserialize, Serialize};

/// The configuration of one gateway process. Unknown keys are refused.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The address that browsers connect to (plain HTTP and WebSocket; put a proxy with TLS in front). Port 0
    /// picks a free one.
    pub listen: SocketAddr,
    /// TOML file that defines a scope's streams, caches, counters and limits. Without it, only the console is
    /// served.
    pub scope_file: Option<PathBuf>,
    /// The tenant that every browser belongs to. Required.
    pub tenant: String,
    /// The namespace of the scope's streams and caches.
    pub namespace: String,
    /// The identity provider where users sign in, as named in its tokens.
    pub oidc_issuer: String,
    /// The client id that pages and the gateway use at the provider. Required.
    pub oidc_client_id: String,
    /// The scopes to request from the provider, separated by spaces.
    pub oidc_scopes: String,
    /// File with the client secret, for providers that require one when the gateway signs users in.
    pub oidc_client_secret_file: Option<PathBuf>,
    /// The origin at which browsers reach this gateway, such as `https://app.example`. Required if users sign in
    /// through the gateway, or if a proxy changes the host name.
    pub public_url: Option<String>,
    /// Origins of other pages that may connect, each exactly as browsers send it. The gateway's own origin is
    /// always allowed.
    #[serde(deserialize_with = "list")]
    pub origins: Vec<String>,
    /// Directory of static files to serve. Without it, none are served.
    pub web_dir: Option<PathBuf>,
    /// `true` lets the console make changes, with its user's permissions. Otherwise the console is read-only.
    #[serde(deserialize_with = "flag")]
    pub console_writes: bool,
    /// The first brokers to contact, as `host:port`. The gateway learns the others from them.
    #[serde(deserialize_with = "list")]
    pub brokers: Vec<String>,
    /// The name in the brokers' certificates, if it differs from their host names.
    pub broker_name: Option<String>,
    /// PEM file with the root certificates to trust for brokers, an https control plane and the identity provider.
    /// For the provider, the system's roots are trusted too. If this key is unset, the system's roots are used, and
    /// the control plane must be plain http.
    pub broker_ca: Option<PathBuf>,
    /// Base URL of the control plane that exchanges tokens.
    pub controlplane_url: String,
    /// File with the gateway's own token from the identity provider. If this, `client_cert` and `client_key`
    /// are set, browsers share connections to brokers. Each session then acts as its user through a delegated
    /// token.
    pub credential_file: Option<PathBuf>,
    /// PEM certificate that the gateway presents to brokers.
    pub client_cert: Option<PathBuf>,
    /// PEM private key of `client_cert`.
    pub client_key: Option<PathBuf>,
    /// The initial number of shared connections to brokers. The gateway opens another connection when every
    /// existing one has 200 users.
    pub shared_connections: usize,
    /// Seconds between pings to a browser. 0 turns off both pings and the timeout.
    #[serde(deserialize_with = "seconds")]
    pub ping_interval_s: u64,
    /// Seconds of silence after which a browser is disconnected; 0 means never. Must exceed
    /// `ping_interval_s`.
    #[serde(deserialize_with = "seconds")]
    pub ping_timeout_s: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 8787)),
            scope_file: None,
            tenant: String::new(),
            namespace: "default".into(),
            oidc_issuer: "http://127.0.0.1:9400".into(),
            oidc_client_id: String::new(),
            oidc_scopes: "openid profile".into(),
            oidc_client_secret_file: None,
            public_url: None,
            origins: Vec::new(),
            web_dir: None,
            console_writes: false,
            brokers: vec!["127.0.0.1:5000".into()],
            broker_name: None,
            broker_ca: None,
            controlplane_url: "http://127.0.0.1:8443".into(),
            credential_file: None,
            client_cert: None,
            client_key: None,
            shared_connections: 4,
            ping_interval_s: 5,
            ping_timeout_s: 14,
        }
    }
}

/// Environment variables and the keys they set.
pub const ENVIRONMENT: &[(&str, &str)] = &[
    ("GATEWAY_LISTEN", "listen"),
    ("GATEWAY_SCOPE_FILE", "scope_file"),
    ("GATEWAY_TENANT", "tenant"),
    ("GATEWAY_NAMESPACE", "namespace"),
    ("GATEWAY_OIDC_ISSUER", "oidc_issuer"),
    ("GATEWAY_OIDC_CLIENT_ID", "oidc_client_id"),
    ("GATEWAY_OIDC_SCOPES", "oidc_scopes"),
    ("GATEWAY_OIDC_CLIENT_SECRET_FILE", "oidc_client_secret_file"),
    ("GATEWAY_PUBLIC_URL", "public_url"),
    ("GATEWAY_ORIGINS", "origins"),
    ("GATEWAY_WEB_DIR", "web_dir"),
    ("GATEWAY_CONSOLE_WRITES", "console_writes"),
    ("GATEWAY_FELIX_BROKERS", "brokers"),
    ("GATEWAY_FELIX_SERVER_NAME", "broker_name"),
    ("GATEWAY_FELIX_CA_FILE", "broker_ca"),
    ("GATEWAY_FELIX_CONTROL_PLANE", "controlplane_url"),
    ("GATEWAY_FELIX_CREDENTIAL_FILE", "credential_file"),
    ("GATEWAY_FELIX_CLIENT_CERT", "client_cert"),
    ("GATEWAY_FELIX_CLIENT_KEY", "client_key"),
    ("GATEWAY_FELIX_SHARED_CONNECTIONS", "shared_connections"),
    ("GATEWAY_PING_INTERVAL_S", "ping_interval_s"),
    ("GATEWAY_PING_TIMEOUT_S", "ping_timeout_s"),
];

/// The variable that names the configuration file.
const CONFIG: &str = "GATEWAY_CONFIG";

/// Why the configuration was refused. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigRefused {
    /// The file or one of its keys is invalid.
    #[error(transparent)]
    Load(#[from] LoadRefused),
    /// A setting is missing.
    #[error("{key} must be set ({variable})")]
    Missing {
        /// The key.
        key: &'static str,
        /// The variable that sets it.
        variable: &'static str,
    },
    /// Two settings conflict, or one has an impossible value.
    #[error("{0}")]
    Conflict(&'static str),
}

impl Config {
    /// Loads the defaults, then the file, then the environment. Each source overrides the previous ones.
    ///
    /// # Errors
    /// [`ConfigRefused`] names the key and where it was set.
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigRefused> {
        Ok(felix_process::load(file, ENVIRONMENT)?)
    }

    /// Refuses missing and conflicting settings. `_has_scope` is ignored, because the scope file is optional.
    pub fn check(&self, _has_scope: bool) -> Result<(), ConfigRefused> {
        let missing = |absent: bool, key, variable| match absent {
            true => Err(ConfigRefused::Missing { key, variable }),
            false => Ok(()),
        };
        missing(self.tenant.is_empty(), "tenant", "GATEWAY_TENANT")?;
        missing(
            self.oidc_client_id.is_empty(),
            "oidc_client_id",
            "GATEWAY_OIDC_CLIENT_ID",
        )?;
        let conflict = |wrong: bool, what| match wrong {
            true => Err(ConfigRefused::Conflict(what)),
            false => Ok(()),
        };
        let own = [&self.credential_file, &self.client_cert, &self.client_key];
        let given = own.iter().filter(|path| path.is_some()).count();
        conflict(
            given != 0 && given != own.len(),
            "credential_file, client_cert and client_key must be set together",
        )?;
        conflict(
            self.brokers.is_empty(),
            "brokers must name at least one broker",
        )?;
        conflict(
            self.shared_connections == 0,
            "shared_connections must be at least 1",
        )?;
        conflict(
            self.ping_interval_s != 0
                && self.ping_timeout_s != 0
                && self.ping_timeout_s <= self.ping_interval_s,
            "ping_timeout_s must be more than ping_interval_s",
        )
    }

    /// Renders the configuration as TOML for `--print-config`. The output has paths to secrets, but no secrets.
    pub fn to_toml(&self) -> String {
        felix_process::to_toml(self)
    }

    /// The variables that this program reads.
    pub fn variables() -> Vec<String> {
        let keys = ENVIRONMENT.iter().map(|(name, _)| *name);
        keys.chain([CONFIG]).map(String::from).collect()
    }

    /// `GATEWAY_*` variables that no part of the gateway reads.
    pub fn unknown_variables(set: impl Iterator<Item = String>) -> Vec<String> {
        let known = |name: &String| ENVIRONMENT.iter().any(|(known, _)| known == name);
        set.filter(|name| name.starts_with("GATEWAY_") && name != CONFIG && !known(name))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minimal() -> Config {
        Config {
            scope_file: Some("scope.toml".into()),
            tenant: "acme".into(),
            oidc_client_id: "page".into(),
            ..Config::default()
        }
    }

    #[test]
    fn a_missing_setting_is_reported_with_its_variable() {
        assert!(minimal().check(false).is_ok());
        let error = Config::default().check(false).unwrap_err().to_string();
        assert_eq!(error, "tenant must be set (GATEWAY_TENANT)");
        let without_scope = Config {
            scope_file: None,
            ..minimal()
        };
        assert!(without_scope.check(false).is_ok());
    }

    #[test]
    fn shared_connections_need_all_three_files() {
        let some = Config {
            client_cert: Some("a.pem".into()),
            ..minimal()
        };
        let error = some.check(false).unwrap_err().to_string();
        assert!(error.contains("must be set together"), "{error}");
    }

    #[test]
    fn the_printed_configuration_can_be_read_back() {
        let config: Config = felix_process::parse_toml(&minimal().to_toml()).unwrap();
        assert_eq!(config, minimal());
        assert!(felix_process::parse_toml::<Config>("listn = '127.0.0.1:1'").is_err());
    }

    #[test]
    fn an_unknown_variable_is_reported() {
        let set = ["GATEWAY_LISTEN", "GATEWAY_LISTE", CONFIG, "PATH"].map(String::from);
        let unknown = Config::unknown_variables(set.into_iter());
        assert_eq!(unknown, ["GATEWAY_LISTE"]);
    }
}
