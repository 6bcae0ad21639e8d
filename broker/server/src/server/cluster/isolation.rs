//! Sends clients away from a broker that is cut off from its cluster, or whose disk hangs.
//!
//! The broker's connections stay healthy, so its clients would otherwise keep waiting for shards that have moved. It
//! still accepts new connections, because it may be the only broker left.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use felix_replication::MemberId;
use tokio::time::{sleep, timeout};

use crate::logs::cluster::Cluster;
use crate::operations::shared::BrokerContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a broker must be isolated before it closes its connections, and how often it repeats that.
const PATIENCE: Duration = Duration::from_secs(8);

/// How long a broker tries to fetch a revision that its peers have.
const CATCH_UP_TIME: Duration = Duration::from_secs(4);

/// Runs until it is dropped.
pub(in crate::server) async fn shed_clients(shared: Arc<BrokerContext>) {
    let cluster = shared.shards.cluster();
    let mut since = Instant::now();
    let mut received = 0;
    let mut was_stuck = false;
    let mut led_before_stall = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_left_behind = is_left_behind(cluster).await;
        let is_isolated = !is_left_behind && cluster.is_isolated().await;
        // Also check whether any bytes arrived. On an overloaded machine, the peers can seem silent at every check even
        // though they are still sending.
        let earlier = std::mem::replace(&mut received, cluster.replicas.traffic().received);
        let is_isolated = is_isolated && earlier == received;
        cluster
            .is_cut_off
            .store(is_isolated || is_left_behind, Ordering::Relaxed);
        if !is_isolated {
            since = Instant::now();
        } else if since.elapsed() > PATIENCE {
            close_connections(&shared);
            since = Instant::now();
        }
        let led = cluster
            .catalogue
            .current()
            .cluster()
            .load(cluster.me)
            .leaders;
        let disk = shared.disk_speed();
        if disk.stalled_seconds == 0 {
            led_before_stall = led;
        }
        // If all disks stall at once, no shard moves, and clients gain nothing by leaving.
        let is_stuck = is_left_behind || (disk.stall().is_some() && led < led_before_stall);
        // Only once, because such a broker may still serve some shards.
        if !std::mem::replace(&mut was_stuck, is_stuck) && is_stuck {
            close_connections(&shared);
        }
    }
}

/// Whether a peer has a newer catalogue that this broker cannot fetch.
async fn is_left_behind(cluster: &Cluster) -> bool {
    let mut changes = cluster.catalogue.watch();
    let catalogue = Arc::clone(&changes.borrow_and_update());
    let is_behind = catalogue.cluster().brokers().any(|broker| {
        let announced = cluster.replicas.announced(MemberId(broker.id.0));
        announced.is_some_and(|(revision, at)| {
            revision > catalogue.revision().0 && at.elapsed() < CATCH_UP_TIME
        })
    });
    let catch_up = async {
        // After the control plane was restored, a higher revision can be the older one.
        if !cluster.refresh().await {
            let _ = changes.changed().await;
        }
    };
    is_behind
        && timeout(CATCH_UP_TIME, catch_up).await.is_err()
        && cluster.catalogue.current().position() == catalogue.position()
}

fn close_connections(shared: &BrokerContext) {
    let reason = shared.readiness().err().unwrap_or_default();
    tracing::warn!(
        reason,
        "this broker cannot serve; closing its client connections"
    );
    shared.shards.confirm_all();
    shared.caches.confirm_all();
    shared.connections.close_all(reason.as_bytes());
}
