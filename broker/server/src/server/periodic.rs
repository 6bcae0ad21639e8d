//! Runs the tasks that a broker repeats at fixed intervals.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use felix_journal::data_dir;
use felix_journal::limits::WRITE_AHEAD_FILE_BYTES;
use felix_meta::SAFE_DEFAULTS;
use felix_model::TimeMs;
use parking_lot::Mutex;

use super::{Running, file_times};
use crate::clock::token_now;
use crate::limits::EXPIRY_LOOK_INTERVAL;
use crate::logs::disk::speed;
use crate::operations::groups::queue_metrics;
use crate::operations::groups::{pointers, queue_retention};
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::{hanging, pinning, start_coordinators};

/// How often shards are measured, and the end offsets of unreplicated logs are saved.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

/// How often followers update their standby state. A take-over replays only the records written since the last update.
const STANDBY_INTERVAL: Duration = Duration::from_secs(2);

/// How often retention is applied.
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);

/// How often queues are checked for a retention pass that is due.
const QUEUES_INTERVAL: Duration = Duration::from_secs(1);

/// How often shards with history are checked for records to upload or release, and objects to delete.
const HISTORY_INTERVAL: Duration = Duration::from_secs(1);

/// How often the records that open transactions keep on disk are measured.
const PINNING_INTERVAL: Duration = Duration::from_secs(1);

/// How soon the broker saves that its clock is wrong.
const FILE_TIMES_INTERVAL: Duration = Duration::from_secs(1);

/// How soon after `cluster finalize` the broker begins to use its write-ahead files.
const FINALIZE_INTERVAL: Duration = Duration::from_secs(1);

/// How often compacted streams are checked.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);

/// How often the jobs of queues are counted for the metrics.
const QUEUE_METRICS_INTERVAL: Duration = Duration::from_secs(2);

/// How often cache upkeep and compaction run.
const CACHES_INTERVAL: Duration = Duration::from_secs(2);

/// How often dropped records are counted, histogram samples are aggregated and new coordinators are started.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(250);

