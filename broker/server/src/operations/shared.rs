//! Holds the state that all requests share, and looks up streams and caches by name.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use felix_auth::{Action, Principal, Resource};
use felix_controlplane_client::FollowerState;
use felix_engine::groups::Totals;
use felix_meta::ResourceId;
use felix_meta::health::{DiskSpeed, StuckTransaction, StuckWork};
use felix_model::{CacheId, ShardIndex, StreamId, TenantId};
use felix_wire::error::{Code, Failure};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::catalogue::Names;
use super::fair_queue::FairQueue;
use super::forward::Tunnels;
use super::groups::queue_metrics::QueueMetrics;
use super::quotas::{Exceeded, Quotas, TenantUse};
use super::storage::Storage;
use super::subscribe::subscriptions::Subscriptions;
use crate::config::Config;
use crate::logs::cache::{CacheHandle, CacheSpec, Caches};
use crate::logs::cluster::Cluster;
use crate::logs::cluster::report::Survey;
use crate::logs::coordinator::Coordinators;
use crate::logs::disk::speed::DiskMonitor;
use crate::logs::registry::OpenShard;
use crate::logs::stream::{StreamHandle, Streams};
use crate::logs::transactions::Transactions;
use crate::metrics::{Metrics, as_gauge};
use crate::open_connections::OpenConnections;

const IS_RESTORING: &str = "is not restored yet; if its restore was interrupted, repeat it";

/// The state that all connections of a broker share.
#[derive(Debug)]
pub(crate) struct BrokerContext {
    pub(crate) config: Config,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queue_metrics: QueueMetrics,
    pub(crate) names: Names,
    pub(crate) shards: Arc<Streams>,
    pub(crate) caches: Arc<Caches>,
    pub(crate) queue: Arc<FairQueue>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) coordinators: Coordinators,
    pub(crate) transactions: Transactions,
    /// The tunnels for this broker's own calls. Set at start on a member of a cluster.
    pub(crate) peers: Box<dyn Tunnels>,
    pub(crate) connections: Arc<OpenConnections>,
    pub(crate) quotas: Quotas,
    pub(crate) storage: Mutex<Storage>,
    pub(crate) stuck_transactions: Mutex<Vec<StuckTransaction>>,
    pub(crate) disk: Mutex<DiskMonitor>,
    pub(crate) port: u16,
    /// Cancelled when the broker asks its clients to leave. The broker still serves the clients that remain connected.
    pub(crate) leaving: CancellationToken,
    pub(crate) draining: AtomicBool,
}

impl BrokerContext {
    /// A tenant's usage of this broker.
    pub(crate) fn used(&self, tenant: &TenantId) -> Arc<TenantUse> {
        self.quotas.of(tenant, &self.names.catalogue())
    }

    /// The number of copies of a stream or a cache.
    pub(crate) fn copies(&self, resource: &ResourceId) -> u64 {
        let catalogue = self.names.catalogue();
        let first = catalogue.cluster().assignment(resource, ShardIndex(0));
        first.map_or(1, |shard| shard.replicas.len() as u64)
    }

    /// The transactions and refused deletions that keep this broker from freeing space.
    pub(crate) fn stuck_work(&self) -> StuckWork {
        StuckWork {
            transactions: self.stuck_transactions.lock().clone(),
            deletion_error: self.shards.store.remote.deletion_error(),
        }
    }

    /// Counts an exceeded quota and converts it into an error.
    pub(crate) fn exceeded(&self, exceeded: Exceeded) -> Failure {
        match &exceeded {
            Exceeded::Configured { .. } => self.metrics.throttled.increment(1),
            Exceeded::Quota { .. } => self.metrics.quota_refused.increment(1),
        }
        exceeded.into()
    }

