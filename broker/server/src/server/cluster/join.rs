//! Joins the cluster, and runs the tasks that keep this broker a member.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use felix_controlplane_client::{DiskState, Membership};
use felix_journal::{Disk, DiskError, Journal, data_dir, durable, spare};
use felix_meta::http::DiskSpace;
use felix_meta::{BrokerId, BrokerSpec, Registration, ResourceId, ShardRequest, Share};
use felix_model::{NodeId, Offset};
use felix_replication::{Event, LogId, Options, Replicas, Snapshots};
use tokio::sync::mpsc;

use super::report::send_reports;
use super::requests::send_requests;
use super::{port_probes, probes};
use crate::config::Config;
use crate::logs::cluster::{Cluster, Stalled};
use crate::metrics::Metrics;
use crate::operations::shared::BrokerContext;
use crate::server::file_times;
use crate::server::follow::Following;
use crate::server::refused::StartRefused;

/// The directory that holds the broker's peer key and its promises to reject older generations. It is inside the data
/// directory.
const DIRECTORY: &str = "replication";

/// The file with the peer key's fingerprint and the broker's id. It is needed if the control plane is restored from an
/// older backup.
const ID_FILE: &str = "broker-id";

/// A registered broker. Its heartbeats stop when this is dropped.
pub(in crate::server) struct Member {
    pub(in crate::server) cluster: Arc<Cluster>,
    membership: Membership,
    events: mpsc::UnboundedReceiver<(LogId, Event)>,
    requests: mpsc::UnboundedReceiver<ShardRequest>,
    stalled: mpsc::UnboundedReceiver<Stalled>,
}

/// Where a broker without `peer_listen` listens for other brokers.
const LOCAL_PEERS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Registers the broker, whose clients connect to `port`.
pub(in crate::server) async fn join(
    config: &Config,
    Following {
        api,
        follower,
        credential,
    }: &Following,
    journal: &Arc<Journal>,
    node_id: NodeId,
    port: u16,
    metrics: &Metrics,
) -> Result<Member, StartRefused> {
    let disk = journal.disk();
    let disk = disk.as_ref();
    let root = &config.data_dir;
    file_times::load(disk, root)?;
    let (event_sender, events) = mpsc::unbounded_channel();
    let replicas = Replicas::start(options(config, journal), event_sender).await?;
    // Before any shard opens, so that a wrong clock neither dates nor deletes anything.
    probes::compare_clocks(&replicas, &follower.current()).await;
    // A control plane in this process dated the token by the wrong clock, and would now refuse it.
    if let Some(credential) = credential
        .as_ref()
        .filter(|_| crate::clock::skew().is_some())
    {
        Box::pin(credential.renew_now(|event| metrics.credential(event))).await;
    }
    let id_file = root.join(DIRECTORY).join(ID_FILE);
    let id = remembered_id(disk, &id_file, replicas.fingerprint());
    let has_joined = id.is_some() && follower.current().cluster().is_formed();
    let is_empty =
        data_dir::logs(disk, root)?.is_empty() && data_dir::cache_logs(disk, root)?.is_empty();
    let spec = BrokerSpec {
        restored_share: restored_share(disk, root, has_joined)?,
        node_id,
        client_addr: config.advertised(port, None),
        peer_addr: config
            .peer_advertise
            .clone()
            .unwrap_or_else(|| replicas.address().to_string()),
        kafka_addr: config.kafka_advertise.clone(),
        zone: config.zone.clone(),
        // The peer key is created together with the stored replication state, so its fingerprint identifies the disk.
        disk_id: replicas.fingerprint().to_owned(),
        fingerprint: replicas.fingerprint().to_owned(),
        standalone_data: !is_empty,
    };
    let registration = Registration {
        broker_id: id,
        ..spec.into()
    };
    // Use weak references, so that the heartbeats do not keep the journal of a stopped broker open.
    let joined = Arc::new(OnceLock::new());
    let disk_state = {
        let (journal, joined) = (Arc::downgrade(journal), Arc::clone(&joined));
        move || disk_state(&journal, joined.get()).unwrap_or_default()
    };
    let membership =
        Membership::rejoin_with(api.clone(), registration, follower.clone(), disk_state)
            .await
            .map_err(StartRefused::Register)?;
    replicas.check_progress(membership.remembered_progress());
    replicas.enable_progress();
    replicas.use_lanes(crate::cores::sockets().into());
    let line = format!("{} {}", replicas.fingerprint(), membership.id());
    if id == Some(membership.id()) {
        spare::refresh(disk, &id_file, line.as_bytes());
    } else if let Err(error) = spare::replace(disk, &id_file, line.as_bytes()) {
        tracing::warn!(%error, "failed to save this broker's id");
    }
    follower.wait_for(membership.revision()).await;
    let (request_sender, requests) = mpsc::unbounded_channel();
    let (stalled_sender, stalled) = mpsc::unbounded_channel();
    let hold = Duration::from_millis(config.failover_hold_ms);
    let cluster = Cluster::new(
        replicas,
        membership.id(),
        follower.clone(),
        hold,
        request_sender,
        stalled_sender,
    );
    let cluster = Arc::new(cluster);
    joined.get_or_init(|| Arc::downgrade(&cluster));
    Ok(Member {
        cluster,
        membership,
        events,
        requests,
        stalled,
    })
}

