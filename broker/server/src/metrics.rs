//! Defines the broker's metrics. The hot path holds clones of the handles, so counting costs one atomic add.
//!
//! Labels are bounded: only the groups that lag most, the fullest job queues and the tenants with a full publish queue
//! are named. Details are in listings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use felix_controlplane_client::CredentialEvent;
use felix_meta::{StorageItem, StorageReport};

const TOP_LAG: (&str, &str, &str) = (
    "gauge",
    "felix_group_top_lag_records",
    "Records that workers have not finished, by stream and group, for the 100 groups that lag most.",
);

const TENANT_STORAGE: (&str, &str, &str) = (
    "gauge",
    "felix_tenant_storage_bytes",
    "What this broker holds, by tenant and namespace. The sum over all brokers counts towards storage quotas.",
);

const STORAGE_QUOTA_USED: (&str, &str, &str) = (
    "gauge",
    "felix_tenant_storage_quota_used_ratio",
    "The share of each storage quota that the cluster uses, by tenant and namespace. A tenant's own has an empty namespace.",
);

pub(crate) const QUEUE_JOBS: (&str, &str, &str) = (
    "gauge",
    "felix_queue_jobs",
    "Jobs by queue and state. Like all metrics of queues, it covers the shards that this broker leads, and its 100 queues with the most unfinished jobs.",
);

pub(crate) const QUEUE_OLDEST_WAITING: (&str, &str, &str) = (
    "gauge",
    "felix_queue_oldest_waiting_age_seconds",
    "Age of the oldest job that waits for its first attempt, by queue, or 0 if none waits.",
);

pub(crate) const QUEUE_WORKERS_WAITING: (&str, &str, &str) = (
    "gauge",
    "felix_queue_workers_waiting",
    "Polls of workers that wait for a job, by queue. A worker counts once for each shard.",
);

pub(crate) const QUEUE_PAUSED: (&str, &str, &str) = (
    "gauge",
    "felix_queue_paused",
    "1 while the queue is paused.",
);

pub(crate) const QUEUE_FAILURES: (&str, &str, &str) = (
    "counter",
    "felix_queue_failures_total",
    "Attempts of jobs that failed, by queue.",
);

pub(crate) const QUEUE_RUN_SECONDS: (&str, &str, &str) = (
    "histogram",
    "felix_queue_run_seconds",
    "Time from the claim of a job to the end of that attempt, by queue.",
);

const TOP_LAG_GROUPS: usize = 100;

