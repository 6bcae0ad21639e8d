//! Sends clients away from a broker that is cut off from its whole cluster.
//!
//! The broker's connections stay healthy, so its clients would otherwise keep waiting for shards that have moved. It
//! still accepts new connections, because it may be the only broker left.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::operations::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a broker must be isolated before it closes its connections, and how often it repeats that.
const PATIENCE: Duration = Duration::from_secs(8);

/// Closes the client connections whenever the broker has been isolated for `PATIENCE`. Runs until it is dropped.
pub(super) async fn shed_clients(shared: Arc<Shared>) {
    let Some(cluster) = shared.shards.cluster() else {
        return;
    };
    let (mut since, mut received) = (Instant::now(), 0);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_isolated = cluster.is_isolated().await;
        // Also check whether any bytes arrived. On an overloaded machine, the peers can seem silent at every check even
        // though they are still sending.
        let earlier = std::mem::replace(&mut received, cluster.replicas.traffic().received);
        if !is_isolated || earlier != received {
            since = Instant::now();
        } else if since.elapsed() > PATIENCE {
            tracing::warn!(
                "this broker can reach neither the control plane nor another broker; closing its client connections"
            );
            shared.shards.confirm_all();
            shared.caches.confirm_all();
            shared.connections.close_all(b"cut off from the cluster");
            since = Instant::now();
        }
    }
}
