//! Decides commands about brokers and shards, and adds assignments to the events that need them.

use std::collections::BTreeMap;

use felix_model::{NodeId, ShardIndex};

use super::planner::{Demand, plan};
use super::{
    Assigned, Assignment, BrokerId, BrokerRecord, BrokerSpec, BrokerState, Cluster, ResourceId,
    ShardChange, ShardRequest,
};
use crate::catalogue::Catalogue;
use crate::check::{self, Invalid};
use crate::decide::{Conflict, Decision, Refused, room};
use crate::event::Event;
use crate::limits::{BROKERS_MAX, SHARD_REQUESTS_MAX};
use crate::lookup::{Kind, Missing};

/// A command about brokers and assignments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Add a broker, update its addresses, or mark it live again.
    Register(BrokerSpec),
    /// Forget all brokers and assignments after a restore. The broker that brings the records founds the cluster again.
    Restore,
    /// Stop waiting for a standalone broker's data, and give all existing shards to this broker.
    Adopt(NodeId),
    /// Mark a broker down and move its shards.
    MarkDown(BrokerId),
    /// Carry out a leader's requests.
    ChangeShards(BrokerId, Vec<ShardRequest>),
    /// Give up the replicas of a shard that are not live, with any records that only they hold.
    Promote(ResourceId, ShardIndex),
    /// Make the assignments that earlier events left open.
    Repair,
}

impl Catalogue {
    pub(crate) fn decide_cluster(&self, command: &ClusterCommand) -> Result<Decision, Refused> {
        let cluster = &self.cluster;
        let listing =
            |assigned: Vec<_>| (!assigned.is_empty()).then_some(Event::ShardsAssigned { assigned });
        let event = match command {
            ClusterCommand::Register(spec) => self.register(spec)?,
            ClusterCommand::Restore => Some(Event::ClusterRestored),
            ClusterCommand::Adopt(name) => cluster.adopt(name)?,
            ClusterCommand::MarkDown(id) => {
                let live = cluster.broker(*id).filter(|broker| broker.is_live());
                live.map(|broker| Event::BrokerDown {
                    node_id: broker.spec.node_id.clone(),
                    assigned: Vec::new(),
                })
            }
            ClusterCommand::ChangeShards(leader, requests) => {
                check::range(
                    "requests",
                    requests.len() as u64,
                    0,
                    SHARD_REQUESTS_MAX as u64,
                )?;
                listing(cluster.grant_all(*leader, requests))
            }
            ClusterCommand::Promote(resource, shard) => Some(cluster.promote(resource, *shard)?),
            ClusterCommand::Repair => listing(self.plan_all(cluster)),
        };
        Ok(event.map_or(Decision::Unchanged, Decision::Change))
    }

    /// Adds the assignments that follow from an event, so that both take effect in one revision.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other events move no shard")]
    pub(crate) fn assign(&self, event: &mut Event) -> Result<(), Invalid> {
        let mut cluster = self.cluster.clone();
        if matches!(
            event,
            Event::BrokerRegistered { .. } | Event::BrokerDown { .. }
        ) {
            cluster.apply(event, self.revision.next());
        }
        let (demands, assigned) = match event {
            Event::BrokerRegistered { assigned, .. } | Event::BrokerDown { assigned, .. } => {
                *assigned = self.plan_all(&cluster);
                return Ok(());
            }
            Event::ResourcesCreated {
                streams,
                caches,
                assigned,
            }
            | Event::RoomOpened {
                streams,
                caches,
                assigned,
                ..
            } => {
                let streams = streams.iter().map(|stream| Demand::of_stream(stream));
                let caches = caches.iter().map(|cache| Demand::of_cache(cache));
                (streams.chain(caches).collect(), assigned)
            }
            Event::StreamUpdated { stream, assigned } => {
                (vec![Demand::of_stream(stream)], assigned)
            }
            Event::CacheUpdated { cache, assigned } => (vec![Demand::of_cache(cache)], assigned),
            _ => return Ok(()),
        };
        let brokers = cluster.replication_factor_max();
        if let Some(demand) = demands.iter().find(|demand| demand.copies > brokers) {
            return Err(Invalid::TooFewBrokers {
                copies: demand.copies,
                brokers,
            });
        }
        *assigned = plan(&cluster, demands);
        Ok(())
    }

    fn plan_all(&self, cluster: &Cluster) -> Vec<Assigned> {
        let streams = self.streams().map(|stream| Demand::of_stream(stream));
        let caches = self.caches().map(|cache| Demand::of_cache(cache));
        let groups = std::iter::once(Demand::of_groups(cluster));
        plan(cluster, groups.chain(streams).chain(caches))
    }

    fn register(&self, spec: &BrokerSpec) -> Result<Option<Event>, Refused> {
        check::broker(spec)?;
        let broker = BrokerRecord {
            id: self.cluster.id_for(spec)?,
            spec: spec.clone(),
            state: BrokerState::Live,
        };
        // An empty broker must not serve streams whose records lie on a standalone broker that has yet to register.
        let has_data = || {
            self.streams().any(|stream| stream.durable) || self.caches().any(|cache| cache.durable)
        };
        let founder = !self.cluster.is_formed() && (spec.standalone_data || !has_data());
        let changed = founder || self.cluster.broker(broker.id) != Some(&broker);
        Ok(changed.then_some(Event::BrokerRegistered {
            broker,
            founder,
            assigned: Vec::new(),
        }))
    }
}