impl Running {
    /// Starts the tasks, which run until the broker stops.
    pub(super) fn start_periodic_tasks(&self) {
        self.every(UPKEEP_INTERVAL, |shared| {
            shared.shards.count_drops();
            shared.metrics.export.upkeep();
        });
        let service = Arc::clone(&self.service);
        self.every(EXPIRY_LOOK_INTERVAL, move |_| {
            service.logins.tick(token_now())
        });
        self.every(RETENTION_INTERVAL, |shared| {
            shared.shards.retain();
            shared.shards.save_states();
        });
        self.every(RETENTION_INTERVAL, |shared| {
            shared.shards.save_all_producers()
        });
        let shared = Arc::clone(&self.shared);
        let seconds = Arc::new(AtomicU64::new(0));
        self.every(QUEUES_INTERVAL, move |_| {
            queue_retention::apply(&shared, seconds.fetch_add(1, Ordering::Relaxed));
        });
        let identity = Arc::new(Mutex::new(self.data_dir.identity().clone()));
        let kept = Arc::clone(&identity);
        self.every(RETENTION_INTERVAL, move |shared| {
            keep_identity(shared, &kept.lock())
        });
        self.every(FINALIZE_INTERVAL, move |shared| {
            use_write_ahead(shared, &mut identity.lock())
        });
        let saved_floor = Arc::new(Mutex::new(TimeMs::ZERO));
        self.every(FILE_TIMES_INTERVAL, move |shared| {
            file_times::save(&shared.shards.store, &mut saved_floor.lock());
        });
        self.every(RETENTION_INTERVAL, BrokerContext::watch_single_copies);
        self.every(REPAIR_INTERVAL, BrokerContext::save_single_copies);
        self.every(STANDBY_INTERVAL, update_standbys);
        self.every(QUEUE_METRICS_INTERVAL, queue_metrics::measure);
        self.every(REPAIR_INTERVAL, |shared| {
            shared.shards.close_left_behind();
            shared.caches.close_left_behind();
            shared.shards.report_shards();
            shared.caches.report_shards();
        });
        self.every(COMPACTION_INTERVAL, |shared| shared.shards.compact());
        self.every(RETENTION_INTERVAL, |shared| shared.shards.sift());
        self.every(HISTORY_INTERVAL, |shared| shared.shards.tend_history());
        self.every(RETENTION_INTERVAL, |shared| {
            shared.coordinators.sweep(&shared.names.catalogue())
        });
        self.every(CACHES_INTERVAL, |shared| {
            shared.caches.tend();
            shared.quotas.measured(&shared.caches.held());
        });
        self.every(CACHES_INTERVAL, |shared| {
            shared.caches.compact_all(|id| {
                let used = shared.used(&id.tenant);
                used.storage_percent(id.namespace.as_str()) >= 100
            });
        });
        self.every(RETENTION_INTERVAL, |shared| {
            shared.shards.compact_group_logs()
        });
        self.every(RETENTION_INTERVAL, |shared| {
            shared.shards.open_owed_groups()
        });
        let shared = Arc::clone(&self.shared);
        self.until_stopped(async move {
            loop {
                start_coordinators(&shared).await;
                tokio::time::sleep(UPKEEP_INTERVAL).await;
            }
        });
        let shared = Arc::clone(&self.shared);
        self.until_stopped(async move {
            loop {
                tokio::time::sleep(REPAIR_INTERVAL).await;
                hanging::check(&shared).await;
                pinning::list_stuck(&shared).await;
            }
        });
        let shared = Arc::clone(&self.shared);
        self.until_stopped(async move {
            loop {
                tokio::time::sleep(PINNING_INTERVAL).await;
                pinning::check(&shared).await;
            }
        });
        let shared = Arc::clone(&self.shared);
        self.until_stopped(async move {
            loop {
                tokio::time::sleep(REPAIR_INTERVAL).await;
                pointers::check_all(&shared).await;
            }
        });
        // Not a chore, because a hung disk can take up all the blocking threads.
        let shared = Arc::clone(&self.shared);
        self.until_stopped(async move {
            let store = &shared.shards.store;
            loop {
                tokio::time::sleep(speed::ROUND).await;
                shared.disk.lock().observe(store.journal.activity());
            }
        });
    }

    /// Runs a blocking chore over and over until the broker stops.
    fn every(&self, interval: Duration, chore: impl Fn(&BrokerContext) + Clone + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let mut ticks = tokio::time::interval(interval);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = ticks.tick() => {}
                }
                let shared = Arc::clone(&shared);
                let chore = chore.clone();
                // Ignore a panic. It has already been reported, and must not stop later runs.
                let _ = tokio::task::spawn_blocking(move || chore(&shared)).await;
            }
        });
    }
}

fn keep_identity(shared: &BrokerContext, identity: &felix_journal::Identity) {
    let store = &shared.shards.store;
    if let Err(error) = data_dir::keep_identity(store.disk.as_ref(), &store.root, identity) {
        tracing::error!(%error, "failed to write the data directory's identity, so this broker will not start from it again");
    }
}

/// Lets the logs share their flushes, once no earlier release can come back to this data directory.
fn use_write_ahead(shared: &BrokerContext, identity: &mut felix_journal::Identity) {
    let catalogue = shared.names.catalogue();
    if !catalogue
        .cluster()
        .enabled_features()
        .contains(SAFE_DEFAULTS)
    {
        return;
    }
    let store = &shared.shards.store;
    match data_dir::raise_format(store.disk.as_ref(), &store.root, identity) {
        Ok(()) => store.journal.use_write_ahead(WRITE_AHEAD_FILE_BYTES),
        Err(error) => {
            tracing::warn!(%error, "cannot raise the data directory's format, so each log still flushes by itself")
        }
    }
}

fn update_standbys(shared: &BrokerContext) {
    for key in shared.shards.cluster().take_changed() {
        match &key.resource {
            felix_meta::ResourceId::Stream(id) => shared.shards.follow(id, key.shard),
            felix_meta::ResourceId::Cache(id) => shared.caches.follow(id, key.shard),
        }
    }
}
