//! Drains and removes brokers, unless a shard would lose its majority.

use felix_model::NodeId;

use super::{Assignment, BrokerId, BrokerMode, BrokerRecord, Cluster, ClusterConflict};
use crate::catalogue::Catalogue;
use crate::decide::Refused;
use crate::event::Event;
use crate::limits::SHARDS_NAMED_MAX;

impl Catalogue {
    pub(super) fn set_mode(
        &self,
        name: &NodeId,
        mode: BrokerMode,
    ) -> Result<Option<Event>, Refused> {
        let cluster = &self.cluster;
        let broker = cluster.find_broker(name)?;
        if broker.mode == mode {
            return Ok(None);
        }
        if broker.mode == BrokerMode::Removed {
            return Err(ClusterConflict::Removed(name.clone()).into());
        }
        if mode != BrokerMode::Active {
            cluster.check_may_move()?;
            if let Some(shards) =
                self.name_shards(broker.id, |shard| !cluster.survives_drain(shard, broker.id))
            {
                return Err(ClusterConflict::NoMajority(name.clone(), shards).into());
            }
        }
        if mode == BrokerMode::Removed
            && let Some(shards) = self.name_shards(broker.id, |shard| {
                cluster.staying(shard, broker.id) * 2 <= shard.replicas.len()
            })
        {
            return Err(ClusterConflict::NotDrained(name.clone(), shards).into());
        }
        let broker = BrokerRecord {
            mode,
            ..broker.clone()
        };
        Ok(Some(Event::BrokerChanged { broker }))
    }

    /// Lists the broker's durable shards for which `matches` holds, or returns `None` if there are none.
    fn name_shards(
        &self,
        broker: BrokerId,
        matches: impl Fn(&Assignment) -> bool,
    ) -> Option<String> {
        let mut found = self
            .cluster
            .shards_internal_last()
            .filter(|(resource, _, shard)| {
                shard.replicas.contains(&broker) && matches(shard) && self.is_durable(resource)
            });
        let named = found
            .by_ref()
            .take(SHARDS_NAMED_MAX)
            .map(|(resource, index, _)| format!("{resource}/{index}"));
        let names = named.collect::<Vec<_>>().join(", ");
        match found.count() {
            0 => (!names.is_empty()).then_some(names),
            more => Some(format!("{names} and {more} more")),
        }
    }
}

impl Cluster {
    /// How many shards must still move before a draining broker may stop. A follower's copy does not count if no spare
    /// broker could take it.
    #[must_use]
    pub fn moves_left(&self, broker: BrokerId) -> usize {
        self.shards()
            .filter(|(_, _, shard)| self.must_move(shard, broker))
            .count()
    }

    pub(crate) fn must_move(&self, shard: &Assignment, broker: BrokerId) -> bool {
        shard.members().any(|id| id == broker)
            && (shard.leader == broker
                || shard.moving.is_some()
                || !shard.joining.is_empty()
                || self.spares(shard).next().is_some())
    }

    /// The brokers that could take a new copy of a shard.
    pub(crate) fn spares(&self, shard: &Assignment) -> impl Iterator<Item = BrokerId> {
        let eligible = self.brokers().filter(|broker| broker.is_eligible());
        eligible
            .map(|broker| broker.id)
            .filter(|id| !shard.replicas.contains(id))
    }

    /// Counts the shard's replicas, other than `leaving`, whose brokers are live and are not being drained or removed.
    fn staying(&self, shard: &Assignment, leaving: BrokerId) -> usize {
        shard
            .replicas
            .iter()
            .filter(|id| **id != leaving && self.is_eligible(**id))
            .count()
    }

    /// Whether the shard keeps a majority after its draining brokers stop, assuming that spare brokers replace as many
    /// of them as possible.
    fn survives_drain(&self, shard: &Assignment, leaving: BrokerId) -> bool {
        let staying = self.staying(shard, leaving);
        let draining = shard
            .replicas
            .iter()
            .filter(|id| self.is_live(**id))
            .count()
            - staying;
        let replaced = draining.min(self.spares(shard).count());
        self.has_majority(&shard.replicas) && (staying + replaced) * 2 > shard.replicas.len()
    }
}
