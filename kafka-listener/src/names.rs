//! Looks up a tenant's topics in the catalogue.

use std::collections::HashMap;
use std::sync::Arc;

use felix_controlplane_client::{Follower, FollowerState, Lookups};
use felix_meta::{Catalogue, TenantEntry};
use felix_model::{ShardIndex, TenantId};
use parking_lot::Mutex;

use crate::topics::{NewStream, Topic, Topics, place};

/// Names, through the catalogue this listener follows.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) lookups: Lookups,
    topics: Mutex<HashMap<TenantId, Built>>,
}

/// A tenant's topics, and the entry that they were built from.
type Built = (Arc<TenantEntry>, Arc<Topics>);

impl Names {
    pub(crate) fn new(follower: Follower) -> Self {
        Self {
            lookups: Lookups::new(follower),
            topics: Mutex::default(),
        }
    }

    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.lookups.follower().current()
    }

    /// Resolves once the catalogue meets a condition.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Catalogue) -> bool) {
        let mut changes = self.lookups.follower().watch();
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

    /// The topics of a tenant as far as they are known here; none for a tenant nobody knows.
    pub(crate) fn topics(&self, tenant: &TenantId) -> Arc<Topics> {
        let catalogue = self.catalogue();
        let Some(entry) = catalogue.tenant(tenant.as_str()) else {
            return Arc::default();
        };
        let mut known = self.topics.lock();
        if let Some((_, topics)) = known.get(tenant).filter(|(old, _)| Arc::ptr_eq(old, entry)) {
            return Arc::clone(topics);
        }
        let topics = Arc::new(Topics::of(entry));
        known.retain(|tenant, _| catalogue.tenant(tenant.as_str()).is_some());
        known.insert(tenant.clone(), (Arc::clone(entry), Arc::clone(&topics)));
        topics
    }

    /// Where a topic that does not exist belongs; `None` when no stream can have its name.
    pub(crate) fn place(&self, tenant: &TenantId, topic: &str) -> Option<NewStream> {
        place(self.catalogue().tenant(tenant.as_str())?, topic).ok()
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
        self.lookups.refresh_after_miss().await;
        self.topics(tenant)
    }

    /// Whether a catalogue is held that this build understands.
    pub(crate) fn state(&self) -> FollowerState {
        self.lookups.follower().state().borrow().clone()
    }
}
