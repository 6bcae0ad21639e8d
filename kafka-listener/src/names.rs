//! Looks up a tenant's topics in the catalogue.

use std::collections::HashMap;
use std::sync::Arc;

use felix_controlplane_client::{Follower, FollowerState, Lookups};
use felix_meta::{Catalogue, TenantEntry};
use felix_model::{ShardIndex, TenantId};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::limits::REFRESH_WAIT_MAX;
use crate::topics::{NewStream, Topic, Topics, place};

/// The listener's copy of the catalogue, with each tenant's topics cached.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) lookups: Lookups,
    topics: Mutex<HashMap<TenantId, TenantTopics>>,
}

/// A tenant's catalogue entry, and the topics that were built from it.
type TenantTopics = (Arc<TenantEntry>, Arc<Topics>);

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

    /// Whether at least half of a partition's replicas are down. Returns `false` while the control plane is
    /// unreachable, because the catalogue is then stale and the replicas may have recovered.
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

    /// A tenant's topics in the listener's copy of the catalogue. An unknown tenant has none.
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

    /// The namespace and stream name for a new topic, or `None` if the name is invalid.
    pub(crate) fn place(&self, tenant: &TenantId, topic: &str) -> Option<NewStream> {
        place(self.catalogue().tenant(tenant.as_str())?, topic).ok()
    }

    /// A tenant's topics. If one of `names` is unknown, refreshes the catalogue first, so that a new topic is found.
    /// Lookups share a refresh, so misspelt names cause at most one request at a time.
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

    /// Fetches the latest changes to the catalogue, but does not wait long for a slow control plane.
    pub(crate) async fn refresh_briefly(&self) {
        if timeout(REFRESH_WAIT_MAX, self.lookups.refresh())
            .await
            .is_err()
        {
            tracing::warn!("the control plane is slow; answering from the local catalogue");
        }
    }

    /// Whether the listener is following the catalogue, retrying, or too old to understand it.
    pub(crate) fn state(&self) -> FollowerState {
        self.lookups.follower().state().borrow().clone()
    }
}