impl Cluster {
    /// The id that this name and disk had before, or a new one.
    fn id_for(&self, spec: &BrokerSpec) -> Result<BrokerId, Refused> {
        let same = |known: &&BrokerRecord| {
            known.spec.node_id == spec.node_id
                && known.spec.disk_id == spec.disk_id
                && known.spec.fingerprint == spec.fingerprint
        };
        for other in self.brokers() {
            let node_id = other.spec.node_id.clone();
            let same_disk = other.spec.disk_id == spec.disk_id;
            if node_id == spec.node_id && !same(&other) && other.is_live() {
                return Err(Conflict::BrokerNameInUse { node_id }.into());
            }
            if node_id != spec.node_id && (same_disk || other.spec.fingerprint == spec.fingerprint)
            {
                return Err(Conflict::BrokerCopied { node_id }.into());
            }
        }
        if let Some(known) = self.brokers.values().find(same) {
            return Ok(known.id);
        }
        room("brokers", self.brokers.len(), BROKERS_MAX)?;
        Ok(BrokerId(self.brokers.len() as u32 + 1))
    }

    fn adopt(&self, name: &NodeId) -> Result<Option<Event>, Refused> {
        let broker = self.broker_named(name.as_str()).cloned();
        let broker = broker.ok_or_else(|| Missing::new(Kind::Broker, name.as_str()))?;
        match self.founder {
            None => Ok(Some(Event::BrokerRegistered {
                broker,
                founder: true,
                assigned: Vec::new(),
            })),
            Some((founder, _)) if founder == broker.id => Ok(None),
            Some(_) => Err(Conflict::AlreadyAssigned.into()),
        }
    }

    fn promote(&self, resource: &ResourceId, shard: ShardIndex) -> Result<Event, Refused> {
        let (placement, old) = self
            .placement(resource)
            .zip(self.assignment(resource, shard))
            .ok_or_else(|| Missing::new(Kind::Shard, &format!("{resource}/{shard}")))?;
        let (mut replicas, lost): (Vec<_>, Vec<_>) = old
            .replicas
            .iter()
            .copied()
            .partition(|id| self.is_live(*id));
        if lost.is_empty() {
            return Err(Conflict::NothingLost.into());
        }
        let lost: Vec<NodeId> = lost
            .iter()
            .filter_map(|id| Some(self.broker(*id)?.spec.node_id.clone()))
            .collect();
        if replicas.is_empty() {
            // A lost broker's successor comes first, because its disk may have been restored from a backup.
            let successors = lost
                .iter()
                .filter_map(|name| self.broker_named(name.as_str()));
            let mut candidates = successors.chain(self.brokers()).map(|broker| broker.id);
            replicas.extend(candidates.find(|id| self.is_live(*id)));
        }
        let leader = *replicas.first().ok_or(Conflict::NoLiveBroker)?;
        let generation = old.generation.next().ok_or(Conflict::Full {
            what: "generations",
            limit: old.generation.0 as usize,
        })?;
        let shards = vec![(
            shard,
            Assignment {
                generation,
                leader,
                replicas,
                joining: Vec::new(),
            },
        )];
        let assigned = vec![Assigned {
            resource: resource.clone(),
            incarnation: placement.incarnation,
            shards,
        }];
        Ok(Event::PromotedWithLoss {
            resource: resource.clone(),
            shard,
            lost,
            assigned,
        })
    }

    fn grant_all(&self, leader: BrokerId, requests: &[ShardRequest]) -> Vec<Assigned> {
        let mut granted = BTreeMap::<_, BTreeMap<_, _>>::new();
        for request in requests {
            if let Some(next) = self.grant(leader, request) {
                let shards = granted
                    .entry((&request.resource, request.incarnation))
                    .or_default();
                // A second request for one shard compared itself with a state that the first has changed.
                shards.entry(request.shard).or_insert(next);
            }
        }
        granted
            .into_iter()
            .map(|((resource, incarnation), shards)| Assigned {
                resource: resource.clone(),
                incarnation,
                shards: shards.into_iter().collect(),
            })
            .collect()
    }

    fn grant(&self, leader: BrokerId, request: &ShardRequest) -> Option<Assignment> {
        let placement = self.placement(&request.resource)?;
        let mut shard = placement.shards.get(request.shard.0 as usize)?.clone();
        if (placement.incarnation, shard.generation, shard.leader)
            != (request.incarnation, request.generation, leader)
        {
            return None;
        }
        match request.change {
            ShardChange::NewGeneration { above } => {
                shard.generation = above.max(shard.generation).next()?
            }
            ShardChange::Seated if shard.joining.is_empty() => return None,
            ShardChange::Seated => shard.replicas = std::mem::take(&mut shard.joining),
            ShardChange::Resign => {
                // Round robin, so that two broken replicas do not hand the shard back and forth.
                let others = shard
                    .replicas
                    .iter()
                    .copied()
                    .filter(|id| *id != leader && self.is_live(*id));
                shard.leader = others.min_by_key(|id| (*id < leader, *id))?;
                shard.generation = shard.generation.next()?;
                if !shard.joining.contains(&shard.leader) {
                    shard.joining.clear();
                }
            }
        }
        Some(shard)
    }
}
