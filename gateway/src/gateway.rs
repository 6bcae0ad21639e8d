//! Starts, serves, drains and stops a gateway.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use felix_process::http::{Event, Limits, Listener};
use felix_process::text;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::app::{App, AppState};
use crate::auth::{Auth, AuthRefused};
use crate::config::{Config, ConfigRefused};
use crate::console::{LocalConsole, LocalUser};
use crate::http;
use crate::limits::{
    CONNECTIONS_MAX, CONNECTIONS_PER_SESSION, DRAIN_TIMEOUT, HEADERS_MAX, SWEEP_INTERVAL,
    UPKEEP_INTERVAL,
};
use crate::metrics::Metrics;
use crate::pages::Pages;
use crate::rooms::Rooms;
use crate::scope::buckets::PrincipalRates;
use crate::scope::{Scope, ScopeRefused, SharedStreams};
use crate::upstream::reach::{Reach, RootsRefused};
use crate::upstream::shard_count::ShardCounts;

/// Extra inputs from a process that embeds the gateway.
#[derive(Debug, Default)]
pub struct Embedding {
    /// The text of the scope file. If set, it is used instead of the configured `scope_file`.
    pub scope: Option<String>,
    /// Files to serve when the configuration names no directory.
    pub pages: Option<Pages>,
}

/// Why a gateway did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartRefused {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigRefused),
    /// Authentication could not be set up.
    #[error(transparent)]
    Auth(#[from] AuthRefused),
    /// The scope file cannot be read.
    #[error("scope_file: {}: {source}", path.display())]
    ScopeFile {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The scope file is invalid.
    #[error("the scope file is invalid: {0}")]
    Scope(#[from] ScopeRefused),
    /// The trusted roots cannot be loaded.
    #[error(transparent)]
    Roots(#[from] RootsRefused),
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// A running gateway. Dropping it without [`Running::shutdown`] looks like a crash to browsers.
#[derive(Debug)]
pub struct Running {
    app: App,
    address: SocketAddr,
    stop: CancellationToken,
    connections: TaskTracker,
    tasks: TaskTracker,
}

/// Starts a gateway from its configuration.
///
/// # Errors
/// [`StartRefused`] says what to change.
pub async fn start(config: Config, embedding: Embedding) -> Result<Running, StartRefused> {
    config.check(true)?;
    start_boxed(config, embedding, None).await
}

/// Serves only the console, on 127.0.0.1, with the credentials of `user`. Port 0 picks a free port.
///
/// # Errors
/// When the port is taken, or the tenant's name is invalid.
pub async fn start_local_console(port: u16, user: LocalUser) -> Result<Running, StartRefused> {
    let config = Config {
        listen: SocketAddr::from(([127, 0, 0, 1], port)),
        tenant: user.tenant.clone(),
        namespace: user.namespace.clone(),
        console_writes: user.writes,
        oidc_issuer: String::new(),
        ..Config::default()
    };
    start_boxed(config, Embedding::default(), Some(user)).await
}

/// The body of [`start`]. The future is boxed so that it is compiled only in this crate; a plain `async fn` is
/// compiled in every crate that awaits it.
#[inline(never)]
fn start_boxed(
    config: Config,
    embedding: Embedding,
    user: Option<LocalUser>,
) -> Pin<Box<dyn Future<Output = Result<Running, StartRefused>> + Send>> {
    Box::pin(launch(config, embedding, user))
}

async fn launch(
    config: Config,
    embedding: Embedding,
    user: Option<LocalUser>,
) -> Result<Running, StartRefused> {
    let scope = Arc::new(read_scope(&config, embedding.scope)?);
    let auth = Auth::open(&config, scope.limits.trusted_proxies)?;
    let reach = Reach::read(&config, &auth.identity)?;
    let (listener, address) = bind(config.listen).await?;
    let mut console = auth.console(&config)?;
    console.local = user.map(|user| LocalConsole::new(user, address));
    let shared = AppState {
        metrics: Metrics::new(),
        principals: PrincipalRates::new(&scope.limits),
        rooms: Rooms::default(),
        at_ip: Arc::default(),
        of_person: Arc::default(),
        feeds: Arc::default(),
        shard_counts: ShardCounts::default(),
        watches: Arc::default(),
        beacons: Arc::default(),
        started: Instant::now(),
        reach,
        shared_streams: std::sync::OnceLock::new(),
        auth,
        console,
        draining: CancellationToken::new(),
        sessions: TaskTracker::new(),
        config,
    };
    let app = App::new(shared, scope);
    let running = Running {
        address,
        stop: CancellationToken::new(),
        connections: TaskTracker::new(),
        tasks: TaskTracker::new(),
        app: app.clone(),
    };
    let router = http::router(app.clone(), embedding.pages);
    running
        .connections
        .spawn(serve(listener, app.clone(), router));
    running.tasks.spawn(upkeep(app, running.stop.clone()));
    tracing::info!(%address, "the gateway is ready");
    Ok(running)
}

impl Running {
    /// The address that browsers connect to.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets pages use streams in addition to those in the scope file. Calls after the first are ignored.
    pub fn share_streams(&self, streams: impl SharedStreams + 'static) {
        self.app.shared_streams.get_or_init(|| Box::new(streams));
    }

    /// Stops accepting browsers, tells connected ones to reconnect elsewhere, and lets their writes finish.
    /// Returns `true` if all of them left in time.
    pub async fn shutdown(self) -> bool {
        self.app.draining.cancel();
        self.connections.close();
        self.app.sessions.close();
        let drained = async {
            self.connections.wait().await;
            self.app.sessions.wait().await;
        };
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_ok();
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        drained
    }
}

/// Serves browsers until the gateway drains.
async fn serve(tcp: TcpListener, app: App, router: axum::Router) {
    // Behind a proxy all connections come from one address, so they are not limited per address.
    let per_address = match (
        app.scope.limits.trusted_proxies,
        app.scope.limits.sessions_per_ip,
    ) {
        (0, sessions @ 1..) => sessions.saturating_mul(CONNECTIONS_PER_SESSION),
        _ => CONNECTIONS_MAX,
    };
    let limits = Limits {
        connections: CONNECTIONS_MAX,
        per_address,
        per_loopback_address: per_address,
        headers: HEADERS_MAX,
    };
    let tls = None;
    let stop = app.draining.clone();
    let count = move |event| match event {
        Event::Accepted => app.metrics.connections.increment(1),
        Event::Refused(_) => app.metrics.connections_refused.increment(1),
        Event::Closed(_) => {}
    };
    Listener { tcp, tls, limits }
        .serve(router, stop, count)
        .await;
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartRefused> {
    let refused = |source| StartRefused::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(refused)?;
    let bound = listener.local_addr().map_err(refused)?;
    Ok((listener, bound))
}

fn read_scope(config: &Config, embedded: Option<String>) -> Result<Scope, StartRefused> {
    let text = match (embedded, &config.scope_file) {
        (Some(text), _) => text,
        (None, Some(path)) => {
            let read = text::read(path, text::CONFIG_BYTES_MAX);
            read.map_err(|source| StartRefused::ScopeFile {
                path: path.clone(),
                source,
            })?
        }
        (None, None) => String::new(),
    };
    Ok(Scope::parse(&text)?)
}

async fn upkeep(app: App, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {
                app.metrics.export.upkeep();
                app.metrics.feeds.set((app.feeds.len() + app.watches.len()) as f64);
            }
            _ = sweeps.tick() => app.principals.sweep(app.uptime()),
        }
    }
}
