//! Chooses leaders and replica sets by liveness, zone and load.

use felix_model::routing::TRANSACTION_SHARDS;
use felix_model::{CacheId, Incarnation, ShardIndex, StreamId};

use super::observed::{Impairment, Incoming};
use super::{Assigned, Assignment, BrokerId, Cluster, Loads, ResourceId};
use crate::limits::{ASSIGNMENTS_PER_EVENT, GROUPS_SHARDS, REPLICATION_FACTOR_DEFAULT};
use crate::record::{CacheRecord, StreamRecord};

/// The shards and copies that a stream or cache needs.
pub(super) struct Demand {
    pub(super) resource: ResourceId,
    incarnation: Incarnation,
    shards: u32,
    pub(super) copies: u32,
    pub(super) durable: bool,
}

impl Demand {
    pub(super) fn of_stream(record: &StreamRecord) -> Self {
        Self {
            resource: ResourceId::Stream(StreamId {
                tenant: record.tenant_id.clone(),
                namespace: record.namespace.clone(),
                stream: record.stream.clone(),
            }),
            incarnation: record.incarnation,
            shards: record.shards,
            copies: record.replication_factor,
            durable: record.durable,
        }
    }

    pub(super) fn of_cache(record: &CacheRecord) -> Self {
        Self {
            resource: ResourceId::Cache(CacheId {
                tenant: record.tenant_id.clone(),
                namespace: record.namespace.clone(),
                cache: record.cache.clone(),
            }),
            incarnation: record.incarnation,
            shards: record.shards,
            copies: record.replication_factor,
            durable: record.durable,
        }
    }

    /// The shards and copies that the internal streams need.
    pub(super) fn of_internal_streams(cluster: &Cluster) -> impl Iterator<Item = Self> + use<> {
        let groups = ResourceId::Stream(StreamId::kafka_groups());
        // Once `_groups` is replicated, removing a broker must not reduce an internal stream to a single copy.
        let has_copies = |shard: &Assignment| shard.replicas.len() > 1;
        let is_replicated = |resource: &ResourceId| {
            let placement = cluster.placement(resource);
            placement.is_some_and(|placement| placement.shards.iter().all(has_copies))
        };
        let demand = |resource: ResourceId, shards| Self {
            incarnation: Incarnation(1),
            shards,
            copies: if is_replicated(&groups)
                || is_replicated(&resource)
                || cluster.replication_factor_max() >= REPLICATION_FACTOR_DEFAULT
            {
                REPLICATION_FACTOR_DEFAULT
            } else {
                1
            },
            durable: true,
            resource,
        };
        let transactions = ResourceId::Stream(StreamId::transactions());
        [
            demand(groups.clone(), GROUPS_SHARDS),
            demand(transactions, TRANSACTION_SHARDS),
        ]
        .into_iter()
    }
}

impl Cluster {
    /// Whether any shard of a stream is on several brokers.
    pub(crate) fn is_replicated(&self, stream: &StreamRecord) -> bool {
        let has_copies = |shard: &Assignment| shard.members().any(|id| id != shard.leader);
        self.placement(&Demand::of_stream(stream).resource)
            .is_some_and(|placement| placement.shards.iter().any(has_copies))
    }
}

/// The assignments that must change to meet the demands, as many as fit one event.
pub(super) fn plan(cluster: &Cluster, demands: impl IntoIterator<Item = Demand>) -> Vec<Assigned> {
    let mut planner = Planner {
        cluster,
        loads: cluster.loads.clone(),
        own: Loads::default(),
        incoming: cluster.observing.incoming.clone(),
    };
    let mut assigned = Vec::new();
    let mut count = 0;
    for demand in demands {
        if !cluster.is_formed() || count >= ASSIGNMENTS_PER_EVENT {
            break;
        }
        planner.own = Loads::default();
        let shards: Vec<_> = (0..demand.shards)
            .map(ShardIndex)
            .filter_map(|shard| Some((shard, planner.change(&demand, shard)?)))
            .collect();
        count += shards.len();
        if !shards.is_empty() {
            assigned.push(Assigned {
                resource: demand.resource,
                incarnation: demand.incarnation,
                shards,
            });
        }
    }
    assigned
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardAge {
    New,
    Existing,
}

struct Planner<'a> {
    cluster: &'a Cluster,
    /// Each broker's load, including the assignments planned so far.
    loads: Loads,
    /// Like `loads`, but counting only the stream or cache being planned. Its shards tend to be busy at the same time,
    /// so spreading them has priority.
    own: Loads,
    /// The data that each broker will receive, including the copies planned so far.
    incoming: Incoming,
}

