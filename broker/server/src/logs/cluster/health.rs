//! Measures this broker's replicas, for `/metrics` and for the control plane.

use std::sync::atomic::Ordering;

use felix_meta::health::{Fault, ShardReport};
use felix_meta::{BrokerId, ShardChange};
use felix_replication::{COMPARE_EVERY, Compared, MemberId};

use super::report::{Outage, Survey};
use super::{Cluster, NotServed, Role, ShardKey};
use crate::logs::registry::spec::Spec;
use crate::logs::registry::{OpenShard, Registry};
use crate::metrics::{Metrics, as_gauge};

/// A shard's size is reported again when it has changed by a quarter. A decrease must also exceed this many MiB, so
/// that retention on small shards does not trigger reports.
const SHRINK_STEP_MIB: u32 = 16;

impl<S: Spec> Registry<S> {
    /// Why a shard that is assigned to this broker is not fully served.
    pub(crate) fn outage(&self, id: &S::Id, key: &ShardKey) -> Option<Outage> {
        let cluster = self.cluster();
        let store = &self.store;
        let Some(handle) = self.get(id) else {
            return Some((Fault::TakingOver, String::new()));
        };
        let spec = handle.spec();
        let role = match self.role(&spec, key.shard) {
            Ok(role) => role,
            Err(why @ (NotServed::CutOff | NotServed::Outdated)) => {
                return Some((Fault::Failed, why.to_string()));
            }
            Err(_) => return Some(cluster.takeover_outage(key)),
        };
        spec.sync()?;
        if role == Role::Alone && !store.corrupt().is_empty() {
            for log in S::logs(self, &spec, key.shard).unwrap_or_default() {
                if let Some(damage) = store.corrupt().get(&log.directory) {
                    return Some((Fault::Damaged, damage.clone()));
                }
            }
        }
        if let Some(actor) = handle.open_actor(key.shard) {
            for log in [actor.log(), actor.group_log()].into_iter().flatten() {
                if let Some(damage) = log.reader().damage() {
                    return Some((Fault::Damaged, damage.to_string()));
                }
                if log.has_failed() {
                    return Some((Fault::Failed, "a write failed".to_owned()));
                }
            }
        } else if let Some(error) = handle.open_failure(key.shard) {
            return Some((Fault::Failed, error));
        }
        let catalogue = cluster.catalogue.current();
        // Internal streams never count as full, because group positions and transaction decisions
        // are written even on a full disk.
        let is_full =
            store.refuses_records(key.assignment(&catalogue)?) && !key.resource.is_internal();
        is_full.then(|| (Fault::Full, String::new()))
    }

    /// Reports shard sizes and the progress of moves to the control plane.
    pub(crate) fn report_shards(&self) {
        let cluster = self.cluster();
        if !cluster.reaches_control_plane() {
            return;
        }
        let catalogue = cluster.catalogue.current();
        for OpenShard {
            handle,
            shard,
            actor,
        } in self.open_shards_of(|spec| spec.sync().is_some())
        {
            let key = handle.spec().key(shard);
            let Some((assignment, log)) = key.assignment(&catalogue).zip(actor.log()) else {
                continue;
            };
            let mib = u32::try_from(log.reader().bytes() >> 20).unwrap_or(u32::MAX);
            let step = if mib < assignment.mib {
                SHRINK_STEP_MIB
            } else {
                0
            };
            if mib.abs_diff(assignment.mib) > step.max(assignment.mib / 4) {
                cluster.ask(&key, assignment.generation, ShardChange::Measured { mib });
            }
            if assignment.moving.is_some()
                && assignment.members().count() > assignment.replicas.len()
            {
                let marks = actor.marks();
                // A new replica copies only the records on disk, and none from the history store.
                let first = marks.start.max(log.reader().start());
                let records = marks.committed.0.saturating_sub(first.0).max(1);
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
    /// Compares the logs that this broker leads with their followers' copies, and reports differences. Never returns.
    pub(crate) async fn compare_replicas(&self, metrics: &Metrics) {
        let report = |result: Compared| match result {
            Compared::Equal(batches) => metrics.compared.increment(batches as u64),
            Compared::Diverged {
                log,
                offset,
                followers,
            } => {
                metrics.diverged.increment(1.0);
                self.followers
                    .lock()
                    .diverged
                    .insert(log.clone(), followers.clone());
                let catalogue = self.catalogue.current();
                let name = |id: &MemberId| {
                    let broker = catalogue.cluster().broker(BrokerId(id.0))?;
                    Some(broker.spec.node_id.as_str())
                };
                let followers: Vec<_> = followers.iter().filter_map(name).collect();
                tracing::error!(
                    %log, %offset, ?followers,
                    "replicas hold different records; if most copies agree, stop the broker whose copy differs, move that shard's directory out of its data directory, and start it again"
                );
            }
            Compared::Resolved(log) => {
                metrics.diverged.decrement(1.0);
                self.followers.lock().diverged.remove(&log);
                tracing::info!(%log, "the replicas agree again, or this broker no longer leads them");
            }
        };
        self.replicas.compare(COMPARE_EVERY, report).await;
    }

    pub(crate) fn measure(&self, survey: &Survey, metrics: &Metrics) {
        let catalogue = self.catalogue.current();
        let cluster = catalogue.cluster();
        let count = |wanted: fn(&ShardReport) -> bool| {
            survey.exceptions.iter().filter(|it| wanted(it)).count() as u64
        };
        let under_replicated = count(|shard| !shard.copies.is_empty());
        let not_served = count(|shard| shard.fault.is_some_and(|fault| fault != Fault::Full));
        let load = cluster.load(self.me);
        metrics.led.set(load.leaders);
        metrics
            .followed
            .set(load.replicas.saturating_sub(load.leaders));
        metrics.under_replicated.set(as_gauge(under_replicated));
        metrics
            .unavailable
            .set(as_gauge(not_served + survey.leaderless));
        metrics.lag.set(as_gauge(survey.worst_lag));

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
        metrics.peer_refused.absolute(self.replicas.refused());
        let traffic = self.replicas.traffic();
        metrics.sent_bytes.absolute(traffic.sent);
        metrics.received_bytes.absolute(traffic.received);
    }
}
