//! Measures this broker's replicas, for `/metrics` and for the control plane.

use std::sync::atomic::Ordering;

use felix_meta::{BrokerId, ShardChange};
use felix_model::ShardIndex;
use felix_replication::{COMPARE_EVERY, Compared, FollowerState, MemberId};

use super::cluster::{Cluster, ShardKey};
use super::lock;
use super::registry::Registry;
use super::spec::{OpenShard, Spec};
use crate::metrics::{ReplicationMetrics, as_gauge};

/// A size is reported again when it has changed by a quarter, and by at least this.
const SIZE_STEP_MIB: u32 = 16;

impl<S: Spec> Registry<S> {
    /// Tells the control plane how large the shards are and how far their moves have come.
    pub(crate) fn report_shards(&self) {
        let Some(cluster) = self
            .cluster()
            .filter(|cluster| cluster.reaches_control_plane())
        else {
            return;
        };
        let catalogue = cluster.catalogue.current();
        for (handle, shard, actor) in self.open_shards_of(|spec| spec.sync().is_some()) {
            let key = handle.spec().key(shard);
            let Some((assignment, log)) = key.assignment(&catalogue).zip(actor.log()) else {
                continue;
            };
            let mib = u32::try_from(log.reader().bytes() >> 20).unwrap_or(u32::MAX);
            if mib.abs_diff(assignment.mib) > SIZE_STEP_MIB.max(assignment.mib / 4) {
                cluster.ask(&key, assignment.generation, ShardChange::Measured { mib });
            }
            if assignment.moving.is_some()
                && assignment.members().count() > assignment.replicas.len()
            {
                let marks = actor.marks();
                let records = marks.committed.0.saturating_sub(marks.start.0).max(1);
                let health = cluster.replicas.health(&key.log("data"));
                let followers = health.into_iter().flat_map(|health| health.followers);
                let lag = followers.map(|follower| follower.lag).max();
                let copied = records.saturating_sub(lag.unwrap_or(0));
                let percent = (copied * 10 / records * 10) as u8;
                cluster.ask(&key, assignment.generation, ShardChange::Copied { percent });
            }
        }
    }
}

impl Cluster {
    /// Compares the logs that this broker leads with their followers, and raises the alarm. Never returns.
    pub(crate) async fn compare_replicas(&self, metrics: &ReplicationMetrics) {
        let report = |result: Compared| match result {
            Compared::Equal(batches) => metrics.compared.increment(batches as u64),
            Compared::Diverged {
                log,
                offset,
                followers,
            } => {
                metrics.diverged.increment(1.0);
                let catalogue = self.catalogue.current();
                let name = |id: &MemberId| {
                    let broker = catalogue.cluster().broker(BrokerId(id.0))?;
                    Some(broker.spec.node_id.as_str())
                };
                let followers: Vec<_> = followers.iter().filter_map(name).collect();
                tracing::error!(
                    %log, %offset, ?followers,
                    "replicas hold different records; if most copies agree, stop the broker with the odd one, move that shard's directory out of its data directory, and start it again"
                );
            }
            Compared::Resolved(log) => {
                metrics.diverged.decrement(1.0);
                tracing::info!(%log, "the replicas agree again, or this broker no longer leads them");
            }
        };
        self.replicas.compare(COMPARE_EVERY, report).await;
    }

    pub(crate) fn measure(&self, metrics: &ReplicationMetrics) {
        let catalogue = self.catalogue.current();
        let cluster = catalogue.cluster();
        let (mut under_replicated, mut unavailable, mut worst_lag) = (0, 0, 0);
        for (resource, placement) in cluster.placements() {
            for (shard, assignment) in (0..).map(ShardIndex).zip(&placement.shards) {
                if assignment.leader != self.me {
                    let is_member = assignment.members().any(|id| id == self.me);
                    unavailable += u64::from(is_member && !cluster.is_live(assignment.leader));
                    continue;
                }
                let key = ShardKey {
                    resource: resource.clone(),
                    incarnation: placement.incarnation,
                    shard,
                };
                unavailable += u64::from(self.role(&key).is_err());
                let mut others = assignment.members().filter(|id| *id != self.me);
                let mut is_short = others.any(|id| !self.reaches(id));
                if let Some(replicated) = lock(&self.state).shards.get(&key) {
                    let logs = replicated.logs.keys();
                    let logs = logs.filter_map(|log| self.replicas.health(log));
                    for follower in logs.flat_map(|health| health.followers) {
                        is_short |= follower.state != FollowerState::Current;
                        worst_lag = follower.lag.max(worst_lag);
                    }
                }
                under_replicated += u64::from(is_short);
            }
        }
        let load = cluster.load(self.me);
        metrics.led.set(load.leaders);
        metrics
            .followed
            .set(load.replicas.saturating_sub(load.leaders));
        metrics.under_replicated.set(as_gauge(under_replicated));
        metrics.unavailable.set(as_gauge(unavailable));
        metrics.lag.set(as_gauge(worst_lag));

        let peers = || cluster.brokers().filter(|broker| broker.id != self.me);
        let connected = peers().filter(|broker| self.reaches(broker.id));
        metrics.peers.set(as_gauge(peers().count() as u64));
        metrics
            .peers_connected
            .set(as_gauge(connected.count() as u64));
        metrics
            .takeovers
            .absolute(self.takeovers.load(Ordering::Relaxed));
        metrics
            .handovers
            .absolute(self.handovers.load(Ordering::Relaxed));
        let traffic = self.replicas.traffic();
        metrics.sent_bytes.absolute(traffic.sent);
        metrics.received_bytes.absolute(traffic.received);
    }
}
