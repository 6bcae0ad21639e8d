//! Finds which streams and caches of a request are new, and which exist with other settings.

use std::sync::Arc;

use felix_model::limits::RECORD_BYTES_DEFAULT;
use felix_model::{Incarnation, Namespace, TenantId};

use super::named;
use crate::catalogue::NamespaceEntry;
use crate::cluster::Cluster;
use crate::record::{CACHE_MEMORY_BYTES_DEFAULT, CacheRecord, CacheSpec, StreamRecord, StreamSpec};

/// The cluster, tenant, namespace and incarnation of new streams and caches.
pub(super) struct Creation<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) tenant: &'a TenantId,
    pub(super) namespace: &'a Namespace,
    pub(super) incarnation: Incarnation,
}

impl Creation<'_> {
    /// The streams that are new, and the names of those that exist and differ.
    pub(super) fn new_streams(
        &self,
        space: &NamespaceEntry,
        specs: &[StreamSpec],
    ) -> (Vec<Arc<StreamRecord>>, Vec<String>) {
        let mut new = Vec::new();
        let mut differing = Vec::new();
        for spec in specs {
            match space.streams.get(spec.stream.as_ref()) {
                None => new.push(Arc::new(self.stream(spec))),
                Some(held) if matches_request(held, &self.stream(spec), spec) => {}
                Some(_) => differing.push(format!("stream `{}`", spec.stream)),
            }
        }
        (new, differing)
    }

    /// The caches that are new, and the names of those that exist and differ.
    pub(super) fn new_caches(
        &self,
        space: &NamespaceEntry,
        specs: &[CacheSpec],
    ) -> (Vec<Arc<CacheRecord>>, Vec<String>) {
        let mut new = Vec::new();
        let mut differing = Vec::new();
        for spec in specs {
            let mut wanted = self.cache(spec);
            match space.caches.get(spec.cache.as_ref()) {
                None => new.push(Arc::new(wanted)),
                Some(held) => {
                    keep_omitted(&mut wanted, held, spec);
                    if wanted != **held {
                        differing.push(format!("cache `{}`", spec.cache));
                    }
                }
            }
        }
        (new, differing)
    }

    fn stream(&self, spec: &StreamSpec) -> StreamRecord {
        StreamRecord::new(
            self.tenant.clone(),
            self.namespace.clone(),
            spec,
            self.cluster
                .new_copies(spec.replication_factor, spec.durable),
            self.incarnation,
        )
    }

    fn cache(&self, spec: &CacheSpec) -> CacheRecord {
        let durable = spec.durable.unwrap_or(true);
        let copies = self.cluster.new_copies(spec.replication_factor, durable);
        CacheRecord {
            tenant_id: self.tenant.clone(),
            namespace: self.namespace.clone(),
            cache: spec.cache.clone(),
            display_name: named(spec.display_name.as_ref(), spec.cache.as_ref()),
            shards: spec.shards.max(1),
            replication_factor: copies.count,
            gains_copies: copies.may_rise,
            consistency: spec.consistency,
            durable,
            sync: spec.sync.unwrap_or_default(),
            memory_bytes: spec.memory_bytes.unwrap_or(CACHE_MEMORY_BYTES_DEFAULT),
            max_record_bytes: spec.max_record_bytes.unwrap_or(RECORD_BYTES_DEFAULT as u32),
            restoring: false,
            incarnation: self.incarnation,
        }
    }
}

/// Fills in the settings that a create request omits, using the existing cache. This applies to the display name, the
/// number of copies, and settings that later releases added.
fn keep_omitted(wanted: &mut CacheRecord, held: &CacheRecord, spec: &CacheSpec) {
    wanted.incarnation = held.incarnation;
    wanted.replication_factor = spec.replication_factor.unwrap_or(held.replication_factor);
    wanted.gains_copies = held.gains_copies;
    if spec.display_name.is_none() {
        wanted.display_name.clone_from(&held.display_name);
    }
    wanted.durable = spec.durable.unwrap_or(held.durable);
    wanted.sync = spec.sync.unwrap_or(held.sync);
    wanted.memory_bytes = spec.memory_bytes.unwrap_or(held.memory_bytes);
    wanted.max_record_bytes = spec.max_record_bytes.unwrap_or(held.max_record_bytes);
}

/// Whether an existing stream matches a create request. Settings that later releases added are compared only if the
/// request sets them, so that an older client can repeat its request.
fn matches_request(held: &StreamRecord, wanted: &StreamRecord, spec: &StreamSpec) -> bool {
    let mut wanted = wanted.clone();
    wanted.incarnation = held.incarnation;
    wanted.replication_factor = spec.replication_factor.unwrap_or(held.replication_factor);
    wanted.gains_copies = held.gains_copies;
    wanted.first_added_shard = held.first_added_shard;
    wanted.routing = spec.routing.unwrap_or(held.routing);
    wanted.keep_omitted_settings(held, spec);
    if spec.kafka_configs.is_empty() {
        wanted.kafka_configs.clone_from(&held.kafka_configs);
    }
    wanted.retention_covers_commits = held.retention_covers_commits;
    wanted.history = spec.history.unwrap_or(held.history);
    wanted.local_retention = spec.local_retention.unwrap_or(held.local_retention);
    if spec.queue.is_none() {
        wanted.queue.clone_from(&held.queue);
    }
    wanted.may_have_history = held.may_have_history;
    wanted.retention_held_until_ms = held.retention_held_until_ms;
    wanted.schedules_paused = held.schedules_paused;
    wanted == *held
}
