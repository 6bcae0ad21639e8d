//! Starts, runs and shuts down a listener.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use felix_controlplane_client::{
    CallFailed, Credential, Follower, FollowerState, Given, Held, NoCredential,
};
use felix_model::TimeMs;
use felix_process::tls::{Reloading, TlsRefused, reloading_server_config};
use felix_process::{Admitted, ConnectionLimits, Connections, WAITING_MAX};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::anonymous::{Anonymous, AnonymousLogin};
use crate::api::fetch::FetchSessions;
use crate::api::share::ShareSessions;
use crate::config::{Config, ConfigRefused};
use crate::connection::{self, Budgets};
use crate::lagging::Lagging;
use crate::limits::{AUTHENTICATION_TIMEOUT, CONNECTIONS_MAX, DRAIN_TIMEOUT};
use crate::login::{Logins, SharedLogin};
use crate::metrics::Metrics;
use crate::monitoring;
use crate::names::Names;
use crate::routes::Node;
use crate::silence::Silence;
use crate::upstream::{RootsRefused, Upstream};

/// How often the exporter merges histogram samples.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long to pause after `accept` fails.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

type Tls = Reloading<Arc<rustls::ServerConfig>>;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The state that all connections of a listener share.
#[derive(Debug)]
pub(crate) struct ListenerContext {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) names: Names,
    pub(crate) lagging: Lagging,
    pub(crate) silence: Silence,
    /// A control plane client with the listener's own token.
    pub(crate) control: felix_controlplane_client::Api,
    pub(crate) upstream: Upstream,
    pub(crate) logins: Logins,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) share_sessions: Arc<ShareSessions>,
    /// The memory budget for requests.
    pub(crate) budgets: Budgets,
    /// The id and address that the listener advertises.
    pub(crate) node: Node,
    /// Cancelled when the listener drains.
    pub(crate) draining: CancellationToken,
    /// The identity of local connections that have not logged in.
    pub(crate) anonymous: Option<AnonymousLogin>,
    address: SocketAddr,
    secure: bool,
    serving: AtomicBool,
    broker_readiness: OnceLock<Readiness>,
}

/// Says why the broker in the same process is not ready.
struct Readiness(Box<dyn Fn() -> Result<(), String> + Send + Sync>);

impl std::fmt::Debug for Readiness {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Readiness")
    }
}

/// Extra options for a process that embeds the listener.
#[derive(Debug, Default)]
pub struct Embedding {
    /// The listener's token for the control plane, used instead of `node_token_file`. Without a refresh token, the
    /// embedding process must replace it before it expires.
    pub token: Option<Held>,
    /// The broker in the same process. Calls reach it without a network connection.
    pub near: Option<Arc<dyn felix_client::Near>>,
    /// The identity of local connections that have not logged in.
    pub anonymous: Option<Anonymous>,
}

