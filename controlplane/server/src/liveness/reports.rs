//! Keeps the brokers' reports and progress counters, and shares them with the other instances.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_meta::health::{BrokerReport, ClusterHealth};
use felix_meta::{BrokerId, BrokerMode, BrokerRecord, Cluster, StorageReport, StorageUsage};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use crate::authority::Instance;
use crate::ledger::{PooledReport, ReportExchange};
use crate::limits::{REPORT_AGE_MAX, REPORT_ROUND};

/// The latest report of each broker. Reports are not durable.
#[derive(Debug, Default)]
pub(crate) struct Reports(Mutex<ReportsState>);

#[derive(Debug, Default)]
struct ReportsState {
    health: ClusterHealth,
    /// The sequence number of each broker's latest report, and when this instance learned of it.
    latest: BTreeMap<BrokerId, (u64, Instant)>,
    /// The reports that arrived here and were not yet shared with the other instances.
    unshared: BTreeMap<BrokerId, PooledReport>,
    /// The highest progress counter reported for each disk id. A broker increases its counter as it writes. Entries are
    /// kept even after the broker's reports expire.
    progress: BTreeMap<String, u64>,
    /// The agreed time in each broker's latest report, and when that arrived.
    times: BTreeMap<BrokerId, (Duration, Instant)>,
    /// Each broker's last report of its storage, and when that arrived.  Entries outlast the reports, because a broker
    /// that is down keeps its files.
    storage: BTreeMap<BrokerId, (StorageReport, Instant)>,
}

impl Reports {
    pub(crate) fn insert(&self, broker: BrokerId, report: BrokerReport) {
        let pooled = PooledReport {
            broker,
            sequence: report.sequence,
            json: serde_json::to_string(&report).unwrap_or_default(),
        };
        let mut state = self.lock();
        state.unshared.insert(broker, pooled);
        state.insert(broker, report);
    }

    /// Adds up what the brokers hold, without the one named `except`.
    pub(crate) fn storage(&self, cluster: &Cluster, except: Option<&str>) -> StorageReport {
        let mut sum = StorageReport::default();
        for (id, (report, at)) in &self.lock().storage {
            let counts = cluster.broker(*id).is_some_and(|broker| {
                broker.mode != BrokerMode::Removed && Some(broker.spec.node_id.as_str()) != except
            });
            if counts && at.elapsed() <= REPORT_AGE_MAX {
                sum.add(report);
                let age_ms = report
                    .age_ms
                    .saturating_add(at.elapsed().as_millis() as u64);
                sum.age_ms = sum.age_ms.max(age_ms);
            } else if counts {
                // Other brokers have taken over its shards, and report their history.
                for (tenant, namespace, StorageUsage { disk_bytes, .. }) in report.entries() {
                    let usage = sum.entry(tenant, namespace);
                    usage.disk_bytes = usage.disk_bytes.saturating_add(disk_bytes);
                }
            }
        }
        sum
    }

    pub(crate) fn note_progress(&self, broker: &BrokerRecord, progress: u64) {
        self.lock().note_progress(&broker.spec.disk_id, progress);
    }

    /// The highest progress counter received for a broker's disk, or 0.
    pub(crate) fn progress(&self, broker: &BrokerRecord) -> u64 {
        let known = self.lock().progress.get(&broker.spec.disk_id).copied();
        known.unwrap_or_default()
    }

    /// Returns the cluster's health, built from the newest catalogue and the reports that have not expired.
    pub(crate) fn health(&self, instance: &impl Instance) -> ClusterHealth {
        let ReportsState { health, latest, .. } = &mut *self.lock();
        health.follow(&instance.catalogue());
        for (broker, (_, at)) in &*latest {
            if at.elapsed() > REPORT_AGE_MAX {
                health.forget(*broker);
            }
        }
        health.clone()
    }

    /// The present time according to each broker that has just reported one.
    pub(crate) fn times(&self) -> Vec<Duration> {
        let times = &mut self.lock().times;
        times.retain(|_, (_, at)| at.elapsed() <= REPORT_AGE_MAX);
        times
            .values()
            .map(|(time, at)| *time + at.elapsed())
            .collect()
    }

    pub(super) async fn keep_sharing(&self, instance: &impl Instance) {
        loop {
            sleep(REPORT_ROUND).await;
            self.share(instance).await;
        }
    }

    /// Sends the reports that this instance received to the other instances, and fetches the reports that they
    /// received.
    pub(crate) async fn share(&self, instance: &impl Instance) {
        let exchange = {
            let mut state = self.lock();
            // Apply catalogue changes on every call. After a leader change, a shard then shows as having no report only
            // for a short time.
            state.health.follow(&instance.catalogue());
            let known = state
                .latest
                .iter()
                .map(|(id, (sequence, _))| (*id, *sequence));
            ReportExchange {
                known: known.collect(),
                new: std::mem::take(&mut state.unshared).into_values().collect(),
            }
        };
        let pooled = instance.pool_reports(exchange).await.unwrap_or_default();
        let catalogue = instance.catalogue();
        for PooledReport { broker, json, .. } in pooled {
            let Ok(report) = serde_json::from_str::<BrokerReport>(&json) else {
                continue;
            };
            // After a restore from backup, broker ids may be reused, so a shared report may come from a different disk.
            let record = catalogue.cluster().broker(broker);
            let is_own = record.is_some_and(|record| record.spec.disk_id == report.disk_id);
            let mut state = self.lock();
            // Skip a report that is no newer than the one we have, because a re-elected Raft leader still holds reports
            // from its earlier term. If a broker's clock was set back, its new reports look old too. They are accepted
            // again once the report that we have expires.
            let latest = state.latest.get(&broker);
            let is_old = latest.is_some_and(|(sequence, at)| {
                report.sequence <= *sequence && at.elapsed() <= REPORT_AGE_MAX
            });
            if is_own && !is_old && !state.unshared.contains_key(&broker) {
                state.insert(broker, report);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReportsState> {
        self.0.lock()
    }
}

impl ReportsState {
    fn insert(&mut self, broker: BrokerId, mut report: BrokerReport) {
        if let Some(storage) = report.storage.take() {
            self.storage.insert(broker, (storage, Instant::now()));
        }
        self.note_progress(&report.disk_id, report.progress);
        let before = self
            .latest
            .insert(broker, (report.sequence, Instant::now()));
        // The first report may have been in the shared table for days.
        let is_fresh = before.is_some_and(|(_, at)| at.elapsed() <= REPORT_AGE_MAX);
        if let Some(ms) = report.agreed_time_ms.filter(|_| is_fresh) {
            self.times
                .insert(broker, (Duration::from_millis(ms), Instant::now()));
        }
        self.health.insert(broker, report);
    }

    fn note_progress(&mut self, disk_id: &str, progress: u64) {
        let known = self.progress.entry(disk_id.to_owned()).or_default();
        *known = progress.max(*known);
    }
}
