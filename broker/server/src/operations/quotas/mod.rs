//! Tracks usage and enforces quotas.
//!
//! The catalogue sets quotas for tenants, namespaces and principals. This broker's configuration can also limit a
//! tenant's rate. Each quota is counted separately, and a request is refused if it exceeds any. Without quotas, a
//! request costs one atomic load.
//!
//! A quota refuses new work. Other writes may pass it by a bounded reserve; see [`Purpose`].

mod scheduled;
mod scope;
mod storage;
mod tenant;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use felix_meta::{Catalogue, QuotaScope, StorageReport};
use felix_model::{Remedy, TenantId};
use felix_wire::error::{Code, Failure};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;

use crate::config::PublishQuota;
use crate::logs::cache::upkeep::CacheUsage;

pub(crate) use self::scheduled::apply_to_streams;
pub(crate) use self::tenant::{Cost, Costs, OpenReader, Present, TenantUse, User};

const STORAGE_BYTES: &str = "storage_bytes";

/// The usage of every tenant on this broker.
#[derive(Debug)]
pub(crate) struct Quotas {
    /// The publish rates from this broker's configuration.
    configured: PublishQuota,
    tenants: Mutex<HashMap<TenantId, Arc<TenantUse>>>,
    started: Instant,
}

/// What a write does, which decides whether it may use the reserve of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It adds new work, and has no reserve.
    Start,
    /// It finishes accepted work, such as a dead letter or the commit that acknowledges a job.
    Finish,
    /// It deletes something. Its storage reserve is separate, so that finished work cannot use it up.
    Free,
}

/// Why a quota refused a request. The request was not charged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Exceeded {
    /// The tenant is over the rate in this broker's configuration.
    #[error("the tenant is over its publish rate")]
    Configured {
        /// The retry delay.
        wait_ms: u64,
    },
    /// A quota from the catalogue is used up.
    #[error("the quota of the {scope} is used up: {bound} is limited to {limit}")]
    Quota {
        scope: QuotaScope,
        /// The name of the quota's setting.
        bound: &'static str,
        limit: u64,
        /// The retry delay.
        wait_ms: u64,
    },
}

impl Exceeded {
    /// Whether the wait for this quota ends within `patience_ms`. Always `false` for a quota of zero.
    fn is_over_within(&self, patience_ms: u64) -> bool {
        match self {
            Self::Configured { wait_ms } => *wait_ms <= patience_ms,
            Self::Quota { limit, wait_ms, .. } => *limit > 0 && *wait_ms <= patience_ms,
        }
    }

    /// The retry delay, if waiting helps.
    pub(crate) fn refills_in_ms(&self) -> Option<u64> {
        match self {
            Self::Quota { limit: 0, .. }
            | Self::Quota {
                bound: "cache_bytes" | "counters" | STORAGE_BYTES,
                ..
            } => None,
            Self::Configured { wait_ms } | Self::Quota { wait_ms, .. } => Some(*wait_ms),
        }
    }

    fn wait_ms(&self) -> u64 {
        match self {
            Self::Configured { wait_ms } | Self::Quota { wait_ms, .. } => *wait_ms,
        }
    }
}

impl From<Exceeded> for Failure {
    fn from(exceeded: Exceeded) -> Self {
        let (reason, wait_ms) = match &exceeded {
            Exceeded::Configured { wait_ms } => ("tenant_quota", *wait_ms),
            Exceeded::Quota { wait_ms, .. } => ("quota_exceeded", *wait_ms),
        };
        let mut message = exceeded.to_string();
        if let Exceeded::Quota {
            bound: STORAGE_BYTES,
            ..
        } = exceeded
        {
            message += &format!("; {}", Remedy::FreeQuota);
        }
        Self::new(Code::Overloaded, message)
            .with_reason(reason)
            .with_retry_after_ms(wait_ms)
    }
}

impl Quotas {
    pub(crate) fn new(configured: PublishQuota) -> Self {
        Self {
            configured,
            tenants: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns a tenant's usage. On first use, it takes the tenant's quotas from `catalogue`.
    pub(crate) fn of(&self, tenant: &TenantId, catalogue: &Catalogue) -> Arc<TenantUse> {
        let mut tenants = self.lock();
        if let Some(known) = tenants.get(tenant) {
            return Arc::clone(known);
        }
        let rate = self.configured.tenants.get(tenant.as_str());
        let (bytes, messages) = rate.map_or(
            (
                self.configured.bytes_per_second,
                self.configured.messages_per_second,
            ),
            |rate| (rate.bytes_per_second, rate.messages_per_second),
        );
        let made = Arc::new(TenantUse::new(
            tenant.clone(),
            bytes,
            messages,
            self.started,
        ));
        if let Some(entry) = catalogue.tenant(tenant.as_str()) {
            made.set(&entry.quotas);
        }
        tenants.insert(tenant.clone(), Arc::clone(&made));
        made
    }

    /// Applies the quotas of a changed catalogue.
    pub(crate) fn follow(&self, catalogue: &Catalogue) {
        self.lock().retain(|tenant, held| {
            match catalogue.tenant(tenant.as_str()) {
                Some(entry) => held.set(&entry.quotas),
                None if Arc::strong_count(held) == 1 => return false,
                None => {}
            }
            true
        });
    }

    /// Stores the measured cache bytes and counters of each namespace.
    pub(crate) fn measured(&self, held: &BTreeMap<(TenantId, String), CacheUsage>) {
        for (tenant, used) in self.lock().iter() {
            let of_tenant = held.iter().filter(|((owner, _), _)| owner == tenant);
            used.measured(of_tenant.map(|((_, namespace), sizes)| (namespace.clone(), *sizes)));
        }
    }

    /// Stores what the whole cluster holds.
    pub(crate) fn measured_storage(&self, report: &StorageReport, catalogue: &Catalogue) {
        for (tenant, _) in catalogue.tenants() {
            // A tenant that has not connected yet must not start with an estimate of zero.
            if catalogue.limits_storage(tenant.as_str()) || self.lock().contains_key(tenant) {
                self.of(tenant, catalogue).measured_storage(report);
            }
        }
    }

    /// Lists the usage of each tenant.
    pub(crate) fn listing(&self) -> Vec<ListedTenant> {
        let mut listed: Vec<_> = self.lock().values().map(|used| used.listing()).collect();
        listed.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        listed
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TenantId, Arc<TenantUse>>> {
        self.tenants.lock()
    }
}

/// One tenant in the operator's listing.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ListedTenant {
    pub(crate) tenant: String,
    /// Requests that were refused since the broker started.
    pub(crate) refused: u64,
    #[serde(flatten)]
    pub(crate) all: ListedScope,
    pub(crate) namespaces: Vec<ListedScope>,
    pub(crate) principals: Vec<ListedScope>,
    /// Whether some principals were left out of the list.
    pub(crate) truncated: bool,
}

/// One scope in the operator's listing. Values that the scope does not track are omitted.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ListedScope {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) connections: Option<u64>,
    pub(crate) subscriptions: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) counters: Option<u64>,
    /// The scope's quotas.
    pub(crate) limits: felix_meta::QuotaLimits,
}
