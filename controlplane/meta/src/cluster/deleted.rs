//! Remembers the latest deletions, so that brokers can tell a deleted stream from one that a ledger restore has lost.

use felix_model::{CacheId, Incarnation, StreamId};
use serde::{Deserialize, Serialize};

use super::ResourceId;
use crate::catalogue::Catalogue;
use crate::change::Changed;
use crate::limits::DELETIONS_KEPT;
use crate::shared::{SharedMap, SharedSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deleted {
    all: SharedSet<(Incarnation, ResourceId)>,
    /// The entries of `all`, numbered in order of deletion.
    order: SharedMap<u64, (Incarnation, ResourceId)>,
}

impl Deleted {
    pub(super) fn contains(&self, resource: &ResourceId, incarnation: Incarnation) -> bool {
        self.all.contains(&(incarnation, resource.clone()))
    }

    pub(super) fn insert(&mut self, resource: ResourceId, incarnation: Incarnation) {
        let number = self.order.last().map_or(0, |(last, _)| last + 1);
        self.all.insert((incarnation, resource.clone()));
        self.order.insert(number, (incarnation, resource));
        if self.order.len() > DELETIONS_KEPT
            && let Some((&number, oldest)) = self.order.first()
        {
            self.all.remove(oldest);
            self.order.remove(&number);
        }
    }
}

impl Catalogue {
    /// The stream or cache that a change deletes from this state, if any.
    pub(crate) fn deletion(&self, changed: Changed) -> Option<(ResourceId, Incarnation)> {
        match changed {
            Changed::Stream(tenant, namespace, stream, None) => {
                let old = self.stream(tenant.as_str(), namespace.as_str(), stream.as_str())?;
                Some((
                    ResourceId::Stream(StreamId {
                        tenant,
                        namespace,
                        stream,
                    }),
                    old.incarnation,
                ))
            }
            Changed::Cache(tenant, namespace, cache, None) => {
                let old = self.cache(tenant.as_str(), namespace.as_str(), cache.as_str())?;
                Some((
                    ResourceId::Cache(CacheId {
                        tenant,
                        namespace,
                        cache,
                    }),
                    old.incarnation,
                ))
            }
            Changed::Tenant(..)
            | Changed::Namespace(..)
            | Changed::Stream(..)
            | Changed::Cache(..) => None,
        }
    }
}
