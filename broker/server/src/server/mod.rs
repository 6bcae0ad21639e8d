//! Starts a broker, runs its background tasks, drains it and stops it.

mod admin;
mod backup_ends;
pub(crate) mod backup_routes;
mod cluster;
mod file_limit;
mod file_times;
mod follow;
mod history_store;
mod own_problems;
mod periodic;
mod refused;
mod resources;
mod restore;
pub(crate) mod shard_copy;
mod storage;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use felix_controlplane_client::{CredentialEvent, Held};
use felix_journal::{DataDir, Journal, JournalOptions, RealDisk};
use felix_model::{ClusterId, NodeId};
use felix_store::Keys;
use parking_lot::Mutex;
use quinn::{Endpoint, VarInt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::follow::follow_changes;
pub use self::own_problems::OwnProblems;
pub use self::refused::StartRefused;
use crate::config::{Config, ConfigRefused};
use crate::limits::DRAIN_TIMEOUT;
use crate::logs::cache::Caches;
use crate::logs::coordinator::Coordinators;
use crate::logs::log::Store;
use crate::logs::stream::Streams;
use crate::logs::transactions::Transactions;
use crate::metrics::Metrics;
use crate::operations::catalogue::Names;
use crate::operations::fair_queue::FairQueue;
use crate::operations::groups::limits;
use crate::operations::groups::queue_metrics::QueueMetrics;
use crate::operations::quotas::{self, Quotas};
use crate::operations::shared::BrokerContext;
use crate::operations::subscribe::subscriptions::Subscriptions;
use crate::protocol::service::Service;
use crate::protocol::tunnels::ClientTunnels;
use crate::transport::in_process::InProcess;
use crate::transport::tls::{ClientRoots, Identity, ServerConfigs, TlsRefused};
use crate::transport::{listen, tcp, tunnel};

/// Extra options for a process that embeds a broker.
#[derive(Debug, Default)]
pub struct Embedding {
    /// The certificate to show, in place of the one the configuration names.
    pub identity: Option<Identity>,
    /// The token for the control plane. It overrides the configured file. Without a refresh token, the embedding
    /// process must replace it before it expires.
    pub token: Option<Held>,
    /// The cluster name to write into a new data directory. An existing directory must have the same name.
    pub cluster: Option<String>,
}

/// A running broker. If it is dropped without [`Running::shutdown`], clients see a crash.
#[derive(Debug)]
pub struct Running {
    service: Arc<Service>,
    shared: Arc<BrokerContext>,
    endpoints: Vec<Endpoint>,
    address: SocketAddr,
    metrics_address: SocketAddr,
    stop: CancellationToken,
    /// Stops the heartbeats, so that other brokers take over.
    stop_heartbeats: CancellationToken,
    tasks: TaskTracker,
    connections: TaskTracker,
    data_dir: DataDir,
}

/// How a broker stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// Logs whose last records could not be flushed.
    pub unflushed_logs: usize,
    /// Whether every accepted request was answered before the deadline.
    pub drained: bool,
}

/// Starts a broker from its configuration.
///
/// # Errors
/// [`StartRefused`] says what to change.
pub async fn start(config: Config, embedding: Embedding) -> Result<Running, StartRefused> {
    start_boxed(config, embedding).await
}

/// The future is boxed so that it is compiled once, here. A plain `async fn` is compiled in every crate that awaits it.
#[inline(never)]
fn start_boxed(
    config: Config,
    embedding: Embedding,
) -> Pin<Box<dyn Future<Output = Result<Running, StartRefused>> + Send>> {
    Box::pin(launch(config, embedding))
}

