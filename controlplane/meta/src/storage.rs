//! The storage that tenants use, as brokers measure it and the control plane adds it up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::limits::NAMESPACES_REPORTED_MAX;
use crate::{Catalogue, QuotaScope};

/// The bytes that count towards a `storage_bytes` quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StorageUsage {
    /// The files of every copy: records, caches, waiting jobs, dead letters and indexes.
    pub disk_bytes: u64,
    /// The records in the history store.
    pub history_bytes: u64,
    /// The contents of in-memory streams and caches.
    pub memory_bytes: u64,
}

impl StorageUsage {
    #[must_use]
    pub const fn total(&self) -> u64 {
        let stored = self.disk_bytes.saturating_add(self.history_bytes);
        stored.saturating_add(self.memory_bytes)
    }
}

impl std::ops::AddAssign for StorageUsage {
    fn add_assign(&mut self, more: Self) {
        self.disk_bytes = self.disk_bytes.saturating_add(more.disk_bytes);
        self.history_bytes = self.history_bytes.saturating_add(more.history_bytes);
        self.memory_bytes = self.memory_bytes.saturating_add(more.memory_bytes);
    }
}

/// What one broker holds, or several together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StorageReport {
    /// It includes every write that is older than this.
    pub age_ms: u64,
    /// The usage by tenant and namespace. The empty name stands for a tenant's namespaces that are not listed.
    pub tenants: BTreeMap<String, BTreeMap<String, StorageUsage>>,
}

impl StorageReport {
    /// The entry of a namespace, which is added if it is missing.
    pub fn entry(&mut self, tenant: &str, namespace: &str) -> &mut StorageUsage {
        let namespaces = self.tenants.entry(tenant.to_owned()).or_default();
        namespaces.entry(namespace.to_owned()).or_default()
    }

    /// Each entry with its tenant and namespace.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &str, StorageUsage)> {
        self.tenants.iter().flat_map(|(tenant, namespaces)| {
            let entries = namespaces.iter();
            entries.map(move |(namespace, usage)| (tenant.as_str(), namespace.as_str(), *usage))
        })
    }

    /// Adds another broker's report.
    pub fn add(&mut self, other: &Self) {
        self.age_ms = self.age_ms.max(other.age_ms);
        for (tenant, namespace, usage) in other.entries() {
            *self.entry(tenant, namespace) += usage;
        }
    }

    /// The usage of a tenant, or of one of its namespaces.
    #[must_use]
    pub fn usage(&self, tenant: &str, namespace: Option<&str>) -> StorageUsage {
        let mut sum = StorageUsage::default();
        for (name, usage) in self.tenants.get(tenant).into_iter().flatten() {
            if namespace.is_none_or(|wanted| wanted == name) {
                sum += *usage;
            }
        }
        sum
    }

    /// A report that fits a request. Namespaces with a quota come first, and then the largest. The others count only
    /// towards their tenants.
    #[must_use]
    pub fn shortened(&self, catalogue: &Catalogue) -> Self {
        let mut entries = Vec::from_iter(self.entries());
        entries.sort_by_cached_key(|&(tenant, namespace, usage)| {
            let is_limited = |namespace| catalogue.storage_limit(tenant, namespace).is_some();
            std::cmp::Reverse((is_limited(Some(namespace)), is_limited(None), usage.total()))
        });
        let mut short = Self {
            age_ms: self.age_ms,
            tenants: BTreeMap::new(),
        };
        for (place, (tenant, namespace, usage)) in entries.into_iter().enumerate() {
            if place < NAMESPACES_REPORTED_MAX {
                *short.entry(tenant, namespace) += usage;
            } else if short.tenants.len() < NAMESPACES_REPORTED_MAX
                || short.tenants.contains_key(tenant)
            {
                *short.entry(tenant, "") += usage;
            }
        }
        short
    }
}

/// The usage of a tenant or a namespace across the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageItem {
    /// `tenant` or `namespace`.
    pub scope: String,
    pub name: String,
    /// The sum of the kinds of usage.
    pub bytes: u64,
    /// Its own `storage_bytes` quota.
    #[schema(required)]
    pub limit_bytes: Option<u64>,
    #[serde(flatten)]
    pub usage: StorageUsage,
}

impl Catalogue {
    /// The `storage_bytes` quota that is set on exactly this tenant or namespace.
    #[must_use]
    pub fn storage_limit(&self, tenant: &str, namespace: Option<&str>) -> Option<u64> {
        let scope = match namespace {
            Some(name) => QuotaScope::Namespace(name.parse().ok()?),
            None => QuotaScope::Tenant,
        };
        self.tenant(tenant)?.quotas.get(&scope)?.storage_bytes
    }

    /// Whether a tenant or any of its namespaces has a `storage_bytes` quota.
    #[must_use]
    pub fn limits_storage(&self, tenant: &str) -> bool {
        let of_namespaces = self
            .tenant(tenant)
            .into_iter()
            .flat_map(|it| it.quotas.namespaces());
        let mut limits = of_namespaces.map(|(_, limits)| limits.storage_bytes);
        self.storage_limit(tenant, None).is_some() || limits.any(|limit| limit.is_some())
    }

    /// Describes a tenant's or a namespace's part of a report.
    #[must_use]
    pub fn storage_item(
        &self,
        report: &StorageReport,
        tenant: &str,
        namespace: Option<&str>,
    ) -> StorageItem {
        let usage = report.usage(tenant, namespace);
        StorageItem {
            scope: namespace.map_or("tenant", |_| "namespace").to_owned(),
            name: namespace.unwrap_or(tenant).to_owned(),
            bytes: usage.total(),
            limit_bytes: self.storage_limit(tenant, namespace),
            usage,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_report_keeps_the_largest_namespaces_and_the_tenants_total() {
        let mut report = StorageReport::default();
        for number in 1..=3 * NAMESPACES_REPORTED_MAX as u64 {
            report.entry("t", &number.to_string()).disk_bytes = number;
        }
        let short = report.shortened(&Catalogue::default());
        assert_eq!(short.entries().count(), NAMESPACES_REPORTED_MAX + 1);
        assert_eq!(short.usage("t", None), report.usage("t", None));
        assert_eq!(short.usage("t", Some("3000")).total(), 3000);
    }
}
