//! The state that all HTTP handlers share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use felix_auth::fetch::HttpFetch;
use felix_auth::oidc::{Fetch, Verifier};
use felix_meta::health::ClusterHealth;
use felix_meta::{Command, Observed};
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;

use crate::audit::{AuditBuffer, Index, Note};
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
    /// Buffers audit records of events that change nothing, such as refusals and logins.
    pub(crate) audit_buffer: Arc<AuditBuffer>,
    /// Buffers the audit records of routine logins; see [`crate::request::mark_routine`].
    pub(crate) login_buffer: Arc<AuditBuffer>,
    /// Maps each audit line to its ledger revision.
    pub(crate) index: Arc<Index>,
    /// This process's Raft member, if the ledger uses Raft. Weak, so that it does not keep the ledger open.
    pub(crate) member: Option<Weak<Core>>,
    /// Cancelled when shutdown begins. Long polls then return at once.
    pub(crate) stopping: CancellationToken,
    /// Verifies tokens from identity providers.
    pub(crate) verifier: Verifier,
    /// Fetches the providers' discovery documents and keys.
    pub(crate) fetch: Arc<HttpFetch>,
    /// Slows down addresses that fail to authenticate.
    pub(crate) throttle: Throttle,
    /// Held while this instance catches up for a token with an unknown signing key.
    pub(crate) fetching_key: Arc<Mutex<()>>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    /// Wakes the task that repairs assignments and starts moves.
    pub(crate) placement_changed: Arc<Notify>,
    draining: Arc<AtomicBool>,
}

impl App {
    pub(crate) fn new(authority: Authority, config: Config) -> Self {
        // `Config::check` has already validated these values.
        let roots = config.oidc_roots().unwrap_or_default();
        let fetch = Arc::new(HttpFetch::trusting(config.oidc_addresses(), roots));
        let algorithms = config.oidc_algorithms().unwrap_or_default();
        Self {
            verifier: Verifier::new(Arc::clone(&fetch) as Arc<dyn Fetch>, algorithms),
            fetch,
            throttle: Throttle::default(),
            fetching_key: Arc::default(),
            authority,
            config: Arc::new(config),
            stats: Arc::default(),
            audit_buffer: Arc::default(),
            login_buffer: Arc::new(AuditBuffer::for_routine_logins()),
            index: Arc::default(),
            member: None,
            heartbeats: Arc::default(),
            placement_changed: Arc::default(),
            stopping: CancellationToken::new(),
            draining: Arc::default(),
        }
    }

    pub(crate) fn with_member(self, member: Option<&Arc<Core>>) -> Self {
        Self {
            member: member.map(Arc::downgrade),
            heartbeats: Arc::new(member.map(Heartbeats::of_member).unwrap_or_default()),
            ..self
        }
    }

    /// Audits an event of the current request that changes nothing.
    pub(crate) fn audit(&self, note: Note<'_>) {
        match crate::request::is_routine() {
            true => self.login_buffer.note(note),
            false => self.audit_buffer.note(note),
        }
    }

    /// Writes all buffered audit records.
    pub(crate) async fn flush_audit(&self) {
        self.audit_buffer.write(&self.authority).await;
        self.login_buffer.write(&self.authority).await;
    }

    /// Executes a command that creates streams or caches. Their shards avoid full disks.
    pub(crate) async fn create(
        &self,
        command: Command,
    ) -> Result<Option<felix_meta::Event>, crate::authority::WriteFailed> {
        let command = self.with_default_sync(command);
        let observed = self.observed();
        // Observing walks every shard, so skip it while it would change nothing.
        if observed.room_mib.values().any(|room| *room == 0) {
            self.authority.submit_observing(command, observed).await
        } else {
            self.authority.submit(command).await
        }
    }

    /// Fills in the configured default `sync` mode for new streams and caches that specify none. Existing streams and
    /// caches are skipped. Their mode may differ from the default, and filling it in would then make a repeated create
    /// request fail as a conflict.
    fn with_default_sync(&self, mut command: Command) -> Command {
        if let Command::CreateResources {
            tenant_id,
            namespace,
            streams,
            caches,
        } = &mut command
        {
            let tenant = tenant_id.as_str();
            let namespace = namespace.as_str();
            let catalogue = self.authority.catalogue();
            let sync = self.config.durable_fsync_mode;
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

    /// Returns each live broker's free disk space and progress counter; see [`Heartbeats::observed`].
    pub(crate) fn observed(&self) -> Observed {
        self.heartbeats.observed(&self.authority)
    }

    /// Returns the cluster's health, built from the catalogue and the brokers' reports.
    pub(crate) fn health(&self) -> ClusterHealth {
        let mut health = self.heartbeats.reports.health(&self.authority);
        health.observe(&self.observed());
        health
    }

    /// Drops all shared state except the `Authority`, and returns that.
    pub(crate) fn into_authority(self) -> Authority {
        self.authority
    }

    /// Whether load balancers should send requests here.
    pub(crate) fn is_ready(&self) -> bool {
        self.authority.is_healthy() && !self.is_draining()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Marks this control plane as not ready. It keeps serving requests.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }
}
