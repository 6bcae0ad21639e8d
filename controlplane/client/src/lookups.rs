//! Gives a server each tenant's keys and revocations from its copy of the catalogue. Also limits how often a failed
//! lookup causes a request to the control plane.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use felix_auth::{KeySet, PublicKey, Revocation, Revocations};
use felix_meta::TenantEntry;
use felix_model::TenantId;
use parking_lot::Mutex;

use crate::follower::Follower;
use crate::limits::CATALOGUE_PAUSE;

/// Lookups in the catalogue that a [`Follower`] keeps.
#[derive(Debug)]
pub struct Lookups {
    follower: Follower,
    /// Each tenant's keys and revocations, with the catalogue entry that they were built from.
    tenants: Mutex<HashMap<TenantId, (Arc<TenantEntry>, TenantAuth)>>,
    caught_up: Mutex<Option<Instant>>,
    /// When the control plane last failed to answer.
    unreachable: Mutex<Option<Instant>>,
}

/// The keys and revocations that a tenant's tokens are checked against. Each part stays the same `Arc` until it
/// changes.
#[derive(Clone, Debug)]
pub struct TenantAuth {
    /// The keys that verify the tenant's tokens.
    pub keys: Arc<KeySet>,
    /// The compiled revocations.
    pub revocations: Arc<Revocations>,
}

impl TenantAuth {
    /// Whether `other` has the same keys and revocations, compared by pointer.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.keys, &other.keys) && Arc::ptr_eq(&self.revocations, &other.revocations)
    }
}

impl Lookups {
    /// Starts with nothing cached.
    pub fn new(follower: Follower) -> Self {
        Self {
            follower,
            tenants: Mutex::default(),
            caught_up: Mutex::default(),
            unreachable: Mutex::default(),
        }
    }

    /// The source of the catalogue.
    pub fn follower(&self) -> &Follower {
        &self.follower
    }

    /// The keys that verify a tenant's tokens; none for an unknown tenant.
    pub fn keys(&self, tenant: &TenantId) -> Arc<KeySet> {
        self.tenant_auth(tenant)
            .map(|auth| auth.keys)
            .unwrap_or_default()
    }

    /// Returns a tenant's keys and revocations, or `None` for an unknown tenant.
    pub fn tenant_auth(&self, tenant: &TenantId) -> Option<TenantAuth> {
        let catalogue = self.follower.current();
        let entry = catalogue.tenant(tenant.as_str())?;
        let mut tenants = self.tenants.lock();
        let before = tenants.get(tenant);
        if let Some((_, auth)) = before.filter(|(old, _)| Arc::ptr_eq(old, entry)) {
            return Some(auth.clone());
        }
        // Reuse the keys and the revocations if they are unchanged. Most changes affect only streams.
        let auth = TenantAuth {
            keys: match before {
                Some((old, auth)) if old.keys == entry.keys => Arc::clone(&auth.keys),
                _ => Arc::new(keys(entry)),
            },
            revocations: match before {
                Some((old, auth)) if old.revocations == entry.revocations => {
                    Arc::clone(&auth.revocations)
                }
                _ => Arc::new(revocations(entry)),
            },
        };
        tenants.retain(|tenant, _| catalogue.tenant(tenant.as_str()).is_some());
        tenants.insert(tenant.clone(), (Arc::clone(entry), auth.clone()));
        Some(auth)
    }

    /// Refreshes the catalogue after a token named an unknown key, at most once a second. Returns whether it was
    /// refreshed.
    pub async fn catch_up(&self) -> bool {
        {
            let mut caught_up = self.caught_up.lock();
            if caught_up.is_some_and(|at| at.elapsed() < CATALOGUE_PAUSE) {
                return false;
            }
            *caught_up = Some(Instant::now());
        }
        self.refresh().await
    }

    /// Refreshes the catalogue after a name was not found, unless the control plane has just failed to answer. The miss
    /// is not cached, because the name may be created at any moment. Concurrent callers share one request.
    pub async fn refresh_after_miss(&self) {
        let failed_at = *self.unreachable.lock();
        if failed_at.is_none_or(|at| at.elapsed() >= CATALOGUE_PAUSE) && !self.refresh().await {
            *self.unreachable.lock() = Some(Instant::now());
        }
    }

    /// Fetches every change made so far. Returns whether the control plane answered.
    pub async fn refresh(&self) -> bool {
        // Box the future, because it is large and would otherwise be part of every caller's future.
        let refreshed = Box::pin(self.follower.refresh()).await;
        if let Err(error) = &refreshed {
            tracing::warn!(%error, "cannot refresh the catalogue from the control plane; using the local copy");
        }
        refreshed.is_ok()
    }
}

fn keys(entry: &TenantEntry) -> KeySet {
    let public = entry.keys.iter().map(|key| PublicKey {
        kid: key.kid.clone(),
        x: key.x.clone(),
    });
    KeySet::new(&public.collect::<Vec<_>>())
}

fn revocations(entry: &TenantEntry) -> Revocations {
    Revocations::new(entry.revocations.iter().map(|record| Revocation {
        kind: record.kind,
        id: &record.id,
        not_before_ms: record.not_before_ms,
    }))
}
