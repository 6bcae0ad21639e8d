//! Collects a client's settings and connects.

mod environment;

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use felix_connect::WatchedFile;
use felix_connect::tokens::{Holder, Store};
use felix_model::{Namespace, TenantId};

pub use self::environment::connect;
use crate::account::{Account, Urls};
use crate::backoff::ReconnectPolicy;
use crate::client::Client;
use crate::config::{BadConfig, Config};
use crate::error::ConnectFailed;
use crate::identity::ClientIdentity;
use crate::in_process::Near;
use crate::limits::{INFLIGHT_BYTES, SUBSCRIPTION_WINDOW_BYTES};
use crate::tls;
use crate::token::{FailureHandler, TokenFailed, TokenSource};
use crate::transport::{Dialer, Transport};
use crate::trust::{Aliases, Trust, Verifier};

/// The settings for a new client. Made by [`Client::builder`](crate::Client::builder).
#[derive(Clone)]
pub struct Builder {
    brokers: Vec<String>,
    /// The credentials file, if the brokers came from it.
    brokers_file: Option<Arc<WatchedFile>>,
    tenant: String,
    namespace: Option<String>,
    token: Option<TokenSource>,
    /// The service account or the user whose tokens are used when there is no `token`.
    holder: Option<Holder>,
    /// The saved tokens of a user's sign-in.
    store: Option<Store>,
    controlplane_urls: Option<Urls>,
    controlplane_ca_file: Option<PathBuf>,
    on_token_failure: Option<FailureHandler>,
    trust: Trust,
    identity: ClientCertificate,
    server_name: Option<String>,
    connect_timeout: Duration,
    request_timeout: Duration,
    reconnect: ReconnectPolicy,
    connections: usize,
    inflight_bytes: u32,
    subscription_window: u32,
    forward: bool,
    transport: Option<Transport>,
    near: Option<Arc<dyn Near>>,
}

/// The client certificate to present in the TLS handshake.
#[derive(Clone)]
enum ClientCertificate {
    Nobody,
    Pem { chain: Vec<u8>, key: Vec<u8> },
    Files { chain: PathBuf, key: PathBuf },
}

impl Client {
    /// Returns a builder with the default settings.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            brokers: Vec::new(),
            tenant: String::new(),
            namespace: None,
            brokers_file: None,
            token: None,
            holder: None,
            store: None,
            controlplane_urls: None,
            controlplane_ca_file: None,
            on_token_failure: None,
            trust: Trust::System,
            identity: ClientCertificate::Nobody,
            server_name: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            reconnect: ReconnectPolicy::default(),
            connections: 1,
            inflight_bytes: INFLIGHT_BYTES,
            subscription_window: SUBSCRIPTION_WINDOW_BYTES,
            forward: false,
            transport: None,
            near: None,
        }
    }
}

impl Builder {
    /// Adds a seed broker, as `host:port`. The client discovers the other brokers through it, and keeps its address for
    /// reconnecting.
    #[must_use]
    pub fn broker(mut self, address: impl Into<String>) -> Self {
        self.brokers.push(address.into());
        self
    }

    /// Adds several brokers.
    #[must_use]
    pub fn brokers<I: IntoIterator<Item: Into<String>>>(mut self, addresses: I) -> Self {
        self.brokers.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Forgets the brokers that were added so far.
    #[must_use]
    pub fn clear_brokers(mut self) -> Self {
        self.brokers.clear();
        self.brokers_file = None;
        self
    }

    /// The tenant that the token belongs to.
    #[must_use]
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.tenant = tenant.into();
        self
    }

    /// The namespace of the streams and caches that the client names. The default is `default`.
    #[must_use]
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Uses one fixed token, which is never renewed.
    #[must_use]
    pub fn token(mut self, token: impl Into<Arc<str>>) -> Self {
        self.token = Some(TokenSource::fixed(token));
        self
    }

    /// Gets tokens from `provider`. It is called on first use, after two thirds of a token's lifetime, and when a
    /// broker refuses a token. If the provider fails, the request that needed the token fails too. See [`TokenSource`].
    #[must_use]
    pub fn token_provider<F, Fut, E>(mut self, provider: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.token = Some(TokenSource::provider(provider));
        self
    }

    /// Uses a token source, which several clients may share.
    #[must_use]
    pub fn token_source(mut self, source: TokenSource) -> Self {
        self.token = Some(source);
        self
    }

    /// Calls `handler` every few seconds while the token cannot be renewed, instead of logging a warning. The client
    /// keeps using its current token. Once that expires, requests fail with the code `no_token`.
    #[must_use]
    pub fn on_token_failure(
        mut self,
        handler: impl Fn(&TokenFailed) + Send + Sync + 'static,
    ) -> Self {
        self.on_token_failure = Some(Arc::new(handler));
        self
    }