async fn launch(config: Config, embedding: Embedding) -> Result<Running, StartRefused> {
    config.check()?;
    let configs = server_configs(&config, embedding.identity)?;
    let history_keys = config.history_key_file.as_deref().map(Keys::load);
    let history_keys = history_keys
        .transpose()
        .map_err(StartRefused::HistoryKeys)?;
    let metrics = Arc::new(Metrics::new());
    let following = follow::follow(&config, embedding.token, &metrics).await?;
    cluster::may_join::check(&config, &following.follower).await?;
    let bad_name = |_| ConfigRefused::Conflict("node_id or the cluster's name is not a valid name");
    let node: NodeId = config.node_id.parse().map_err(bad_name)?;
    let cluster: ClusterId = embedding
        .cluster
        .as_deref()
        .unwrap_or("felix")
        .parse()
        .map_err(bad_name)?;
    let files = file_limit::raise();
    let (data_dir, journal) = open_journal(&config.data_dir, &cluster, &node, files)?;
    let listen::Listening { address, quic, tcp } =
        listen::open(config.listen, &configs).map_err(|source| StartRefused::Listen {
            address: config.listen,
            source,
        })?;
    let admin = TcpListener::bind(config.metrics_listen)
        .await
        .map_err(|source| StartRefused::Listen {
            address: config.metrics_listen,
            source,
        })?;
    let metrics_address = admin.local_addr().map_err(|source| StartRefused::Listen {
        address: config.metrics_listen,
        source,
    })?;
    let port = address.port();
    let member = cluster::join::join(&config, &following, &journal, node, port, &metrics).await?;
    let follow::Following {
        api,
        follower,
        credential,
    } = following;
    // When the disk fills up, the writes in flight must fit into its reserved space.
    let inflight_bytes = journal.room().limit(config.inflight_bytes);
    let store = Store::new(
        journal,
        &config.data_dir,
        Arc::clone(&member.cluster),
        Arc::clone(&metrics),
    );
    let dialer = tunnel::dialer(&member.cluster);
    let shared = Arc::new(BrokerContext {
        coordinators: Coordinators::default(),
        transactions: Transactions::default(),
        peers: Box::new(ClientTunnels::new(&dialer, None)),
        caches: Caches::new(Arc::clone(&store), Arc::clone(&metrics)),
        shards: Streams::new(store, Arc::clone(&metrics)),
        queue: FairQueue::new(
            inflight_bytes,
            config.pub_queue_depth,
            Duration::from_millis(config.publish_queue_wait_timeout_ms),
        ),
        subscriptions: Subscriptions::default(),
        connections: Arc::default(),
        quotas: Quotas::new(config.publish_quota.clone()),
        storage: Mutex::default(),
        stuck_transactions: Mutex::default(),
        disk: Mutex::default(),
        port,
        leaving: CancellationToken::new(),
        draining: AtomicBool::new(false),
        config,
        metrics,
        queue_metrics: QueueMetrics::default(),
        names: Names::new(follower),
    });
    quotas::apply_to_streams(&shared);
    limits::start(&shared);
    let admin_api = api.clone();
    let backups = backup_routes::router(&shared, api.clone());
    let running = Running {
        stop_heartbeats: CancellationToken::new(),
        service: Service::new(Arc::clone(&shared), dialer),
        endpoints: quic,
        address,
        metrics_address,
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
        connections: TaskTracker::new(),
        shared,
        data_dir,
    };
    running.until_stopped(storage::run(Arc::clone(&running.shared), api.clone()));
    let shared = Arc::clone(&running.shared);
    running.until_stopped(async move {
        Box::pin(history_store::run(
            &shared,
            &api,
            &history_keys.unwrap_or_default(),
        ))
        .await;
    });
    running.accept_clients(configs, tcp, files, backups);
    running.spawn(admin, admin_api);
    let membership = member.run(Arc::clone(&running.shared));
    let stop_heartbeats = running.stop_heartbeats.clone();
    running
        .tasks
        .spawn(stop_heartbeats.run_until_cancelled_owned(membership));
    running.until_stopped(cluster::isolation::shed_clients(Arc::clone(
        &running.shared,
    )));
    running.until_stopped(tunnel::accept(Arc::clone(&running.service)));
    if let Some(credential) = credential {
        running.until_stopped(credential.keep(running.renewal_counter()));
    }
    tracing::info!(%address, %metrics_address, "the broker is ready");
    Ok(running)
}

fn server_configs(config: &Config, given: Option<Identity>) -> Result<ServerConfigs, TlsRefused> {
    let clients = config.tls_client_ca.as_deref();
    let clients = clients.map(|file| ClientRoots::read(file, config.tls_require_cert));
    let clients = clients.transpose()?;
    let window = config.subscriber_egress_max_bytes;
    match (given, &config.tls_cert, &config.tls_key) {
        (Some(identity), _, _) => ServerConfigs::new(&identity, clients, window),
        (None, Some(cert), Some(key)) => ServerConfigs::from_files(cert, key, clients, window),
        (None, _, _) => {
            tracing::warn!(
                "no certificate is configured; clients must trust the self-signed one made for this run"
            );
            ServerConfigs::new(&Identity::self_signed()?, clients, window)
        }
    }
}

fn open_journal(
    directory: &Path,
    cluster: &ClusterId,
    node: &NodeId,
    files: usize,
) -> Result<(DataDir, Arc<Journal>), StartRefused> {
    let disk: Arc<dyn felix_journal::Disk> = Arc::new(RealDisk);
    let data_dir = DataDir::open(disk.as_ref(), directory, cluster, node)?;
    let options = JournalOptions::for_file_limit(files).with_cores(crate::cores::count());
    let journal = Journal::start(disk, directory, options)?;
    journal.room().keep_ballast();
    Ok((data_dir, Arc::new(journal)))
}

impl Running {
    /// The transport for clients in this process.
    #[must_use]
    pub fn in_process(&self) -> InProcess {
        InProcess::new(Arc::clone(&self.service))
    }