/// The share of a divided backup that was restored into the data directory. It is forgotten once the broker has joined
/// the cluster that the shares founded.
fn restored_share(
    disk: &dyn Disk,
    root: &Path,
    has_joined: bool,
) -> Result<Option<Share>, DiskError> {
    let file = root.join(data_dir::RESTORED_SHARE);
    match durable::read(disk, &file)? {
        None => Ok(None),
        Some(_) if has_joined => durable::unlink(disk, &file).map(|()| None),
        Some(text) => serde_json::from_slice(&text)
            .map_err(|error| DiskError::new("read", &file, &error.into())),
    }
}

/// The disk's state for heartbeats. The progress counter is reported as 0 until the broker has
/// joined. Otherwise a heartbeat could overwrite the control plane's stored counter before the
/// broker has checked it.
fn disk_state(journal: &Weak<Journal>, joined: Option<&Weak<Cluster>>) -> Option<DiskState> {
    let space = journal.upgrade()?.space();
    let cluster = joined.and_then(Weak::upgrade);
    Some(DiskState {
        space: Some(DiskSpace {
            free_bytes: space.available,
            total_bytes: space.total,
        }),
        progress: cluster.map_or(0, |cluster| cluster.replicas.progress()),
    })
}

/// Reads the broker id that was saved for this peer key. A broker with a different key is a new member, and must not
/// claim the old id.
fn remembered_id(disk: &dyn Disk, file: &Path, fingerprint: &str) -> Option<BrokerId> {
    let is_damaged = |file: &[u8], spare: &[u8]| {
        spare::is_near(file, spare) || !file.starts_with(fingerprint.as_bytes())
    };
    let line = String::from_utf8(spare::read(disk, file, is_damaged).ok()??).ok()?;
    let id = line.strip_prefix(fingerprint)?.trim();
    id.parse().ok().map(BrokerId)
}

fn options(config: &Config, journal: &Arc<Journal>) -> Options {
    Options {
        dir: config.data_dir.join(DIRECTORY),
        listen: config.peer_listen.unwrap_or(LOCAL_PEERS),
        journal: Arc::clone(journal),
        disk: journal.disk(),
        snapshots: Arc::new(SnapshotFiles(journal.disk())),
        commit_deadline: Duration::from_millis(config.quorum_timeout_ms),
        clock: crate::clock::now,
    }
}

impl Member {
    /// Passes the replicas' events to their shards, and their requests to the control plane.
    pub(in crate::server) async fn run(mut self, shared: Arc<BrokerContext>) {
        let events = async {
            while let Some((log, event)) = self.events.recv().await {
                let Some(key) = self.cluster.on_event(&log, event) else {
                    continue;
                };
                match &key.resource {
                    ResourceId::Stream(id) => {
                        if let Some(handle) = shared.shards.get(id) {
                            shared.shards.reconcile(&handle, key.shard);
                        }
                    }
                    ResourceId::Cache(id) => {
                        if let Some(handle) = shared.caches.get(id) {
                            shared.caches.reconcile(&handle, key.shard);
                        }
                    }
                }
            }
        };
        let requests = send_requests(&self.cluster, &self.membership, self.requests);
        let comparison = self.cluster.compare_replicas(&shared.metrics);
        let stalled = self.cluster.resign_stalled(self.stalled);
        let space = self.cluster.watch_space(shared.shards.store.journal.room());
        tokio::join!(
            space,
            events,
            requests,
            send_reports(&self.cluster, &self.membership, &shared),
            stalled,
            comparison,
            probes::keep_probing(&self.cluster),
            port_probes::keep_probing(&self.cluster),
            self.cluster.keep_lease()
        );
    }
}

/// The snapshots beside a data log. Each can be rebuilt from the log.
#[derive(Debug)]
struct SnapshotFiles(Arc<dyn Disk>);

impl Snapshots for SnapshotFiles {
    fn discard(&self, directory: &Path, _from: Offset) -> Result<(), DiskError> {
        if directory == data_dir::group_log_beside(directory) {
            return Ok(());
        }
        for name in crate::logs::SNAPSHOT_FILES {
            let path = directory.with_file_name(name);
            if !self
                .0
                .open_read_only(&path)
                .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
            {
                durable::unlink(self.0.as_ref(), &path)?;
            }
        }
        Ok(())
    }
}