/// Why a listener did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartRefused {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigRefused),
    /// The TLS certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsRefused),
    /// The root certificates or the client certificate cannot be read.
    #[error(transparent)]
    Roots(#[from] RootsRefused),
    /// The catalogue could not be fetched.
    #[error("cannot fetch the catalogue from the control plane: {0}")]
    ControlPlane(#[from] CallFailed),
    /// The control plane's URL cannot be used.
    #[error("controlplane_url: {0}")]
    Endpoint(String),
    /// The advertised address is invalid.
    #[error("advertise: {0:?} is not host:port")]
    Advertise(String),
    /// The listener has no usable credential for the control plane.
    #[error("cannot use the listener's credential for the control plane: {0}")]
    Credential(#[from] NoCredential),
    /// The anonymous token is invalid.
    #[error("the token for anonymous connections was refused: {0}")]
    Anonymous(String),
    /// A socket cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// A running listener. To clients, dropping it without [`Running::shutdown`] looks like a crash.
#[derive(Debug)]
pub struct Running {
    shared: Arc<ListenerContext>,
    address: SocketAddr,
    metrics_address: SocketAddr,
    stop: CancellationToken,
    connections: TaskTracker,
    tasks: TaskTracker,
}

/// Starts a listener from its configuration.
///
/// # Errors
/// [`StartRefused`] says what to change.
pub async fn start(config: Config, embedding: Embedding) -> Result<Running, StartRefused> {
    start_boxed(config, embedding).await
}

/// Boxed so that it is compiled once, here. A plain `async fn` is compiled in every crate that awaits it.
#[inline(never)]
fn start_boxed(
    config: Config,
    embedding: Embedding,
) -> Pin<Box<dyn Future<Output = Result<Running, StartRefused>> + Send>> {
    Box::pin(launch(config, embedding))
}

/// The listener's link to the control plane.
struct Following {
    follower: Follower,
    api: felix_controlplane_client::Api,
    credential: Option<Credential>,
}

async fn launch(config: Config, embedding: Embedding) -> Result<Running, StartRefused> {
    config.check()?;
    let tls = match (&config.tls_cert, &config.tls_key) {
        (Some(cert), Some(key)) => Some(Arc::new(reloading_server_config(cert, key, None, &[])?)),
        _ => None,
    };
    let upstream = Upstream::read(&config, embedding.near)?;
    let metrics = Metrics::new();
    let Following {
        follower,
        api: control,
        credential,
    } = follow(&config, &upstream, embedding.token, &metrics).await?;
    let names = Names::new(follower);
    let (clients, address) = bind(config.listen).await?;
    let (operators, metrics_address) = bind(config.metrics_listen).await?;
    let logins = Logins::default();
    let anonymous = embedding
        .anonymous
        .map(|given| AnonymousLogin::new(given, &names, &upstream))
        .transpose()?;
    let advertised = config
        .advertise
        .clone()
        .unwrap_or_else(|| address.to_string());
    let shared = Arc::new(ListenerContext {
        node: Node::at(&advertised).ok_or(StartRefused::Advertise(advertised))?,
        metrics,
        fetch_sessions: FetchSessions::default(),
        share_sessions: Arc::default(),
        budgets: Budgets::new(config.inflight_bytes),
        draining: CancellationToken::new(),
        address,
        secure: tls.is_some(),
        serving: AtomicBool::new(true),
        broker_readiness: OnceLock::new(),
        names,
        lagging: Lagging::new(control.clone()),
        silence: Silence::default(),
        control,
        upstream,
        logins,
        anonymous,
        config,
    });
    let running = Running {
        shared,
        address,
        metrics_address,
        stop: CancellationToken::new(),
        connections: TaskTracker::new(),
        tasks: TaskTracker::new(),
    };
    running.spawn(clients, operators, tls);
    running.keep(credential);
    tracing::info!(%address, %metrics_address, "the Kafka listener is ready");
    Ok(running)
}

impl Running {
    /// The address that Kafka clients connect to.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of `/live`, `/ready` and `/metrics`.
    #[must_use]
    pub fn metrics_address(&self) -> SocketAddr {
        self.metrics_address
    }

    /// Makes `/ready` fail whenever the broker in the same process is not ready. Later calls are ignored.
    pub fn require_ready(&self, broker: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        self.shared
            .broker_readiness
            .get_or_init(|| Readiness(Box::new(broker)));
    }

    /// Stops reading requests, answers the pending ones and closes. Returns `true` if all were answered in time.
    pub async fn shutdown(self) -> bool {
        self.shared.serving.store(false, Ordering::Relaxed);
        self.shared.draining.cancel();
        self.connections.close();
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, self.connections.wait())
            .await
            .is_ok();
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        drained
    }

    fn spawn(&self, clients: TcpListener, operators: TcpListener, tls: Option<Arc<Tls>>) {
        let stop = &self.stop;
        let accepting = accept(
            clients,
            tls,
            Arc::clone(&self.shared),
            self.connections.clone(),
        );
        self.tasks.spawn(until(stop.clone(), accepting));
        let shared = Arc::clone(&self.shared);
        let stopped = stop.clone();
        self.tasks
            .spawn(monitoring::serve(operators, shared, stopped));
        self.tasks
            .spawn(until(stop.clone(), upkeep(Arc::clone(&self.shared))));
    }
}

impl Running {
    /// Spawns the task that renews the listener's credential, if it has a refresh token.
    fn keep(&self, credential: Option<Credential>) {
        let Some(credential) = credential else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let keeping = credential.keep(|event| shared.metrics.credential(event));
            until(stop, keeping).await;
        });
    }
}

impl ListenerContext {
    /// Checks whether the listener is ready for new clients. The error says why it is not.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        if !self.serving.load(Ordering::Relaxed) {
            return Err("the listener is shutting down".into());
        }
        if let Some(Readiness(check)) = self.broker_readiness.get() {
            check()?;
        }
        match self.names.state() {
            FollowerState::TooOld { why } => Err(why),
            // While it retries, the listener keeps serving from its copy of the catalogue.
            FollowerState::Following | FollowerState::Retrying { .. } => Ok(()),
        }
    }

    pub(crate) fn refresh_gauges(&self) {
        let free = self.budgets.free();
        let used = self.config.inflight_bytes.saturating_sub(free);
        self.metrics.inflight_bytes.set(used as f64);
        self.metrics
            .fetch_sessions
            .set(self.fetch_sessions.len() as f64);
        let ready = if self.readiness().is_ok() { 1.0 } else { 0.0 };
        self.metrics.ready.set(ready);
    }

    /// Returns the anonymous login, if one is set, the peer is this user on loopback, and the listener has no TLS.
    pub(crate) fn anonymous_for(&self, peer: SocketAddr) -> Option<Arc<SharedLogin>> {
        let near = peer.ip().to_canonical().is_loopback();
        let anonymous = self.anonymous.as_ref().filter(|_| near && !self.secure)?;
        let is_own = !felix_process::is_another_user(peer, self.address);
        is_own.then(|| anonymous.login(&self.names, &self.upstream))
    }
}

