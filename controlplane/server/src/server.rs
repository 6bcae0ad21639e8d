//! Starts, drains and stops a control plane.

use std::future::Future;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use felix_journal::DataDirRefused;
use felix_meta::http::{DevTokenSpec, InitializeAnswer, InitializeSpec, TokenAnswer};
use felix_model::TenantId;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::app::App;
use crate::authority::{Authority, StartFailed};
use crate::config::{Config, ConfigRefused, StorageBackend};
use crate::housekeeping;
use crate::http;
use crate::installation::Installation;
use crate::ledger::raft::peers::ServeFailed;
use crate::ledger::raft::{Core, RaftRefused};
use crate::ledger::{AddressRefused, MemoryLedger, PostgresRefused};
use crate::limits::DRAIN_TIME;
use crate::listeners::{ListenerTls, TlsRefused, certificates, serve};
use crate::liveness::time::follow_brokers;
use crate::placement;
use crate::storage;

/// Why a control plane did not start.
#[derive(Debug, thiserror::Error)]
pub enum RunFailed {
    /// The configuration is inconsistent.
    #[error(transparent)]
    Config(#[from] ConfigRefused),
    /// The data directory cannot be used.
    #[error("data directory {dir}: {detail}")]
    DataDir {
        /// The directory.
        dir: String,
        /// The error.
        detail: String,
    },
    /// The data directory belongs to another node or cluster, or is in use.
    #[error(transparent)]
    Refused(#[from] DataDirRefused),
    /// The database URL is invalid.
    #[error(transparent)]
    Address(#[from] AddressRefused),
    /// The ledger in a database cannot be opened.
    #[error(transparent)]
    Postgres(#[from] PostgresRefused),
    /// The raft ledger cannot be opened.
    #[error(transparent)]
    Raft(Box<RaftRefused>),
    /// The ledger cannot be read.
    #[error(transparent)]
    State(#[from] StartFailed),
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsRefused),
    /// An address cannot be bound.
    #[error("cannot listen on {address} for {what}: {source}")]
    Listen {
        address: SocketAddr,
        /// The listener's purpose.
        what: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl RunFailed {
    /// Whether another process holds one of the control plane's ports, or its data directory.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        if let Self::Raft(refused) = self
            && let RaftRefused::Serve(ServeFailed::Listen { source, .. }) = refused.as_ref()
        {
            return source.kind() == ErrorKind::AddrInUse;
        }
        matches!(self, Self::Refused(DataDirRefused::InUse { .. }))
            || matches!(self, Self::Listen { source, .. } if source.kind() == ErrorKind::AddrInUse)
    }
}

impl From<RaftRefused> for RunFailed {
    fn from(refused: RaftRefused) -> Self {
        Self::Raft(Box::new(refused))
    }
}

/// The addresses that a control plane has bound, with their actual ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub api: SocketAddr,
    /// Probes and metrics.
    pub metrics: SocketAddr,
    /// The bootstrap listener, if it is enabled.
    pub bootstrap: Option<SocketAddr>,
}

/// The refusal of an in-process call, with the code and message that an HTTP caller would get.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({code})")]
pub struct CallRefused {
    /// The code of the error body.
    pub code: &'static str,
    /// The message of the error body.
    pub message: String,
}

impl From<http::Refusal> for CallRefused {
    fn from(refusal: http::Refusal) -> Self {
        Self {
            code: refusal.code,
            message: refusal.message,
        }
    }
}

/// Mints development tokens, as the bootstrap listener would with `bootstrap_dev_tokens`. The control plane cannot
/// close its ledger until every `DevTokens` is dropped.
#[derive(Clone, Debug)]
pub struct DevTokens(App);

impl DevTokens {
    /// Mints a token.
    pub fn mint(&self, tenant: &TenantId, spec: &DevTokenSpec) -> Result<TokenAnswer, CallRefused> {
        Ok(http::dev_token(&self.0, tenant, spec)?)
    }
}

/// A running control plane. Dropping it stops it at once, and [`ControlPlane::shutdown`] stops it gracefully.
#[derive(Debug)]
pub struct ControlPlane {
    app: App,
    addresses: Addresses,
    listeners: JoinSet<()>,
    /// The task that answers health probes. It runs until the other listeners have stopped.
    probes: JoinHandle<()>,
    probes_end: DropGuard,
}

impl ControlPlane {
    /// Opens the ledger and serves on the configured addresses. Port 0 picks a free port.
    ///
    /// # Errors
    /// [`RunFailed`]. Nothing is left running.
    pub async fn start(config: Config) -> Result<Self, RunFailed> {
        config.check()?;
        let kind = config.backend();
        if kind == StorageBackend::Memory {
            tracing::warn!("the ledger is in memory: all metadata is lost when this process ends");
        }
        let opening = config.clone();
        // Opening the ledger reads and checks all of it, which would block a runtime thread for too long.
        let (authority, member) = tokio::task::spawn_blocking(move || {
            let storage::OpenLedger { ledger, member } = storage::open_with_member(&opening, kind)?;
            Ok::<_, RunFailed>((Authority::start(ledger)?, member))
        })
        .await
        .map_err(|error| StartFailed::Thread(error.to_string()))??;
        Box::pin(crate::transfer::finish_restore(
            &authority,
            &config.data_dir,
        ))
        .await?;
        Self::serve_boxed(config, authority, member).await
    }

    /// As [`ControlPlane::start`], but with an in-memory ledger. `data_dir` is not used.
    ///
    /// # Errors
    /// [`RunFailed`]. Nothing is left running.
    pub async fn start_ephemeral(config: Config) -> Result<Self, RunFailed> {
        config.check()?;
        let authority = Authority::start(Box::new(MemoryLedger::new()))?;
        Self::serve_boxed(config, authority, None).await
    }

    /// Returns the server's future in a box, so that its code is compiled only in this crate. A plain `async fn` would
    /// be compiled again in every crate that awaits it.
    #[inline(never)]
    fn serve_boxed(
        config: Config,
        authority: Authority,
        member: Option<Arc<Core>>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, RunFailed>> + Send>> {
        Box::pin(Self::serve(config, authority, member))
    }

    async fn serve(
        config: Config,
        authority: Authority,
        member: Option<Arc<Core>>,
    ) -> Result<Self, RunFailed> {
        let app = App::new(authority, config).with_member(member.as_ref());
        let ListenerTls {
            api: tls,
            bootstrap: bootstrap_tls,
        } = certificates(&app.config)?;
        let (api_listener, api_address) = listen(app.config.bind, "the API").await?;
        let (metrics_listener, metrics_address) =
            listen(app.config.metrics_bind, "metrics").await?;
        let bootstrap = match app.config.bootstrap_enabled {
            true => Some(listen(app.config.bootstrap_bind_addr, "bootstrap").await?),
            false => None,
        };
        let addresses = Addresses {
            api: api_address,
            metrics: metrics_address,
            bootstrap: bootstrap.as_ref().map(|(_, address)| *address),
        };
        if !api_address.ip().is_loopback() && tls.is_none() {
            tracing::warn!(address = %api_address, "the API is not encrypted and is reachable from other machines");
        }
        let mut listeners = JoinSet::new();
        let stop = || app.stopping.clone();
        let router = http::api_router(app.clone());
        listeners.spawn(serve(&app, "api", api_listener, tls, router, stop()));
        if let Some((listener, _)) = bootstrap {
            let router = http::bootstrap_router(app.clone());
            listeners.spawn(serve(
                &app,
                "bootstrap",
                listener,
                bootstrap_tls,
                router,
                stop(),
            ));
        }
        let status = http::status_router(app.clone());
        let probes_end = CancellationToken::new();
        let probes = serve(
            &app,
            "metrics",
            metrics_listener,
            None,
            status,
            probes_end.clone(),
        );
        let probes = tokio::spawn(probes);
        listeners.spawn(housekeeping::write_audit(app.clone()));
        listeners.spawn(housekeeping::expire_sessions(app.clone()));
        listeners.spawn(crate::audit::expire_rows(app.clone()));
        listeners.spawn(crate::rule_migration::run(app.clone()));
        listeners.spawn(placement::run(app.clone()));
        tracing::info!(
            api = %addresses.api,
            metrics = %addresses.metrics,
            bootstrap = addresses.bootstrap.map(tracing::field::display),
            "serving"
        );
        Ok(Self {
            app,
            addresses,
            listeners,
            probes,
            probes_end: probes_end.drop_guard(),
        })
    }

    /// Makes this process use the brokers' time while its own clock is far off. Call it only if the process has no broker,
    /// which would do so itself.
    pub fn follow_brokers_time(&mut self) {
        let app = self.app.clone();
        self.listeners.spawn(async move {
            let following = follow_brokers(&app.authority, &app.heartbeats);
            app.stopping.run_until_cancelled(following).await;
        });
    }

    /// Returns the bound addresses.
    #[must_use]
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The catalogue and its writer, for code in the same process.
    #[must_use]
    pub const fn authority(&self) -> &Authority {
        &self.app.authority
    }

    /// Gives a tenant its first key and administrators, as the bootstrap listener would.
    ///
    /// # Errors
    /// [`CallRefused`], with code `already_initialized` if the tenant is already initialised.
    pub async fn initialize(
        &self,
        tenant: &TenantId,
        spec: InitializeSpec,
    ) -> Result<InitializeAnswer, CallRefused> {
        Ok(http::initialize(&self.app, tenant, spec).await?)
    }

    /// Mints a token, as the bootstrap listener would with `bootstrap_dev_tokens`.
    pub fn dev_token(
        &self,
        tenant: &TenantId,
        spec: &DevTokenSpec,
    ) -> Result<TokenAnswer, CallRefused> {
        self.dev_tokens().mint(tenant, spec)
    }

    /// Returns a handle that mints tokens, for a process that embeds this control plane.
    #[must_use]
    pub fn dev_tokens(&self) -> DevTokens {
        DevTokens(self.app.clone())
    }

    /// Returns a handle with which `felix-host` administers the installation.
    #[must_use]
    pub fn installation(&self) -> Installation {
        Installation(self.app.clone())
    }

    /// Writes the buffered audit events now instead of a few seconds later.
    pub async fn write_audit(&self) {
        self.app.flush_audit().await;
    }

    /// Reports not ready but keeps serving, so that load balancers send callers elsewhere.
    pub fn drain(&self) {
        self.app.drain();
    }

    /// Stops gracefully. Long polls return at once, and other requests get up to 25 s to finish.
    pub async fn shutdown(self) {
        self.app.drain();
        self.app.stopping.cancel();
        let Self {
            app,
            mut listeners,
            probes,
            probes_end,
            ..
        } = self;
        let ended = async {
            while listeners.join_next().await.is_some() {}
            drop(probes_end);
            let _ = probes.await;
            // Flush the audit buffer once more, because requests may have been refused after the audit task's last
            // write.
            app.flush_audit().await;
            app.into_authority().ended().await;
        };
        if tokio::time::timeout(DRAIN_TIME, ended).await.is_err() {
            tracing::warn!("shutdown timed out; requests in progress were cut off");
        }
    }

    /// Serves until `signal` completes, then drains and stops. A second `signal` skips the wait for load balancers to
    /// see that this instance is not ready.
    pub async fn run_until<F: Future<Output = ()>>(self, mut signal: impl FnMut() -> F) {
        signal().await;
        self.drain();
        let predrain = Duration::from_millis(self.app.config.shutdown_predrain_ms);
        tracing::info!(ms = self.app.config.shutdown_predrain_ms, "draining");
        tokio::select! {
            () = tokio::time::sleep(predrain) => {}
            () = signal() => {}
        }
        self.shutdown().await;
        tracing::info!("stopped");
    }
}

async fn listen(
    address: SocketAddr,
    what: &'static str,
) -> Result<(TcpListener, SocketAddr), RunFailed> {
    let failed = |source| RunFailed::Listen {
        address,
        what,
        source,
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let taken = listener.local_addr().map_err(failed)?;
    Ok((listener, taken))
}
