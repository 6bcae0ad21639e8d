//! Looks up names, keys and revocations in the catalogue, and asks the control plane about unknown names.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use felix_auth::{KeySet, Principal, PublicKey, Revocation, Revocations, RevokedKind};
use felix_controlplane_client::Follower;
use felix_engine::Overflow;
use felix_journal::RetentionPolicy;
use felix_meta::{CacheRecord, Catalogue, StreamRecord, TenantEntry};
use felix_model::{StreamId, TenantId};
use parking_lot::Mutex;

use crate::limits::CATALOGUE_PAUSE;
use crate::logs::stream::{Kind, StreamSpec};
use crate::logs::sync_mode;

/// Names, through the catalogue this broker follows.
#[derive(Debug)]
pub(crate) struct Names {
    follower: Follower,
    /// When the control plane last failed to answer.
    unreachable: Mutex<Option<Instant>>,
    /// Key sets as they were made from a tenant's entry.
    keys: Mutex<HashMap<TenantId, MadeKeys>>,
    /// What was revoked, as it was made from a tenant's entry.
    revoked: Mutex<HashMap<TenantId, MadeRevocations>>,
    caught_up: Mutex<Option<Instant>>,
}

/// A key set, and the entry it was made from.
type MadeKeys = (Arc<TenantEntry>, Arc<KeySet>);

/// The revocations, and the entry they were made from.
type MadeRevocations = (Arc<TenantEntry>, Arc<Revocations>);

impl Names {
    pub(crate) fn new(follower: Follower) -> Self {
        Self {
            follower,
            unreachable: Mutex::default(),
            keys: Mutex::default(),
            revoked: Mutex::default(),
            caught_up: Mutex::default(),
        }
    }

    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.follower.current()
    }

    pub(crate) fn follower(&self) -> &Follower {
        &self.follower
    }

    /// The keys that verify a tenant's tokens; none for a tenant nobody knows.
    pub(crate) fn keys(&self, tenant: &TenantId) -> Arc<KeySet> {
        let catalogue = self.catalogue();
        let Some(entry) = catalogue.tenant(tenant.as_str()) else {
            return Arc::new(KeySet::default());
        };
        let mut known = self.keys.lock();
        if let Some((made_from, keys)) = known.get(tenant)
            && (Arc::ptr_eq(made_from, entry) || made_from.keys == entry.keys)
        {
            return Arc::clone(keys);
        }
        let public: Vec<PublicKey> = entry
            .keys
            .iter()
            .map(|key| PublicKey {
                kid: key.kid.clone(),
                x: key.x.clone(),
            })
            .collect();
        let keys = Arc::new(KeySet::new(&public));
        known.retain(|tenant, _| catalogue.tenant(tenant.as_str()).is_some());
        known.insert(tenant.clone(), (Arc::clone(entry), Arc::clone(&keys)));
        keys
    }

    /// What of that which a token rests on is gone, as the catalogue held here has it.
    pub(crate) fn revoked(&self, holder: &Holder) -> Option<Revoked> {
        let catalogue = self.catalogue();
        let Some(entry) = catalogue.tenant(holder.principal.tenant.as_str()) else {
            return Some(Revoked::Tenant);
        };
        if !entry.keys.iter().any(|key| *key.kid == *holder.key) {
            return Some(Revoked::Key);
        }
        let covered = self.revocations(&holder.principal.tenant, entry);
        let covered = covered.covers(&holder.principal);
        covered.map(|by| Revoked::Named(by.kind))
    }

    /// What of a tenant was revoked, compiled once for every change of it.
    fn revocations(&self, tenant: &TenantId, entry: &Arc<TenantEntry>) -> Arc<Revocations> {
        let mut known = self.revoked.lock();
        if let Some((made_from, revocations)) = known.get(tenant)
            && (Arc::ptr_eq(made_from, entry) || made_from.revocations == entry.revocations)
        {
            return Arc::clone(revocations);
        }
        let records = entry.revocations.iter().map(|record| Revocation {
            kind: record.kind,
            id: &record.id,
            not_before_ms: record.not_before_ms,
        });
        let made = Arc::new(Revocations::new(records));
        let catalogue = self.catalogue();
        known.retain(|tenant, _| catalogue.tenant(tenant.as_str()).is_some());
        known.insert(tenant.clone(), (Arc::clone(entry), Arc::clone(&made)));
        made
    }

    /// Asks the control plane for what is new, at most once a second however often it is called. `true` when it was
    /// asked now.
    pub(crate) async fn catch_up(&self) -> bool {
        {
            let mut caught_up = self.caught_up.lock();
            if caught_up.is_some_and(|at| at.elapsed() < CATALOGUE_PAUSE) {
                return false;
            }
            *caught_up = Some(Instant::now());
        }
        self.refresh().await
    }

    /// A stream as the catalogue has it, after asking the control plane once if it is not known here.
    pub(crate) async fn stream(&self, id: &StreamId) -> Option<StreamSpec> {
        self.find(|catalogue| {
            catalogue
                .stream(
                    id.tenant.as_str(),
                    id.namespace.as_str(),
                    id.stream.as_str(),
                )
                .map(|record| spec(record, catalogue))
        })
        .await
    }

    /// A cache as the catalogue has it, found in the same way.
    pub(crate) async fn cache(
        &self,
        tenant: &str,
        namespace: &str,
        cache: &str,
    ) -> Option<Arc<CacheRecord>> {
        self.find(|catalogue| catalogue.cache(tenant, namespace, cache).cloned())
            .await
    }

    /// That a name was missing is not remembered, because it may be created the next moment. Lookups share their
    /// requests, so misspelt names cost the control plane one request at a time.
    async fn find<T>(&self, look: impl Fn(&Catalogue) -> Option<T>) -> Option<T> {
        if let Some(found) = look(&self.catalogue()) {
            return Some(found);
        }
        let is_down = self
            .unreachable
            .lock()
            .is_some_and(|at| at.elapsed() < CATALOGUE_PAUSE);
        if !is_down && !self.refresh().await {
            *self.unreachable.lock() = Some(Instant::now());
        }
        look(&self.catalogue())
    }

    async fn refresh(&self) -> bool {
        // Apart: a request to the control plane takes room that every stream's task would otherwise hold.
        match Box::pin(self.follower.refresh()).await {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, "the control plane could not be asked; the catalogue held here decides");
                false
            }
        }
    }
}