/// The current time, in Unix milliseconds.
pub(crate) fn now() -> TimeMs {
    TimeMs(felix_process::unix_ms())
}

async fn follow(
    config: &Config,
    upstream: &Upstream,
    token: Option<Held>,
    metrics: &Metrics,
) -> Result<Following, StartRefused> {
    let given = Given {
        token,
        token_file: config.node_token_file.clone(),
        refresh_token_file: config.node_refresh_token_file.clone(),
    };
    let (source, credential) = upstream.credential(given)?;
    let api = upstream
        .try_control(source)
        .map_err(|error| StartRefused::Endpoint(error.to_string()))?;
    let tell = |event| metrics.credential(event);
    let follower = Follower::start_with(api.clone(), credential.as_ref(), tell).await?;
    Ok(Following {
        follower,
        api,
        credential,
    })
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartRefused> {
    let refused = |source| StartRefused::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(refused)?;
    let bound = listener.local_addr().map_err(refused)?;
    Ok((listener, bound))
}

async fn accept(
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    shared: Arc<ListenerContext>,
    connections: TaskTracker,
) {
    let open = Arc::new(Connections::default());
    let limits = ConnectionLimits {
        total: CONNECTIONS_MAX,
        per_address: shared.config.connections_per_ip,
        waiting: WAITING_MAX,
    };
    loop {
        let (stream, peer) = tokio::select! {
            () = shared.draining.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // The system is probably out of file descriptors or memory. Pause, so that other connections can
                    // close.
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        let Some(admitted) = open.admit(peer.ip().to_canonical(), limits) else {
            shared.metrics.connections_refused.increment(1);
            continue;
        };
        // Disable Nagle's algorithm, so that a small response does not wait for the previous one's TCP ack.
        let _ = stream.set_nodelay(true);
        let shared = Arc::clone(&shared);
        let tls = tls.clone();
        connections.spawn(async move {
            let checking = felix_process::http::is_port_check(&stream);
            if admitted.unless_evicted(checking).await != Some(false) {
                return;
            }
            shared.metrics.connections_total.increment(1);
            shared.metrics.connections.increment(1.0);
            let serving = serve(stream, peer, &admitted, tls, Arc::clone(&shared));
            admitted.unless_evicted(Box::pin(serving)).await;
            shared.metrics.connections.decrement(1.0);
        });
    }
}

async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    admitted: &Admitted,
    tls: Option<Arc<Tls>>,
    shared: Arc<ListenerContext>,
) {
    let Some(tls) = tls else {
        let greeting = shared
            .draining
            .run_until_cancelled(greets_with_tls(&stream));
        if greeting.await == Some(true) {
            shared.metrics.handshake_failures.increment(1);
            tracing::warn!(%peer, "a client speaks TLS to a listener without tls_cert");
            return;
        }
        connection::serve(stream, peer, admitted, shared).await;
        return;
    };
    let shaken = tokio::time::timeout(
        AUTHENTICATION_TIMEOUT,
        TlsAcceptor::from(tls.get()).accept(stream),
    );
    let Some(shaken) = shared.draining.run_until_cancelled(shaken).await else {
        return;
    };
    match shaken {
        Ok(Ok(stream)) => connection::serve(stream, peer, admitted, shared).await,
        Ok(Err(error)) => {
            shared.metrics.handshake_failures.increment(1);
            tracing::debug!(%peer, %error, "a TLS handshake failed");
        }
        Err(_) => shared.metrics.handshake_failures.increment(1),
    }
}

/// Whether the first byte starts a TLS handshake. A Kafka request that began with this byte would be over the size
/// limit.
async fn greets_with_tls(stream: &TcpStream) -> bool {
    let mut first = [0];
    let peeked = tokio::time::timeout(AUTHENTICATION_TIMEOUT, stream.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(1))) && first == [TLS_HANDSHAKE]
}

async fn upkeep(shared: Arc<ListenerContext>) {
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        shared.metrics.export.upkeep();
    }
}

async fn until(stop: CancellationToken, work: impl Future<Output = ()>) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
    }
}