    /// Trusts the certificates of this PEM bundle and no others.
    #[must_use]
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.trust = Trust::Pem(pem.into());
        self
    }

    /// Trusts the certificates of this PEM file and no others. The file is read for every connection. Without a bundle
    /// or file, the machine's own store is trusted.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.trust = Trust::File(path.into());
        self
    }

    /// Presents a certificate in every handshake: its chain, leaf first, and its private key, both PEM. If the broker
    /// binds tokens to certificates, the certificate must name the token's principal or actor.
    #[must_use]
    pub fn client_identity_pem(
        mut self,
        chain: impl Into<Vec<u8>>,
        key: impl Into<Vec<u8>>,
    ) -> Self {
        let chain = chain.into();
        let key = key.into();
        self.identity = ClientCertificate::Pem { chain, key };
        self
    }

    /// Like [`Builder::client_identity_pem`], but from PEM files. They are read again for every connection, so a
    /// renewed certificate needs no restart. If they become unreadable, the client keeps the previous certificate.
    #[must_use]
    pub fn client_identity_files(
        mut self,
        chain: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        let chain = chain.into();
        let key = key.into();
        self.identity = ClientCertificate::Files { chain, key };
        self
    }

    /// The name that brokers' certificates must carry. By default, a certificate must carry either the dialled address
    /// or the DNS name of the first configured broker. `localhost` is also accepted for any IP address.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// The time limit for dialling one broker and authenticating with it. 10 s by default.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// How long a request, and the acknowledgement of a publish, may take. 30 s by default.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// How the client retries after it loses a connection.
    #[must_use]
    pub fn reconnect(mut self, policy: ReconnectPolicy) -> Self {
        self.reconnect = policy;
        self
    }

    /// How many connections to keep to each broker; 1 by default. Streams and subscriptions are spread across them.
    /// Extra connections help only when one core cannot encrypt fast enough.
    #[must_use]
    pub fn connections(mut self, connections: usize) -> Self {
        self.connections = connections.max(1);
        self
    }

    /// The limit on unacknowledged payload bytes per connection; 4 MiB by default. Further publishes wait.
    #[must_use]
    pub fn inflight_bytes(mut self, bytes: u32) -> Self {
        self.inflight_bytes = bytes.max(1);
        self
    }

    /// The limit on unread bytes per subscription; 4 MiB by default. At the limit, the broker pauses delivery.
    #[must_use]
    pub fn subscription_window(mut self, bytes: u32) -> Self {
        self.subscription_window = bytes.max(64 * 1024);
        self
    }

    /// Sends all publishes and cache calls to the broker that the client first connected to, which forwards them. By
    /// default they go to the leader of their shard, and are forwarded only while that leader is unreachable.
    #[must_use]
    pub fn forward(mut self, always: bool) -> Self {
        self.forward = always;
        self
    }

    /// Chooses QUIC or TCP. The default comes from `FELIX_TRANSPORT` (`auto`, `quic` or `tcp`), even without
    /// [`with_env`](Self::with_env).
    #[must_use]
    pub fn transport(mut self, transport: Transport) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Sends calls directly to a broker in this process, and follows its redirects to other brokers. Publishes and
    /// subscriptions still use connections, which are opened on first use.
    #[must_use]
    pub fn near(mut self, broker: Arc<dyn Near>) -> Self {
        self.near = Some(broker);
        self
    }

    /// Connects to the first broker that answers and accepts the token. Brokers are tried once each, 250 ms apart. The
    /// reconnect policy only applies to connections that are lost later.
    ///
    /// # Errors
    /// [`ConnectFailed`] names every broker that was tried.
    pub async fn connect(self) -> Result<Client, ConnectFailed> {
        let (config, dialer) = self.build()?;
        Client::connect(config, dialer).await
    }

    fn build(mut self) -> Result<(Config, Dialer), BadConfig> {
        let identity = match &self.identity {
            ClientCertificate::Nobody => None,
            ClientCertificate::Pem { chain, key } => Some(ClientIdentity::from_pem(chain, key)?),
            ClientCertificate::Files { chain, key } => {
                Some(ClientIdentity::from_files(chain.clone(), key.clone())?)
            }
        };
        let identity = identity.map(Arc::new);
        let account = self.account(identity.clone());
        if let Some(account) = account.clone() {
            self.token = Some(TokenSource::provider(move || {
                let account = Arc::clone(&account);
                async move { account.token().await }
            }));
        }
        if let (Some(token), Some(handler)) = (&self.token, self.on_token_failure.take()) {
            token.on_failure(handler);
        }
        let trust = self.trust.clone();
        let window = self.subscription_window;
        let transport = self.transport.map_or_else(Transport::from_env, Ok)?;
        let config = Config {
            account,
            ..self.config()?
        };
        let aliases = Aliases::new(&config.brokers, config.server_name.as_deref());
        let tls = tls::broker_config(Verifier::new(trust, aliases)?, identity)?;
        Ok((config, Dialer::new(transport, tls, window)?))
    }

    fn account(&self, identity: Option<Arc<ClientIdentity>>) -> Option<Arc<Account>> {
        let holder = self.holder.clone().filter(|_| self.token.is_none())?;
        let trust = match (&self.controlplane_ca_file, self.trust.clone()) {
            (Some(file), _) => Trust::File(file.clone()),
            // Trust the system's authorities too: the control plane may have a public certificate even if the brokers
            // do not.
            (None, brokers @ (Trust::File(_) | Trust::Pem(_))) => Trust::WithSystem(brokers.into()),
            (None, trust) => trust,
        };
        let urls = self.controlplane_urls.clone()?;
        let (store, tenant) = (self.store.clone(), self.tenant.clone());
        Some(Arc::new(Account::new(
            holder, store, tenant, urls, trust, identity,
        )))
    }

    fn config(self) -> Result<Config, BadConfig> {
        if self.brokers.is_empty() {
            return Err(BadConfig::NoBroker);
        }
        let parse = |address: String| address.parse().map_err(|_| BadConfig::Address { address });
        let bad_name = |what, name: &str, why: felix_model::BadName| BadConfig::Name {
            what,
            name: name.to_owned(),
            why: why.to_string(),
        };
        let namespace = self.namespace.as_deref().unwrap_or("default");
        Ok(Config {
            brokers: self
                .brokers
                .into_iter()
                .map(parse)
                .collect::<Result<_, _>>()?,
            tenant: TenantId::new(&self.tenant)
                .map_err(|why| bad_name("tenant", &self.tenant, why))?,
            namespace: Namespace::new(namespace)
                .map_err(|why| bad_name("namespace", namespace, why))?,
            token: self.token.ok_or(BadConfig::NoToken)?,
            account: None,
            brokers_file: self.brokers_file,
            server_name: self.server_name,
            connect_timeout: self.connect_timeout,
            request_timeout: self.request_timeout,
            reconnect: self.reconnect,
            connections: self.connections,
            inflight_bytes: self.inflight_bytes,
            forward: self.forward,
            near: self.near,
        })
    }
}

