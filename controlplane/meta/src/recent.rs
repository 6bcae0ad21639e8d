//! Remembers which streams and caches changed last, so that a broker need not look at all of them after each write.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_model::{CacheId, StreamId};

use crate::catalogue::Catalogue;
use crate::change::Changed;
use crate::cluster::ResourceId;
use crate::event::Event;
use crate::shared::SharedMap;

/// How many changes are kept. A reader that is further behind rescans everything. That happens at most once per this
/// many changes, so it costs little overall.
const KEPT: u64 = 4096;

/// The latest changes, numbered. They are not part of the state: they are neither stored nor compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recent {
    /// Identifies the state from which `count` started. Two counts can be compared only if they share this `Arc`.
    origin: Arc<()>,
    count: u64,
    changed: SharedMap<u64, ResourceId>,
}

impl Catalogue {
    /// The streams and caches whose records or assignments changed since `before`, an earlier state of this catalogue.
    /// Returns `None` if the caller must assume that all have changed: after a snapshot, a change of quotas, or
    /// thousands of changes.
    #[must_use]
    pub fn changed_since(&self, before: &Self) -> Option<BTreeSet<&ResourceId>> {
        let now = &self.recent;
        let before = &before.recent;
        if !Arc::ptr_eq(&now.origin, &before.origin) || before.count > now.count {
            return None;
        }
        (before.count..now.count)
            .map(|number| now.changed.get(&number))
            .collect()
    }
}

impl Recent {
    pub(crate) fn note_record(&mut self, changed: &Changed) {
        self.push(match changed.clone() {
            Changed::Stream(tenant, namespace, stream, _) => ResourceId::Stream(StreamId {
                tenant,
                namespace,
                stream,
            }),
            Changed::Cache(tenant, namespace, cache, _) => ResourceId::Cache(CacheId {
                tenant,
                namespace,
                cache,
            }),
            Changed::Tenant(..) | Changed::Namespace(..) => return,
        });
    }

    /// Records an event's changes to assignments and quotas.
    pub(crate) fn note_event(&mut self, event: &Event) {
        // Quotas limit the retention of every stream in their scope.
        if matches!(
            event,
            Event::QuotaSet { .. } | Event::QuotaRemoved { .. } | Event::ClusterRestored
        ) {
            *self = Self::default();
        }
        for assigned in event.assigned() {
            self.push(assigned.resource.clone());
        }
    }

    fn push(&mut self, resource: ResourceId) {
        self.changed.insert(self.count, resource);
        if let Some(oldest) = self.count.checked_sub(KEPT) {
            self.changed.remove(&oldest);
        }
        self.count += 1;
    }
}

impl PartialEq for Recent {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Recent {}