felix_process::metrics! {
    connections_total = "counter" "felix_broker_connections_total"
        "Client connections that finished their handshake.";
    connections = "gauge" "felix_broker_connections"
        "Client connections open now.";
    connections_refused = "counter" "felix_quic_connections_refused_total"
        "Connections refused before or in the handshake because a limit was reached.";
    handshake_failures = "counter" "felix_quic_handshake_failures_total"
        "Handshakes that failed.";
    auth_timeouts = "counter" "felix_quic_auth_timeout_total"
        "Connections closed because no stream authenticated in time.";
    tcp_connections_total = "counter" "felix_broker_tcp_connections_total"
        "Client connections that were accepted over TCP instead of QUIC.";
    path_mtu = "gauge" "felix_broker_path_mtu_bytes"
        "Smallest datagram size among the open connections, or 0 if there are none. If it stays at 1200, either a path drops larger datagrams or ordinary packet loss makes QUIC think so.";
    path_black_holes = "counter" "felix_broker_path_black_holes_total"
        "Times that a connection fell back to the smallest datagrams because larger ones were lost in a row.";
    auth_refused = "counter" "felix_broker_auth_refused_total"
        "Tokens that were refused, when opening a stream or renewing a login.";
    renewals = "counter" "felix_broker_token_renewals_total"
        "Tokens renewed on streams that stayed open.";
    standings_expired = "counter" "felix_broker_tokens_expired_total"
        "Tokens that expired while a stream or subscription used them.";
    standings_revoked = "counter" "felix_broker_tokens_revoked_total"
        "Tokens that were revoked while in use, which ended their streams.";
    published_messages = "counter" "felix_broker_published_messages_total"
        "Messages accepted into durable or in-memory streams.";
    published_bytes = "counter" "felix_broker_published_bytes_total"
        "Payload bytes accepted into durable or in-memory streams.";
    publish_refused = "counter" "felix_broker_publish_refused_total"
        "Publishes that were refused, for any reason.";
    throttled = "counter" "felix_tenant_publish_throttled_total"
        "Publishes refused because a tenant was over its rate.";
    credential_renewals = "counter" "felix_broker_node_credential_renewals_total"
        "Renewals of this node's credential for the control plane.";
    credential_failures = "counter" "felix_broker_node_credential_failures_total"
        "Renewals of this node's credential that failed or were refused. The broker keeps serving from its copy of the catalogue.";
    clock_skew = "gauge" "felix_broker_clock_skew_seconds"
        "How far the machine's clock is ahead of the time that the broker uses, or 0 if they agree to within 2 s.";
    quota_refused = "counter" "felix_quota_refused_total"
        "Writes, subscriptions, watches and connections refused because a quota of the catalogue was used up.";
    _queue_full = "counter" "felix_tenant_publish_queue_full_total"
        "Publishes that found their tenant's queue full, by tenant and action: refused, or dropped if no answer was asked for.";
    acked_dropped = "counter" "felix_broker_acked_publishes_dropped_total"
        "Records that were acknowledged as soon as they were queued, and whose write then failed.";
    publish_seconds = "histogram" "felix_broker_publish_seconds"
        "Time from reading a publish to handing its acknowledgement to the transport.";
    inflight_bytes = "gauge" "felix_broker_publish_inflight_bytes"
        "Bytes of publishes that are accepted and not yet answered.";
    queued = "gauge" "felix_broker_publish_queued"
        "Publishes waiting in their tenant's queue.";
    subscriptions = "gauge" "felix_broker_subscriptions"
        "Subscriptions open now.";
    delivered_messages = "counter" "felix_broker_delivered_messages_total"
        "Messages handed to subscribers.";
    delivered_bytes = "counter" "felix_broker_delivered_bytes_total"
        "Frame bytes handed to subscribers.";
    dropped = "counter" "felix_sub_queue_dropped_total"
        "Messages of in-memory streams that a slow subscriber lost.";
    shards_open = "gauge" "felix_broker_shards_open"
        "Stream shards open now.";
    shards_corrupt = "gauge" "felix_broker_shards_corrupt"
        "Shards whose log is damaged, as found by opening or by a read.";
    losses = "gauge" "felix_broker_losses"
        "Lines in losses.txt, which lists acknowledged data that no copy has any more.";
    shards_orphaned = "gauge" "felix_broker_shards_orphaned"
        "Shard directories of streams that the catalogue does not know.";
    cache_shards_open = "gauge" "felix_cache_shards_open"
        "Cache shards open now.";
    cache_keys = "gauge" "felix_cache_keys"
        "Keys in the open caches, including expired keys that are not deleted yet.";
    cache_counters = "gauge" "felix_cache_counters"
        "Counters in the open caches.";
    cache_value_bytes = "gauge" "felix_cache_value_bytes"
        "Memory taken by values of caches.";
    cache_watches = "gauge" "felix_cache_watches"
        "Watches open now.";
    cache_hits = "counter" "felix_cache_hits_total"
        "Cache gets that found a live entry.";
    cache_misses = "counter" "felix_cache_misses_total"
        "Cache gets that found no live entry.";
    cache_reads = "counter" "felix_cache_value_reads_total"
        "Cache hits whose value was not in memory and had to be read from the log.";
    cache_expired = "counter" "felix_cache_expired_total"
        "Cache entries deleted because they expired.";
    cache_evicted = "counter" "felix_cache_evicted_total"
        "Entries evicted from in-memory caches.";
    cache_compactions = "counter" "felix_cache_compactions_total"
        "Compactions of cache logs.";
    cache_reclaimed_bytes = "counter" "felix_cache_reclaimed_bytes_total"
        "Bytes that compaction removed from cache logs.";
    write_failures = "counter" "felix_storage_write_failures_total"
        "Writes or syncs that failed.";
    storage_full = "counter" "felix_storage_full_total"
        "Writes refused because the disk is full or nearly full.";
    compactions = "counter" "felix_compaction_runs_total"
        "Log compactions that finished or were stopped.";
    compaction_failures = "counter" "felix_compaction_failures_total"
        "Log compactions that failed. Their earlier progress is kept.";
    compaction_in = "counter" "felix_compaction_bytes_in_total"
        "Bytes of segments that compaction replaced.";
    compaction_out = "counter" "felix_compaction_bytes_out_total"
        "Bytes of segments that compaction wrote.";
    history_store_ready = "gauge" "felix_history_store_ready"
        "0 while a history store is named and this broker cannot upload to it, or else 1.";
    history_local_bytes = "gauge" "felix_history_local_bytes"
        "Bytes on this broker's disk, in the shards with history that it leads.";
    history_remote_bytes = "gauge" "felix_history_remote_bytes"
        "Bytes in the history store, for the shards that this broker leads.";
    history_waiting_bytes = "gauge" "felix_history_waiting_bytes"
        "Bytes that wait for an upload to the history store, in the shards that this broker leads.";
    history_failing = "gauge" "felix_history_shards_failing"
        "Shards whose last upload, deletion or read in the history store failed.";
    history_deletion_refused = "gauge" "felix_history_deletion_refused"
        "1 while the history store refuses to delete objects that are no longer needed.";
    history_damaged = "gauge" "felix_history_shards_damaged"
        "Shards with an object that is missing from the history store or damaged. Their readers stop there.";
    history_paused = "gauge" "felix_history_shards_paused"
        "Shards that delete nothing from the history store after a loss, until an operator resumes them.";
    history_uploaded_bytes = "counter" "felix_history_uploaded_bytes_total"
        "Bytes of pieces that the history store has confirmed.";
    history_repaired_objects = "counter" "felix_history_repaired_objects_total"
        "Objects that the history store had lost, and that this broker wrote again.";
    history_rounds = "counter" "felix_history_rounds_total"
        "Rounds of uploads that were committed.";
    history_round_failures = "counter" "felix_history_round_failures_total"
        "Rounds of uploads that were abandoned. Their records stay on disk.";
    history_read_failures = "counter" "felix_history_read_failures_total"
        "Reads from the history store that failed.";
    history_deleted_objects = "counter" "felix_history_deleted_objects_total"
        "Objects that were deleted from the history store.";
    memory = "gauge" "felix_broker_memory_bytes"
        "Resident memory of the broker's process.";
    memory_limit = "gauge" "felix_broker_memory_limit_bytes"
        "The machine's memory, or the limit of the process's cgroup if that is lower.";
    open_files = "gauge" "felix_broker_open_files"
        "Files and sockets that the broker's process has open.";
    open_files_limit = "gauge" "felix_broker_open_files_limit"
        "How many files and sockets the broker's process may open.";
    certificate_expiry = "gauge" "felix_broker_certificate_expiry_timestamp_seconds"
        "The Unix time at which a certificate in `tls_cert` first expires, or 0 without that file.";
    flush_latency = "gauge" "felix_storage_flush_latency_seconds"
        "How long recent flushes took, or how long the disk has been stalled. 0 while it is idle.";
    disk_full = "gauge" "felix_storage_disk_full"
        "1 while this broker's disk takes no new records.";
    free_bytes = "gauge" "felix_storage_free_bytes"
        "Free bytes on the filesystem of the data directory.";
    catalogue_revision = "gauge" "felix_broker_catalogue_revision"
        "Revision of the catalogue this broker follows.";
    led = "gauge" "felix_broker_shards_led"
        "Shards that this broker is assigned to lead.";
    followed = "gauge" "felix_broker_shards_followed"
        "Shards of which this broker holds a copy for another leader.";
    under_replicated = "gauge" "felix_broker_shards_under_replicated"
        "Shards that this broker leads and that have a replica that cannot be reached or is catching up.";
    unavailable = "gauge" "felix_broker_shards_unavailable"
        "Shards that this broker should lead but cannot serve yet, plus shards that it follows whose leader is down.";
    lag = "gauge" "felix_broker_replication_lag_records"
        "Committed records that the slowest follower lacks, across the shards that this broker leads.";
    diverged = "gauge" "felix_broker_logs_diverged"
        "Logs that this broker leads and whose replicas hold different or damaged records.";
    compared = "counter" "felix_broker_replication_compared_batches_total"
        "Batches that were compared and found equal on all replicas, in the logs that this broker leads.";
    peers = "gauge" "felix_broker_peers"
        "Other registered brokers.";
    peers_connected = "gauge" "felix_broker_peers_connected"
        "Other brokers that this broker heard from in the last 1.5 seconds.";
    takeovers = "counter" "felix_broker_takeovers_total"
        "Times that this broker began to lead a replicated shard in a new generation.";
    handovers = "counter" "felix_broker_handovers_total"
        "Shards that this broker passed to another leader while it was serving them.";
    sent_bytes = "counter" "felix_broker_replication_sent_bytes_total"
        "Bytes of replication sent to other brokers.";
    received_bytes = "counter" "felix_broker_replication_received_bytes_total"
        "Bytes of replication received from other brokers.";
    peer_refused = "counter" "felix_broker_replication_refused_total"
        "Refused messages from brokers that are not assigned to the log. A few are normal while shards move.";
    transactions_committed = "counter" "felix_transactions_committed_total"
        "Transactions that this broker's coordinators committed.";
    transactions_aborted = "counter" "felix_transactions_aborted_total"
        "Transactions that this broker's coordinators aborted, for any reason.";
    transactions_open = "gauge" "felix_transactions_open"
        "Transactions coordinated by this broker that are open or whose markers are still being sent.";
    transaction_age = "gauge" "felix_transaction_oldest_age_seconds"
        "Age of the oldest open transaction on the shards that this broker leads. Readers of that shard wait this long.";
    transactions_expired = "counter" "felix_transactions_aborted_for_space_total"
        "Open transactions that were aborted because they would have filled a disk or passed a quota.";
    transactions_hanging = "gauge" "felix_transactions_hanging"
        "Transactions that are open on a shard that this broker leads, but that no coordinator will end.";
    groups = "gauge" "felix_groups"
        "Consumer groups of the open shards; a group counts once for each shard.";
    group_lag = "gauge" "felix_group_lag_records"
        "Records that workers have not finished, summed over all consumer groups.";
    group_in_flight = "gauge" "felix_group_in_flight_records"
        "Records claimed by workers, summed over all consumer groups.";
    group_owed = "gauge" "felix_group_owed_records"
        "Records awaiting redelivery, summed over all consumer groups.";
    group_dead_letters = "gauge" "felix_group_dead_letters"
        "Dead letters, summed over all consumer groups.";
    group_trimmed = "gauge" "felix_group_trimmed_records"
        "Records that retention removed before a consumer group finished them, since their shard was opened.";
    scheduled = "gauge" "felix_scheduled_records"
        "Scheduled records that are waiting for their time.";
    ready = "gauge" "felix_ready_state"
        "1 while the broker takes new clients.";
    @listed TOP_LAG, TENANT_STORAGE, STORAGE_QUOTA_USED, QUEUE_JOBS, QUEUE_OLDEST_WAITING,
        QUEUE_WORKERS_WAITING, QUEUE_PAUSED, QUEUE_FAILURES, QUEUE_RUN_SECONDS;
}