/// Omits the token and the certificates, to keep them out of logs.
impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("brokers", &self.brokers)
            .field("tenant", &self.tenant)
            .field("namespace", &self.namespace)
            .field("token", &self.token)
            .field("server_name", &self.server_name)
            .field("connect_timeout", &self.connect_timeout)
            .field("request_timeout", &self.request_timeout)
            .field("reconnect", &self.reconnect)
            .field("connections", &self.connections)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builder() -> Builder {
        Builder::default()
            .broker("127.0.0.1:5000")
            .tenant("dev")
            .token("secret")
    }

    #[test]
    fn a_complete_configuration_is_accepted() {
        let config = builder().config().unwrap();
        assert_eq!(config.namespace.as_str(), "default");
        assert_eq!(config.connections, 1);
    }

    #[test]
    fn the_error_names_the_missing_or_invalid_setting() {
        let refused = |builder: Builder| builder.config().unwrap_err();
        assert_eq!(refused(Builder::default()), BadConfig::NoBroker);
        assert!(
            matches!(refused(builder().broker("x")), BadConfig::Address { address } if address == "x")
        );
        assert!(matches!(
            refused(builder().tenant("a/b")),
            BadConfig::Name { what: "tenant", .. }
        ));
        assert!(matches!(
            refused(builder().namespace("")),
            BadConfig::Name {
                what: "namespace",
                ..
            }
        ));
        let without_token = Builder::default().broker("127.0.0.1:5000").tenant("dev");
        assert_eq!(refused(without_token), BadConfig::NoToken);
    }

    #[test]
    fn a_token_is_not_printed() {
        assert!(!format!("{:?}", builder()).contains("secret"));
    }

    #[test]
    fn a_private_key_is_not_printed() {
        let shown = format!("{:?}", builder().client_identity_pem("chain", "private"));
        assert!(
            !shown.contains("private") && !shown.contains("112, 114"),
            "{shown}"
        );
    }

    #[tokio::test]
    async fn a_missing_ca_file_is_named() {
        let failed = builder()
            .ca_file("/nowhere/ca.pem")
            .connect()
            .await
            .unwrap_err();
        assert!(failed.to_string().contains("/nowhere/ca.pem"), "{failed}");
    }
}