impl Planner<'_> {
    /// The next assignment of a shard; `None` when it stays as it is.
    fn change(&mut self, demand: &Demand, shard: ShardIndex) -> Option<Assignment> {
        let next = match self.cluster.assignment(&demand.resource, shard) {
            None => self.first(demand, shard)?,
            Some(_) if self.cluster.status.recovering => return None,
            Some(current) => {
                let next = self.repair(demand, current.clone()).after(current)?;
                self.loads.count(current, -1);
                next.members()
                    .filter(|id| current.members().all(|member| member != *id))
                    .for_each(|id| self.incoming.add(id, &next));
                next
            }
        };
        self.loads.count(&next, 1);
        self.own.count(&next, 1);
        Some(next)
    }

    fn first(&self, demand: &Demand, shard: ShardIndex) -> Option<Assignment> {
        if let Some(holder) = self.cluster.restored_on(&demand.resource, shard) {
            return Some(self.repair(demand, Assignment::alone(holder)));
        }
        let (founder, founded_at) = self.cluster.founder?;
        // Streams that predate the cluster start on the founding broker, which has their records. An internal stream
        // that is added later is placed like a new stream, because the founder has none of its records and may be long
        // gone.
        let groups = ResourceId::Stream(StreamId::kafka_groups());
        let is_late = demand.resource.is_internal() && self.cluster.placement(&groups).is_some();
        if demand.incarnation.0 <= founded_at.0 && !is_late {
            return Some(self.repair(demand, Assignment::alone(founder)));
        }
        let has_room = |id: &BrokerId| self.cluster.is_eligible(*id) && !self.cluster.is_full(*id);
        let leader = self.best_leader(self.all_brokers().filter(has_room));
        let mut first = Assignment::alone(leader.or_else(|| self.best_leader(self.all_brokers()))?);
        if demand.durable {
            first.replicas = self.replica_set(&first, demand.copies, ShardAge::New);
        }
        Some(first)
    }

    /// Replaces a dead or impaired leader, advances a move by one step, and starts or abandons a change of the replica set.
    fn repair(&self, demand: &Demand, mut shard: Assignment) -> Assignment {
        let is_live = |id: &BrokerId| self.cluster.is_live(*id);
        if !is_live(&shard.leader) {
            // Only a member of the replica set can hold a durable shard's data.
            let may_lead = |id: &BrokerId| !demand.durable || shard.replicas.contains(id);
            let candidates = self
                .cluster
                .brokers()
                .map(|broker| broker.id)
                .filter(is_live)
                .filter(may_lead);
            let Some(successor) = shard
                .successor
                .filter(is_live)
                .or_else(|| self.best_leader(candidates))
            else {
                if shard.moving.take().is_some() {
                    shard.joining.clear();
                }
                return Assignment {
                    successor: None,
                    ..shard
                };
            };
            shard.leader = successor;
        } else if let Some(successor) = self.replacement_for_impaired(demand, &shard) {
            shard.set_leader(successor);
        }
        if !demand.durable {
            return Assignment {
                replicas: vec![shard.leader],
                joining: Vec::new(),
                ..shard
            };
        }
        // A single-copy shard has two replicas during a move. If one goes down, the shard can continue on the other.
        // Only the survivor knows whether it has lost records, so it completes the change of replicas itself.
        if demand.copies == 1
            && shard.replicas.len() == 2
            && !self.cluster.has_majority(&shard.replicas)
        {
            return Assignment {
                joining: vec![shard.leader],
                successor: None,
                moving: None,
                ..shard
            };
        }
        self.cluster.advance(&mut shard);
        self.cluster.approach_target(&mut shard);
        if shard.moving.is_some() {
            return shard;
        }
        let wanted = self.replica_set(&shard, demand.copies, ShardAge::Existing);
        // If no spare broker has room for a copy, leave the copy where it is.
        let drops_copy = wanted.len() < shard.replicas.len().min(demand.copies as usize);
        // A removed leader must hand over before the set shrinks. The set always includes the leader, so shrinking it
        // now would drop a copy on a broker that stays.
        let keeps_removed =
            wanted.len() < shard.replicas.len() && !self.cluster.keeps_copies(shard.leader);
        if keeps_removed || (drops_copy && self.cluster.spares(&shard).next().is_some()) {
            shard.joining.clear();
            return shard;
        }
        // Writes need majorities of both sets, so a next set that is mostly down would stop the shard.
        shard.joining = if self.cluster.has_majority(&wanted) && wanted != shard.replicas {
            wanted
        } else {
            Vec::new()
        };
        shard
    }

    /// The broker that should take over if the shard's leader is impaired.
    fn replacement_for_impaired(&self, demand: &Demand, shard: &Assignment) -> Option<BrokerId> {
        let cluster = self.cluster;
        let impairment = cluster.impairment(shard.leader)?;
        if cluster.status.paused && impairment == Impairment::Degraded {
            return None;
        }
        let is_sound = |id: &BrokerId| {
            cluster.is_live(*id) && cluster.impairment(*id).is_none() && !cluster.is_full(*id)
        };
        let is_worthwhile = match demand.durable {
            // Otherwise every write would still wait for the impaired broker.
            true => {
                2 * shard.replicas.iter().copied().filter(is_sound).count() > shard.replicas.len()
            }
            false => impairment == Impairment::Unreachable,
        };
        let may_lead = |id: &BrokerId| {
            cluster.is_eligible(*id) && (!demand.durable || shard.replicas.contains(id))
        };
        let candidates = self.all_brokers().filter(is_sound).filter(may_lead);
        self.best_leader(candidates).filter(|_| is_worthwhile)
    }

    /// Chooses a shard's replica set: first its leader, then brokers that already hold the shard, then other brokers.
    ///
    /// A new shard takes a full disk as a last resort, because it must not acknowledge writes with too few copies.
    fn replica_set(&self, shard: &Assignment, copies: u32, age: ShardAge) -> Vec<BrokerId> {
        let is_new = age == ShardAge::New;
        let mut set = vec![shard.leader];
        while set.len() < copies as usize {
            let others = self
                .cluster
                .holders()
                .filter(|broker| !set.contains(&broker.id))
                .filter(|broker| is_new || self.can_hold(shard, broker.id));
            let best = others.min_by_key(|broker| {
                (
                    !shard.replicas.contains(&broker.id),
                    !broker.is_live(),
                    !shard.joining.contains(&broker.id),
                    !broker.is_eligible(),
                    is_new && self.cluster.is_full(broker.id),
                    self.cluster.zone_mates(broker.id, &set),
                    self.loads.of(broker.id).replicas,
                )
            });
            let Some(best) = best else { break };
            set.push(best.id);
        }
        set.sort_unstable();
        set
    }

    /// Whether a broker holds the shard or has room for it. A broker that is already receiving the shard qualifies
    /// until its disk is full.
    fn can_hold(&self, shard: &Assignment, broker: BrokerId) -> bool {
        if shard.joining.contains(&broker) && !self.cluster.is_full(broker) {
            return true;
        }
        shard.replicas.contains(&broker) || self.cluster.has_room(broker, shard, &self.incoming)
    }

    fn best_leader(&self, candidates: impl Iterator<Item = BrokerId>) -> Option<BrokerId> {
        candidates.min_by_key(|id| {
            (
                !self.cluster.is_live(*id),
                !self.cluster.is_eligible(*id),
                self.cluster.impairment(*id).is_some(),
                self.own.of(*id).leaders,
                self.loads.of(*id).leaders,
            )
        })
    }

    fn all_brokers(&self) -> impl Iterator<Item = BrokerId> {
        self.cluster.holders().map(|broker| broker.id)
    }
}
