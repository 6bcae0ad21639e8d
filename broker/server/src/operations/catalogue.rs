//! Looks up names, keys and revocations in the catalogue, and asks the control plane about unknown names.

use std::sync::Arc;

use felix_auth::{Principal, RevokedKind};
use felix_controlplane_client::{Follower, Lookups};
use felix_engine::Overflow;
use felix_journal::RetentionPolicy;
use felix_meta::{CacheRecord, Catalogue, StreamRecord};
use felix_model::{StreamId, TimeMs};

use crate::config::Config;
use crate::logs::stream::{Kind, StreamSpec};
use crate::logs::sync_mode;

/// Looks up names in the catalogue that this broker follows. A stream or cache that is being restored counts as missing.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) lookups: Lookups,
}

impl Names {
    pub(crate) fn new(follower: Follower) -> Self {
        let lookups = Lookups::new(follower);
        Self { lookups }
    }

    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.follower().current()
    }

    pub(crate) fn follower(&self) -> &Follower {
        self.lookups.follower()
    }

    /// Returns why a login is revoked, or `None` if it is still valid.
    pub(crate) fn revoked(&self, holder: &Holder) -> Option<Revoked> {
        let catalogue = self.catalogue();
        let tenant = &holder.principal.tenant;
        let Some((entry, auth)) = catalogue
            .tenant(tenant.as_str())
            .zip(self.lookups.tenant_auth(tenant))
        else {
            return Some(Revoked::Tenant);
        };
        if !entry.keys.iter().any(|key| *key.kid == *holder.key) {
            return Some(Revoked::Key);
        }
        let covered = auth.revocations.covers(&holder.principal);
        covered.map(|by| Revoked::Named(by.kind))
    }

    /// Looks up a stream. If the catalogue lacks it, asks the control plane once.
    pub(crate) async fn stream(&self, id: &StreamId, config: &Config) -> Option<StreamSpec> {
        self.find(|catalogue| {
            catalogue
                .stream(
                    id.tenant.as_str(),
                    id.namespace.as_str(),
                    id.stream.as_str(),
                )
                .filter(|record| !record.restoring)
                .map(|record| spec(record, catalogue, config))
        })
        .await
    }

    /// Looks up a cache. If the catalogue lacks it, asks the control plane once.
    pub(crate) async fn cache(
        &self,
        tenant: &str,
        namespace: &str,
        cache: &str,
    ) -> Option<Arc<CacheRecord>> {
        self.find(|catalogue| {
            let record = catalogue.cache(tenant, namespace, cache);
            record.filter(|record| !record.restoring).cloned()
        })
        .await
    }

    async fn find<T>(&self, look: impl Fn(&Catalogue) -> Option<T>) -> Option<T> {
        if let Some(found) = look(&self.catalogue()) {
            return Some(found);
        }
        self.lookups.refresh_after_miss().await;
        look(&self.catalogue())
    }
}

/// Builds a stream's spec from its catalogue record.
pub(crate) fn spec(record: &StreamRecord, catalogue: &Catalogue, config: &Config) -> StreamSpec {
    let tenant = record.tenant_id.as_str();
    let namespace = record.namespace.as_str();
    let quota = catalogue.effective(tenant, Some(namespace), None);
    let max_bytes = [
        record.retention.max_size_bytes,
        quota.stream_retention_bytes,
    ];
    let kind = if record.durable {
        Kind::Durable {
            sync: sync_mode(config.sync_of(record.sync)),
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
            reader_bytes: config.subscriber_queue_max_bytes,
            overflow: match record.overflow {
                felix_meta::Overflow::DropNew => Overflow::DropNew,
                felix_meta::Overflow::DropOld => Overflow::DropOld,
                felix_meta::Overflow::Block => Overflow::Block,
            },
        }
    };
    let local_seconds = record.local_retention.max_age_seconds;
    let local_seconds = local_seconds.unwrap_or(felix_meta::LOCAL_RETENTION_SECONDS_DEFAULT);
    StreamSpec {
        id: record.id(),
        incarnation: record.incarnation,
        shards: record.shards,
        routing: record.routing,
        spread_keyless: record.spread_keyless,
        first_added_shard: record.first_added_shard,
        max_record_bytes: record
            .max_record_bytes
            .min(crate::limits::STREAM_RECORD_BYTES_MAX),
        timestamps: record.timestamps,
        retention_covers_commits: record.retention_covers_commits,
        compaction: record.compaction(),
        is_finalized: !catalogue
            .cluster()
            .awaits_finalize(felix_meta::SAFE_DEFAULTS),
        retention_held_until: match record.restoring {
            true => Some(TimeMs(u64::MAX)),
            false => catalogue
                .retention_held_until()
                .max(record.retention_held_until_ms),
        },
        holds_schedules: record.restoring || record.schedules_paused,
        quota_bytes: quota.stream_retention_bytes,
        local_retention: record.history.then(|| RetentionPolicy {
            max_bytes: record.local_retention.max_size_bytes,
            max_age_ms: Some(local_seconds.saturating_mul(1000)),
        }),
        may_have_history: record.may_have_history,
        queue: record.queue.clone(),
        kind,
    }
}

/// The principal of a login, according to its newest token.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) principal: Arc<Principal>,
    /// The id of the key that signed the token.
    pub(crate) key: Arc<str>,
    pub(crate) token: Token,
}

/// A token's text. The broker needs it to pass the client's requests on to other brokers and to the control plane.
#[derive(Clone, Default)]
pub(crate) struct Token(pub(crate) Option<Arc<str>>);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

/// Why a login was revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Revoked {
    /// The tenant is gone.
    Tenant,
    /// The key that signed the token is retired.
    Key,
    /// An operator revoked the login, directly or as the result of another change.
    Named(RevokedKind),
}

impl Revoked {
    /// The reason as one word, for error replies and metrics.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Tenant => "tenant_gone",
            Self::Key => "key_retired",
            Self::Named(kind) => kind.name(),
        }
    }
}