    pub(crate) fn draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Whether the broker can serve new clients. The error says why not.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        if self.leaving.is_cancelled() {
            return Err("draining".into());
        }
        if self.disk_speed().stall().is_some() {
            return Err("the disk is stalled".into());
        }
        let cluster = self.shards.cluster();
        if cluster.is_left_out() {
            return Err("cut off from the cluster".into());
        }
        if cluster.reachability.lock().is_blocked() {
            return Err("most brokers cannot connect to this one".into());
        }
        match &*self.names.follower().state().borrow() {
            // While the control plane is unreachable, the broker serves from its own copy of the catalogue.
            FollowerState::Following | FollowerState::Retrying { .. } => Ok(()),
            FollowerState::TooOld { why } => Err(format!("catalogue: {why}")),
        }
    }

    /// Looks up a stream's handle. `None` if the catalogue does not have the stream.
    pub(crate) async fn find(&self, id: &StreamId) -> Option<Arc<StreamHandle>> {
        Some(
            self.shards
                .handle(self.names.stream(id, &self.config).await?),
        )
    }

    /// Looks up a stream's handle.
    ///
    /// # Errors
    /// `not_found`, with any similar names that the principal may see.
    pub(crate) async fn stream(
        &self,
        id: &StreamId,
        principal: &Principal,
    ) -> Result<Arc<StreamHandle>, Failure> {
        match self.find(id).await {
            Some(handle) => Ok(handle),
            None => Err(self.missing(id, principal)),
        }
    }

    fn missing(&self, id: &StreamId, principal: &Principal) -> Failure {
        let tenant = id.tenant.as_str();
        let namespace = id.namespace.as_str();
        let visible = |stream: &str| {
            let resource = Resource::Stream {
                tenant,
                namespace,
                stream,
            };
            principal.allows(Action::StreamPublish, &resource)
                || principal.allows(Action::StreamSubscribe, &resource)
        };
        let catalogue = self.names.catalogue();
        let close = catalogue.close_streams(tenant, namespace, id.stream.as_str(), visible);
        let message = match catalogue.find_stream(tenant, namespace, id.stream.as_str()) {
            Err(missing) => missing.to_string(),
            Ok(found) if found.restoring && visible(id.stream.as_str()) => {
                format!("stream `{}` {IS_RESTORING}", id.stream)
            }
            Ok(_) => format!("no stream `{}`", id.stream),
        };
        not_found(message, &close)
    }

    /// Looks up a cache's handle.
    ///
    /// # Errors
    /// `not_found`, with any similar names that the principal may see.
    pub(crate) async fn cache(
        &self,
        id: &CacheId,
        principal: &Principal,
    ) -> Result<Arc<CacheHandle>, Failure> {
        let tenant = id.tenant.as_str();
        let namespace = id.namespace.as_str();
        let cache = id.cache.as_str();
        match self.names.cache(tenant, namespace, cache).await {
            Some(record) => Ok(self.caches.handle(CacheSpec::of(&record, &self.config))),
            None => Err(self.missing_cache(tenant, namespace, cache, principal)),
        }
    }

    fn missing_cache(
        &self,
        tenant: &str,
        namespace: &str,
        cache: &str,
        principal: &Principal,
    ) -> Failure {
        let visible = |cache: &str| {
            let resource = Resource::Cache {
                tenant,
                namespace,
                cache,
            };
            principal.allows(Action::CacheRead, &resource)
                || principal.allows(Action::CacheWrite, &resource)
        };
        let catalogue = self.names.catalogue();
        let close = catalogue.close_caches(tenant, namespace, cache, visible);
        let message = match catalogue.find_cache(tenant, namespace, cache) {
            Err(missing) => missing.to_string(),
            Ok(found) if found.restoring && visible(cache) => {
                format!("cache `{cache}` {IS_RESTORING}")
            }
            Ok(_) => format!("no cache `{cache}`"),
        };
        not_found(message, &close)
    }

    /// Reports the state of every stream and cache shard that this broker leads.
    pub(crate) fn survey(&self, cluster: &Cluster) -> Survey {
        cluster.survey(|key| match &key.resource {
            ResourceId::Stream(id) => self.shards.outage(id, key),
            ResourceId::Cache(id) => self.caches.outage(id, key),
        })
    }

    /// Checks whether another process removed or truncated the files of unreplicated shards. Blocking.
    pub(crate) fn watch_single_copies(&self) {
        self.shards.watch_single_copies();
        self.caches.watch_single_copies();
    }

    /// Saves the end offsets of the unreplicated logs. Blocking.
    pub(crate) fn save_single_copies(&self) {
        self.shards.store.save_single_copies();
    }

    /// The lines of `losses.txt`. Blocking.
    pub(crate) fn losses(&self) -> Vec<String> {
        self.shards.store.list_losses()
    }

    /// Whether this broker's disk is too full for new records.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.shards.store.journal.is_full()
    }

    pub(crate) fn disk_speed(&self) -> DiskSpeed {
        self.disk.lock().speed()
    }

    /// Samples the current values of the gauges.
    pub(crate) fn refresh_gauges(&self) {
        self.caches.refresh_gauges();
        self.shards.count_drops();
        super::transactions::hanging::measure(self);
        let metrics = &self.metrics;
        let cluster = self.shards.cluster();
        cluster.measure(&self.survey(cluster), metrics);
        metrics.clock_skew.set(crate::clock::skew().unwrap_or(0.0));
        metrics.flush_latency.set(self.disk_speed().latency());
        metrics.disk_full.set(u8::from(self.is_disk_full()));
        let paths = self.connections.measure();
        metrics.path_mtu.set(as_gauge(paths.mtu_bytes));
        metrics.path_black_holes.absolute(paths.black_holes);
        metrics.inflight_bytes.set(as_gauge(self.queue.in_use()));
        metrics.queued.set(as_gauge(self.queue.queued() as u64));
        metrics.shards_corrupt.set(as_gauge(
            self.shards.store.corrupt().len() as u64
                + self.shards.damaged()
                + self.caches.damaged(),
        ));
        let is_refused = self.stuck_work().deletion_error.is_some();
        metrics.history_deletion_refused.set(u8::from(is_refused));
        metrics.losses.set(as_gauge(self.losses().len() as u64));
        metrics
            .catalogue_revision
            .set(as_gauge(self.names.catalogue().revision().0));
        metrics
            .ready
            .set(if self.readiness().is_ok() { 1.0 } else { 0.0 });
        let totals = group_totals(self);
        metrics.groups.set(as_gauge(totals.groups));
        metrics.group_lag.set(as_gauge(totals.lag));
        metrics.group_in_flight.set(as_gauge(totals.in_flight));
        metrics.group_owed.set(as_gauge(totals.owed));
        metrics
            .group_dead_letters
            .set(as_gauge(totals.dead_letters));
        metrics.group_trimmed.set(as_gauge(totals.trimmed));
        metrics.scheduled.set(as_gauge(totals.schedules));
        let store = &self.shards.store;
        metrics
            .free_bytes
            .set(as_gauge(store.journal.space().available));
    }
}

/// Sums over the groups of all open shards.
fn group_totals(shared: &BrokerContext) -> Totals {
    let mut sum = Totals::default();
    for OpenShard { actor, .. } in shared.shards.open_shards() {
        if let Some(groups) = actor.groups() {
            let totals = groups.totals();
            sum.groups += totals.groups;
            sum.lag += totals.lag;
            sum.in_flight += totals.in_flight;
            sum.owed += totals.owed;
            sum.dead_letters += totals.dead_letters;
            sum.waiting += totals.waiting;
            sum.trimmed += totals.trimmed;
            sum.schedules += totals.schedules;
        }
    }
    sum
}

fn not_found(mut message: String, close_matches: &[String]) -> Failure {
    if !close_matches.is_empty() {
        message += &format!("; did you mean `{}`?", close_matches.join("` or `"));
    }
    Failure::new(Code::NotFound, message)
}