impl Metrics {
    /// Counts the outcome of a renewal of the node's credential.
    pub(crate) fn credential(&self, event: CredentialEvent) {
        match event {
            CredentialEvent::Renewed => self.credential_renewals.increment(1),
            CredentialEvent::Failed => self.credential_failures.increment(1),
        }
    }

    /// Counts a publish that found its tenant's queue full. Only affected tenants get a series.
    pub(crate) fn queue_full(&self, tenant: &str, action: &str) {
        let labels = [("tenant", tenant), ("action", action)];
        self.export
            .counter_with("felix_tenant_publish_queue_full_total", &labels)
            .increment(1);
    }

    /// Renders the text of `/metrics`. The per-group lags are appended by hand, because the recorder would keep each
    /// series forever.
    pub(crate) fn render(&self, lags: BTreeMap<(String, String), u64>) -> String {
        let (_, name, _) = TOP_LAG;
        let mut text = self.export.render() + &head(TOP_LAG);
        let mut lags = Vec::from_iter(lags);
        lags.sort_by_key(|(_, lag)| Reverse(*lag));
        for ((stream, group), lag) in lags.into_iter().take(TOP_LAG_GROUPS) {
            let group = group
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace('\n', r"\n");
            text += &format!("{name}{{stream=\"{stream}\",group=\"{group}\"}} {lag}\n");
        }
        text
    }
}

