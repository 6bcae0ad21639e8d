//! Registered brokers and the shards assigned to them.
//!
//! `decide` and `planner` compute assignments, events list them, and this module only stores them. Placement rules can
//! therefore change without changing replayed history.

mod assignment;
mod broker;
mod decide;
mod planner;

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::{NodeId, ShardIndex};
use serde::{Deserialize, Serialize};

pub use self::assignment::{
    Assigned, Assignment, Placement, ResourceId, ShardChange, ShardRequest,
};
pub use self::broker::{BrokerId, BrokerRecord, BrokerSpec, BrokerState, Load};
pub use self::decide::ClusterCommand;
use crate::catalogue::Revision;
use crate::change::Changed;
use crate::event::Event;
use crate::limits::REPLICATION_FACTOR_DEFAULT;
use crate::shared::SharedMap;

/// The brokers and assignments at one revision of the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    brokers: SharedMap<BrokerId, BrokerRecord>,
    /// The broker that was given everything created up to that revision.
    founder: Option<(BrokerId, Revision)>,
    placements: SharedMap<ResourceId, Arc<Placement>>,
    loads: Loads,
}

impl Cluster {
    /// Whether no broker has ever registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.brokers.is_empty()
    }

    /// Whether shards are assigned. Until then a standalone broker may hold their data, and nothing is placed.
    #[must_use]
    pub const fn is_formed(&self) -> bool {
        self.founder.is_some()
    }

    /// The live and down brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers
            .values()
            .filter(|broker| broker.state != BrokerState::Replaced)
    }

    /// One broker, even if it was replaced.
    #[must_use]
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerRecord> {
        self.brokers.get(&id)
    }

    /// The broker that has this name now.
    #[must_use]
    pub fn broker_named(&self, name: &str) -> Option<&BrokerRecord> {
        self.brokers().find(|broker| broker.spec.node_id == *name)
    }

    /// Whether a broker is registered and live.
    #[must_use]
    pub fn is_live(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(BrokerRecord::is_live)
    }

    /// How many shards a broker is assigned.
    #[must_use]
    pub fn load(&self, id: BrokerId) -> Load {
        self.loads.of(id)
    }

    /// How many copies the brokers can hold of one shard.
    #[must_use]
    pub fn replication_factor_max(&self) -> u32 {
        if self.is_formed() {
            self.brokers().count() as u32
        } else {
            1
        }
    }

    /// The copies that durable data gets when its creator leaves the choice to the cluster.
    #[must_use]
    pub fn replication_factor_default(&self) -> u32 {
        if self.replication_factor_max() >= REPLICATION_FACTOR_DEFAULT {
            REPLICATION_FACTOR_DEFAULT
        } else {
            1
        }
    }

    /// The assignments of one stream or cache.
    #[must_use]
    pub fn placement(&self, resource: &ResourceId) -> Option<&Arc<Placement>> {
        self.placements.get(resource)
    }

    /// The assignment of one shard.
    #[must_use]
    pub fn assignment(&self, resource: &ResourceId, shard: ShardIndex) -> Option<&Assignment> {
        self.placement(resource)?.shards.get(shard.0 as usize)
    }

    /// The assignments of every stream and cache.
    pub fn placements(&self) -> impl Iterator<Item = (&ResourceId, &Arc<Placement>)> {
        self.placements.iter()
    }

    /// The placements that differ from an earlier state's; `None` for a deleted one.
    #[must_use]
    pub fn changed_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> Vec<(&'a ResourceId, Option<&'a Arc<Placement>>)> {
        self.placements.changed_since(&before.placements)
    }

    /// Stores what the event that makes `revision` says about brokers and assignments.
    pub(crate) fn apply(&mut self, event: &Event, revision: Revision) {
        if matches!(event, Event::ClusterRestored) {
            *self = Self::default();
        }
        if let Event::BrokerRegistered {
            broker, founder, ..
        } = event
        {
            self.set_state(&broker.spec.node_id, BrokerState::Replaced);
            self.brokers.insert(broker.id, broker.clone());
            if *founder {
                self.founder = Some((broker.id, revision));
            }
        }
        if let Event::BrokerDown { node_id, .. } = event {
            self.set_state(node_id, BrokerState::Down);
        }
        event.assigned().iter().for_each(|one| self.store(one));
    }

    /// Drops the assignments of a stream or cache that is deleted.
    pub(crate) fn forget_deleted(&mut self, changed: Changed) {
        let resource = match changed {
            Changed::Stream(tenant, namespace, stream, None) => {
                ResourceId::Stream(felix_model::StreamId {
                    tenant,
                    namespace,
                    stream,
                })
            }
            Changed::Cache(tenant, namespace, cache, None) => {
                ResourceId::Cache(felix_model::CacheId {
                    tenant,
                    namespace,
                    cache,
                })
            }
            Changed::Tenant(..)
            | Changed::Namespace(..)
            | Changed::Stream(..)
            | Changed::Cache(..) => return,
        };
        if let Some(placement) = self.placements.get(&resource) {
            placement
                .shards
                .iter()
                .for_each(|old| self.loads.count(old, -1));
            self.placements.remove(&resource);
        }
    }

    fn set_state(&mut self, name: &NodeId, state: BrokerState) {
        if let Some(broker) = self.broker_named(name.as_str()).cloned() {
            self.brokers
                .insert(broker.id, BrokerRecord { state, ..broker });
        }
    }

    fn store(&mut self, assigned: &Assigned) {
        let before = self.placements.get(&assigned.resource);
        let mut shards = before.map_or_else(Vec::new, |before| before.shards.clone());
        for (shard, new) in &assigned.shards {
            self.loads.count(new, 1);
            match shards.get_mut(shard.0 as usize) {
                Some(old) => self.loads.count(&std::mem::replace(old, new.clone()), -1),
                None => shards.push(new.clone()),
            }
        }
        let placement = Placement {
            incarnation: assigned.incarnation,
            shards,
        };
        self.placements
            .insert(assigned.resource.clone(), Arc::new(placement));
    }
}

/// Running totals, so that placing a stream does not walk all the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Loads(BTreeMap<BrokerId, Load>);

impl Loads {
    fn of(&self, id: BrokerId) -> Load {
        self.0.get(&id).copied().unwrap_or_default()
    }

    fn count(&mut self, assignment: &Assignment, by: i32) {
        for id in assignment.members() {
            let load = self.0.entry(id).or_default();
            load.replicas = load.replicas.saturating_add_signed(by);
            if id == assignment.leader {
                load.leaders = load.leaders.saturating_add_signed(by);
            }
        }
    }
}