/// What serving a stream needs to know of it.
pub(crate) fn spec(record: &StreamRecord, catalogue: &Catalogue) -> StreamSpec {
    let (tenant, namespace) = (record.tenant_id.as_str(), record.namespace.as_str());
    let quota = catalogue.effective(tenant, Some(namespace), None);
    let max_bytes = [
        record.retention.max_size_bytes,
        quota.stream_retention_bytes,
    ];
    let kind = if record.durable {
        Kind::Durable {
            sync: sync_mode(record.sync),
            retention: RetentionPolicy {
                max_bytes: max_bytes.into_iter().flatten().min(),
                max_age_ms: record
                    .retention
                    .max_age_seconds
                    .map(|age| age.saturating_mul(1000)),
            },
            cleanup: record.cleanup,
        }
    } else {
        Kind::Memory {
            overflow: match record.overflow {
                felix_meta::Overflow::DropNew => Overflow::DropNew,
                felix_meta::Overflow::DropOld => Overflow::DropOld,
                felix_meta::Overflow::Block => Overflow::Block,
            },
        }
    };
    StreamSpec {
        id: StreamId {
            tenant: record.tenant_id.clone(),
            namespace: record.namespace.clone(),
            stream: record.stream.clone(),
        },
        incarnation: record.incarnation,
        shards: record.shards,
        routing: record.routing,
        max_record_bytes: record
            .max_record_bytes
            .min(crate::limits::STREAM_RECORD_BYTES_MAX),
        timestamps: record.timestamps,
        retention_covers_commits: record.retention_covers_commits,
        kind,
    }
}

/// Who holds a login, as his newest token says.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) principal: Arc<Principal>,
    /// Which key signed the token.
    pub(crate) key: Arc<str>,
    pub(crate) token: Token,
}

/// A token's text. Only members of a cluster keep it, to forward requests with.
#[derive(Clone, Default)]
pub(crate) struct Token(pub(crate) Option<Arc<str>>);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

/// What was revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Revoked {
    /// The tenant is gone.
    Tenant,
    /// The key that signed the token is retired.
    Key,
    /// What an operator took back, or what follows from a change of his.
    Named(RevokedKind),
}

impl Revoked {
    /// A word for answers and metrics.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Tenant => "tenant_gone",
            Self::Key => "key_retired",
            Self::Named(kind) => kind.name(),
        }
    }
}
