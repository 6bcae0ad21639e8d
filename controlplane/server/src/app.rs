//! What every handler may use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use felix_auth::fetch::HttpFetch;
use felix_auth::oidc::{Fetch, Verifier};
use felix_meta::health::ClusterHealth;
use felix_meta::{Command, Observed};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::audit::{AuditBuffer, Index};
use crate::authority::Authority;
use crate::config::Config;
use crate::ledger::raft::Core;
use crate::liveness::Heartbeats;
use crate::stats::Stats;
use crate::throttle::Throttle;

/// Shared by all listeners of one control plane.
#[derive(Clone, Debug)]
pub(crate) struct App {
    pub(crate) authority: Authority,
    pub(crate) config: Arc<Config>,
    pub(crate) stats: Arc<Stats>,
    /// What is to be remembered and changes nothing.
    pub(crate) notebook: Arc<AuditBuffer>,
    /// Where each line of an audit is.
    pub(crate) index: Arc<Index>,
    /// The member of a raft ledger that this process is. Weak, because the ledger must be able to end.
    pub(crate) member: Option<Weak<Core>>,
    /// Set when the end begins; held requests are answered at once then.
    pub(crate) stopping: CancellationToken,
    /// Decides whom identity providers vouch for.
    pub(crate) verifier: Verifier,
    /// Gets what providers publish.
    pub(crate) fetch: Arc<HttpFetch>,
    /// Slows down who fails to prove who he is.
    pub(crate) throttle: Throttle,
    pub(crate) heartbeats: Arc<Heartbeats>,
    /// Wakes the task that repairs assignments and starts moves.
    pub(crate) placement_changed: Arc<Notify>,
    draining: Arc<AtomicBool>,
}

impl App {
    pub(crate) fn new(authority: Authority, config: Config) -> Self {
        // A configuration that got here was checked.
        let roots = config.oidc_roots().unwrap_or_default();
        let fetch = Arc::new(HttpFetch::trusting(config.oidc_addresses(), roots));
        let algorithms = config.oidc_algorithms().unwrap_or_default();
        Self {
            verifier: Verifier::new(Arc::clone(&fetch) as Arc<dyn Fetch>, algorithms),
            fetch,
            throttle: Throttle::default(),
            authority,
            config: Arc::new(config),
            stats: Arc::default(),
            notebook: Arc::default(),
            index: Arc::default(),
            member: None,
            heartbeats: Arc::default(),
            placement_changed: Arc::default(),
            stopping: CancellationToken::new(),
            draining: Arc::default(),
        }
    }

    pub(crate) fn with_member(self, member: Option<&Arc<Core>>) -> Self {
        let member = member.map(Arc::downgrade);
        Self { member, ..self }
    }

    /// Gives new streams and caches the configured `sync`. Repeating the creation of an existing one stays harmless.
    pub(crate) fn with_default_sync(&self, mut command: Command) -> Command {
        if let Command::CreateResources {
            tenant_id,
            namespace,
            streams,
            caches,
        } = &mut command
        {
            let (tenant, namespace) = (tenant_id.as_str(), namespace.as_str());
            let (catalogue, sync) = (self.authority.catalogue(), self.config.durable_fsync_mode);
            for spec in streams {
                if catalogue
                    .stream(tenant, namespace, spec.stream.as_str())
                    .is_none()
                {
                    spec.sync.get_or_insert(sync);
                }
            }
            for spec in caches {
                if catalogue
                    .cache(tenant, namespace, spec.cache.as_str())
                    .is_none()
                {
                    spec.sync.get_or_insert(sync);
                }
            }
        }
        command
    }

    /// See [`Heartbeats::observed`].
    pub(crate) fn observed(&self) -> Observed {
        self.heartbeats.observed(&self.authority)
    }

    /// The catalogue with everything that the brokers have reported.
    pub(crate) fn health(&self) -> ClusterHealth {
        let mut health = self.heartbeats.reports.health(&self.authority);
        health.observe(&self.observed());
        health
    }

    /// Lets go of everything else.
    pub(crate) fn into_authority(self) -> Authority {
        self.authority
    }

    /// Whether to send callers here.
    pub(crate) fn is_ready(&self) -> bool {
        self.authority.is_healthy() && !self.is_draining()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Marks this control plane as going away, while it still serves.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }
}