/// The lines that describe a metric whose series are rendered by hand.
pub(crate) fn head((kind, name, help): (&str, &str, &str)) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

/// Renders the metrics of tenants' storage. Names of tenants and namespaces need no escaping.
pub(crate) fn render_storage(own: &StorageReport, quotas: &[(String, StorageItem)]) -> String {
    let line = |name: &str, tenant: &str, namespace: &str, value: f64| {
        format!("{name}{{tenant=\"{tenant}\",namespace=\"{namespace}\"}} {value}\n")
    };
    let mut text = head(TENANT_STORAGE);
    for (tenant, namespace, usage) in own.entries() {
        text += &line(TENANT_STORAGE.1, tenant, namespace, as_gauge(usage.total()));
    }
    text += &head(STORAGE_QUOTA_USED);
    for (tenant, item) in quotas {
        let namespace = if item.scope == "tenant" {
            ""
        } else {
            &item.name
        };
        let ratio = as_gauge(item.bytes) / as_gauge(item.limit_bytes.unwrap_or(u64::MAX));
        text += &line(STORAGE_QUOTA_USED.1, tenant, namespace, ratio);
    }
    text
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a gauge is a float; the lost precision is too small to show"
)]
pub(crate) fn as_gauge(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::groups::queue_metrics::QueueMetrics;

    #[test]
    fn every_metric_of_the_catalogue_is_rendered_and_no_other() {
        let metrics = Metrics::new();
        metrics.publish_seconds.record(0.001);
        for gauge in [
            &metrics.connections,
            &metrics.path_mtu,
            &metrics.inflight_bytes,
            &metrics.queued,
            &metrics.subscriptions,
            &metrics.shards_open,
            &metrics.shards_corrupt,
            &metrics.losses,
            &metrics.shards_orphaned,
            &metrics.cache_shards_open,
            &metrics.cache_keys,
            &metrics.cache_counters,
            &metrics.cache_value_bytes,
            &metrics.cache_watches,
            &metrics.free_bytes,
            &metrics.catalogue_revision,
            &metrics.groups,
            &metrics.group_lag,
            &metrics.group_in_flight,
            &metrics.group_owed,
            &metrics.group_dead_letters,
            &metrics.group_trimmed,
            &metrics.scheduled,
            &metrics.ready,
        ] {
            gauge.set(0.0);
        }
        let text = metrics.render(BTreeMap::new())
            + &render_storage(&StorageReport::default(), &[])
            + &QueueMetrics::default().render(felix_model::TimeMs::ZERO);
        let shown: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        let mut listed: Vec<&str> = CATALOGUE.iter().map(|(_, name, _)| *name).collect();
        let mut shown_sorted = shown;
        shown_sorted.sort_unstable();
        listed.sort_unstable();
        assert_eq!(shown_sorted, listed);
    }
}
