//! Measures what this broker holds for each tenant, and keeps what the other brokers hold.

use std::time::Instant;

use felix_meta::{StorageItem, StorageReport};

use super::shared::BrokerContext;
use crate::logs::registry::OpenShard;

/// The latest measurements.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    /// This broker's, and when it began.
    own: Option<(StorageReport, Instant)>,
    /// The other brokers', for the tenants that have a storage quota. While the control plane is down, it stays as it
    /// was, so that only this broker's files move the total.
    elsewhere: StorageReport,
}

impl Storage {
    /// This broker's usage. It is `None` until the first measurement.
    pub(crate) fn own(&self) -> Option<StorageReport> {
        let (report, began) = self.own.as_ref()?;
        Some(StorageReport {
            age_ms: began.elapsed().as_millis() as u64,
            tenants: report.tenants.clone(),
        })
    }

    fn total(&self) -> StorageReport {
        let mut total = self.own().unwrap_or_default();
        total.add(&self.elsewhere);
        total
    }
}

impl BrokerContext {
    /// Measures what this broker holds. Blocking.
    pub(crate) fn measure_storage(&self) {
        let began = Instant::now();
        let mut report = StorageReport::default();
        let store = &self.shards.store;
        felix_journal::usage::by_namespace(&store.root, |tenant, namespace, bytes| {
            report.entry(tenant, namespace).disk_bytes += bytes;
        });
        for OpenShard { handle, actor, .. } in self.shards.open_shards() {
            let spec = handle.spec();
            let usage = report.entry(spec.id.tenant.as_str(), spec.id.namespace.as_str());
            if actor.log().is_none() {
                usage.memory_bytes += actor.window_bytes();
            } else if spec.may_have_history {
                usage.history_bytes += actor.history_status().remote_bytes;
            }
        }
        for OpenShard { handle, actor, .. } in self.caches.open_shards() {
            if actor.log().is_none() {
                let id = &handle.spec().id;
                let usage = report.entry(id.tenant.as_str(), id.namespace.as_str());
                usage.memory_bytes += actor.stats().live_bytes;
            }
        }
        // The brokers' own streams belong to no tenant.
        let catalogue = self.names.catalogue();
        report
            .tenants
            .retain(|tenant, _| catalogue.tenant(tenant).is_some());
        self.storage.lock().own = Some((report, began));
    }

    /// Passes the cluster's total to the quotas. Without `elsewhere`, the other brokers' last figures stand.
    pub(crate) fn apply_storage(&self, elsewhere: Option<StorageReport>) {
        let total = {
            let mut storage = self.storage.lock();
            if let Some(elsewhere) = elsewhere {
                storage.elsewhere = elsewhere;
            }
            storage.total()
        };
        self.quotas
            .measured_storage(&total, &self.names.catalogue());
    }

    /// Each tenant and namespace that has a storage quota, with the name of the tenant.
    pub(crate) fn storage_quotas(&self) -> Vec<(String, StorageItem)> {
        let total = self.storage.lock().total();
        let catalogue = self.names.catalogue();
        let mut items = Vec::new();
        for (tenant, entry) in catalogue.tenants() {
            let namespaces = entry.quotas.namespaces().map(|(name, _)| Some(name));
            for namespace in std::iter::once(None).chain(namespaces) {
                let item = catalogue.storage_item(&total, tenant.as_str(), namespace);
                items.extend(item.limit_bytes.map(|_| (tenant.to_string(), item)));
            }
        }
        items
    }
}
