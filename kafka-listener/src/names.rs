//! What the catalogue says: which topics a tenant has, and which keys verify its tokens.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use felix_auth::{KeySet, PublicKey, Revocation, Revocations};
use felix_controlplane_client::{Follower, FollowerState};
use felix_meta::{Catalogue, TenantEntry};
use felix_model::{ShardIndex, TenantId};
use parking_lot::Mutex;

use crate::limits::CATALOGUE_PAUSE;
use crate::topics::{NewStream, Topic, Topics, place};

/// Names, through the catalogue this listener follows.
#[derive(Debug)]
pub(crate) struct Names {
    follower: Follower,
    /// What was made of each tenant's entry, as long as the entry is the same.
    made: Mutex<HashMap<TenantId, Made>>,
    caught_up: Mutex<Option<Instant>>,
    /// When the control plane last failed to answer.
    unreachable: Mutex<Option<Instant>>,
}

/// What a login rests on: the keys of its tenant, and what of it was revoked.
#[derive(Clone, Debug)]
pub(crate) struct TenantAuth {
    pub(crate) keys: Arc<KeySet>,
    pub(crate) revocations: Arc<Revocations>,
}

impl TenantAuth {
    /// Whether nothing changed between the two.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.keys, &other.keys) && Arc::ptr_eq(&self.revocations, &other.revocations)
    }
}

#[derive(Clone, Debug)]
struct Made {
    entry: Arc<TenantEntry>,
    keys: Arc<KeySet>,
    revocations: Arc<Revocations>,
    topics: Arc<Topics>,
}

impl Names {
    pub(crate) fn new(follower: Follower) -> Self {
        Self {
            follower,
            made: Mutex::default(),
            caught_up: Mutex::default(),
            unreachable: Mutex::default(),
        }
    }

    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.follower.current()
    }

    /// Resolves once the catalogue meets a condition.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Catalogue) -> bool) {
        let mut changes = self.follower.watch();
        let has_stopped = changes.wait_for(|now| condition(now)).await.is_err();
        if has_stopped {
            std::future::pending::<()>().await;
        }
    }

    /// Whether half of a partition's replicas or more are down. While the control plane is silent, they may be back.
    pub(crate) fn lacks_majority(&self, catalogue: &Catalogue, topic: &Topic, shard: u32) -> bool {
        let cluster = catalogue.cluster();
        let Some(assignment) = cluster.assignment(&topic.resource, ShardIndex(shard)) else {
            return false;
        };
        let live = assignment
            .replicas
            .iter()
            .filter(|id| cluster.is_live(**id));
        2 * live.count() <= assignment.replicas.len() && self.state() == FollowerState::Following
    }

    /// The keys that verify a tenant's tokens; none for a tenant nobody knows.
    pub(crate) fn keys(&self, tenant: &TenantId) -> Arc<KeySet> {
        self.made(tenant)
            .map_or_else(Arc::default, |made| made.keys)
    }

    /// What logins of a tenant rest on; `None` once nobody knows the tenant.
    pub(crate) fn tenant_auth(&self, tenant: &TenantId) -> Option<TenantAuth> {
        self.made(tenant).map(|made| TenantAuth {
            keys: made.keys,
            revocations: made.revocations,
        })
    }

    /// The topics of a tenant as far as they are known here; none for a tenant nobody knows.
    pub(crate) fn topics(&self, tenant: &TenantId) -> Arc<Topics> {
        self.made(tenant)
            .map_or_else(Arc::default, |made| made.topics)
    }

    /// Where a topic that does not exist belongs; `None` when no stream can have its name.
    pub(crate) fn place(&self, tenant: &TenantId, topic: &str) -> Option<NewStream> {
        let entry = self.made(tenant)?.entry;
        place(&entry, topic).ok()
    }

    /// The topics of a tenant, after asking the control plane if one of these is not known here: what was created a
    /// moment ago is there. Lookups share their requests, so misspelt names cost one request at a time.
    pub(crate) async fn topics_with<'a>(
        &self,
        tenant: &TenantId,
        mut names: impl Iterator<Item = &'a str>,
    ) -> Arc<Topics> {
        let topics = self.topics(tenant);
        if names.all(|name| topics.named(name).is_some()) {
            return topics;
        }
        let is_down = self
            .unreachable
            .lock()
            .is_some_and(|at| at.elapsed() < CATALOGUE_PAUSE);
        if !is_down && !self.refresh().await {
            *self.unreachable.lock() = Some(Instant::now());
        }
        self.topics(tenant)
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

    /// Asks the control plane for what is new; whoever just changed something sees the change afterwards.
    pub(crate) async fn refresh(&self) -> bool {
        match self.follower.refresh().await {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, "the control plane could not be asked; the catalogue held here decides");
                false
            }
        }
    }

    /// Whether a catalogue is held that this build understands.
    pub(crate) fn state(&self) -> FollowerState {
        self.follower.state().borrow().clone()
    }

    fn made(&self, tenant: &TenantId) -> Option<Made> {
        let catalogue = self.follower.current();
        let entry = catalogue.tenant(tenant.as_str())?;
        let mut known = self.made.lock();
        if let Some(made) = known.get(tenant)
            && Arc::ptr_eq(&made.entry, entry)
        {
            return Some(made.clone());
        }
        // Most changes are to streams: what logins rest on is made again only when it changed.
        let before = known.get(tenant);
        let made = Made {
            keys: before
                .filter(|before| before.entry.keys == entry.keys)
                .map_or_else(|| Arc::new(keys(entry)), |before| Arc::clone(&before.keys)),
            revocations: before
                .filter(|before| before.entry.revocations == entry.revocations)
                .map_or_else(
                    || Arc::new(revocations(entry)),
                    |before| Arc::clone(&before.revocations),
                ),
            topics: Arc::new(Topics::of(entry)),
            entry: Arc::clone(entry),
        };
        known.retain(|tenant, _| catalogue.tenant(tenant.as_str()).is_some());
        known.insert(tenant.clone(), made.clone());
        Some(made)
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
    let records = entry.revocations.iter().map(|record| Revocation {
        kind: record.kind,
        id: &record.id,
        not_before_ms: record.not_before_ms,
    });
    Revocations::new(records)
}