    /// The address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of `/ready` and `/metrics`.
    pub fn metrics_address(&self) -> SocketAddr {
        self.metrics_address
    }

    /// Returns a function that counts renewals of the token in the broker's metrics, for a process that renews it.
    pub fn renewal_counter(&self) -> impl Fn(CredentialEvent) + Send + Sync + use<> {
        let metrics = Arc::clone(&self.shared.metrics);
        move |event| metrics.credential(event)
    }

    /// Returns a function that says why the broker is not ready, as `/ready` does.
    pub fn readiness(&self) -> impl Fn() -> Result<(), String> + Send + Sync + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || {
            shared
                .upgrade()
                .ok_or("the broker has stopped")?
                .readiness()
        }
    }

    /// Makes the broker check all ports of the other hosts, for a cluster whose brokers run in `felix-host`.
    pub fn probe_host_ports(&self) {
        let cluster = self.shared.shards.cluster();
        cluster.is_on_hosts.store(true, Ordering::Relaxed);
    }

    /// A handle that reads the problems which this broker knows of itself.
    #[must_use]
    pub fn own_problems(&self) -> OwnProblems {
        OwnProblems(Arc::downgrade(&self.shared))
    }

    /// Shuts down gracefully. The broker hands its shards to other brokers, stops taking clients, answers the accepted
    /// requests and flushes its logs.
    pub async fn shutdown(self) -> Stopped {
        let cluster = self.shared.shards.cluster();
        Box::pin(cluster.hand_over_all()).await;
        self.shared.leaving.cancel();
        if cluster.reaches_another_broker() {
            cluster::linger::until_clients_have_left(cluster, &self.shared.connections).await;
        }
        self.shared.draining.store(true, Ordering::Relaxed);
        tracing::info!("draining");
        let answered = async {
            self.shared.queue.idle().await;
            cluster.forwarded.wait().await;
        };
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, answered).await.is_ok();
        let shared = &self.shared;
        let closing = tokio::time::timeout(DRAIN_TIMEOUT, async {
            shared.shards.close_all().await + shared.caches.close_all().await
        });
        let unflushed_logs = closing.await.unwrap_or(usize::MAX);
        let shared = Arc::clone(shared);
        let saving = tokio::task::spawn_blocking(move || {
            shared.save_single_copies();
            // Listing the losses has a side effect: it saves any that were found since the last report.
            shared.losses()
        });
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, saving).await;
        self.stop_heartbeats.cancel();
        cluster.replicas.stop().await;
        for endpoint in &self.endpoints {
            endpoint.close(VarInt::from_u32(0), b"shutting down");
        }
        self.shared.connections.close_all(b"shutting down");
        self.connections.close();
        // Wait only briefly, so that a stuck connection cannot keep the process from exiting.
        let _ = tokio::time::timeout(Duration::from_secs(2), self.connections.wait()).await;
        for endpoint in &self.endpoints {
            endpoint.wait_idle().await;
        }
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        Stopped {
            unflushed_logs,
            drained,
        }
    }

    /// Starts accepting clients. The TCP port is opened last, so that it cannot take a port that another of this
    /// broker's listeners needs.
    fn accept_clients(
        &self,
        configs: ServerConfigs,
        tcp: Option<TcpListener>,
        files: usize,
        backups: axum::Router,
    ) {
        let service = Arc::clone(&self.service);
        let tasks = self.connections.clone();
        let admission = listen::Admission::new(configs, service, tasks);
        for endpoint in &self.endpoints {
            self.tasks
                .spawn(listen::accept(endpoint.clone(), Arc::clone(&admission)));
        }
        match tcp.map_or_else(|| tcp::open(self.address), Ok) {
            Ok(listener) => {
                // Use at most a quarter of the file descriptors for sockets, because the logs may need the rest.
                let sockets = self.shared.config.connections.min(files / 4);
                let accepting = tcp::accept(listener, admission, sockets, backups);
                self.tasks.spawn(
                    self.shared
                        .leaving
                        .clone()
                        .run_until_cancelled_owned(accepting),
                );
            }
            Err(error) => {
                let address = self.address;
                tracing::warn!(%address, %error, "cannot listen on TCP, so only clients with UDP can connect");
            }
        }
    }

    fn spawn(&self, admin: TcpListener, api: felix_controlplane_client::Api) {
        let shared = Arc::clone(&self.shared);
        let stop = self.stop.clone();
        self.tasks.spawn(admin::serve(admin, shared, api, stop));
        self.start_periodic_tasks();
        for timers in [&self.shared.shards.timers, &self.shared.caches.timers].map(Arc::clone) {
            self.until_stopped(async move { timers.run().await });
        }
        let service = Arc::clone(&self.service);
        self.until_stopped(async move { follow_changes(&service).await });
    }

    /// Runs a task until it ends or the broker stops.
    fn until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
}
