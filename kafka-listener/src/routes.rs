//! Finds the broker that leads a partition or coordinates a group, and the listener that represents that broker.
//!
//! Each listener represents the broker that it runs beside. A broker without a listener is represented by whichever
//! listener the client asked. This mapping is only an optimisation that saves a network hop: any listener can serve any
//! partition or group.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_meta::{Assignment, BrokerId, BrokerRecord, Catalogue, ResourceId};
use felix_model::{ShardIndex, StreamId, TenantId};
use sha2::{Digest, Sha256};

use crate::topics::Topic;

/// The broker that a call goes to. `None` for a shard that is not assigned yet, whose calls the configured broker answers.
pub(crate) type Target = Option<BrokerId>;

/// A listener as Kafka clients see it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Node {
    /// The Kafka node id. It is derived from the address, so that all listeners agree on it without configuration.
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Node {
    /// Parses `host:port`.
    pub(crate) fn at(address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port: u16 = port.parse().ok()?;
        let hash = Sha256::new()
            .chain_update(host)
            .chain_update(port.to_be_bytes());
        let [a, b, c, d, ..] = <[u8; 32]>::from(hash.finalize());
        // Keep ids below 2^30. Java clients identify a coordinator connection as `i32::MAX` minus the node id, which
        // must not collide with a real id.
        let id = i32::from_be_bytes([a & 0x3f, b, c, d]).max(1);
        (!host.is_empty()).then(|| Self {
            id,
            host: host.to_owned(),
            port,
        })
    }

    /// The listener that runs beside a broker, if the broker has one.
    pub(crate) fn beside(broker: &BrokerRecord) -> Option<Self> {
        Self::at(broker.spec.kafka_addr.as_deref()?)
    }
}

/// The cluster at one revision of the catalogue, as seen from the listener `own`.
pub(crate) struct Routes<'a> {
    pub(crate) catalogue: Arc<Catalogue>,
    pub(crate) own: &'a Node,
}

impl Routes<'_> {
    pub(crate) fn leader(&self, topic: &Topic, shard: u32) -> Target {
        Some(self.assignment(topic, shard)?.leader)
    }

    /// A partition's replicas. The leader comes first, because Kafka's tools treat the first replica as preferred.
    pub(crate) fn replicas(&self, topic: &Topic, shard: u32) -> Vec<Target> {
        let Some(assignment) = self.assignment(topic, shard) else {
            return vec![None];
        };
        let mut replicas = assignment.replicas.clone();
        replicas.sort_by_key(|id| *id != assignment.leader);
        replicas.into_iter().map(Some).collect()
    }

    /// The ids of the listeners that represent these brokers, in order and without duplicates.
    pub(crate) fn node_ids<T: From<i32>>(
        &self,
        brokers: impl IntoIterator<Item = Target>,
    ) -> Vec<T> {
        let mut seen = BTreeSet::new();
        let ids = brokers.into_iter().map(|broker| self.listener(broker).id);
        ids.filter(|id| seen.insert(*id)).map(T::from).collect()
    }

    pub(crate) fn coordinator(&self, tenant: &TenantId, group: &str) -> Target {
        self.coordinator_at(felix_model::routing::kafka_group_shard(
            tenant.as_str(),
            group,
        ))
    }

    /// The leader of a shard of `_transactions`.
    pub(crate) fn transaction_coordinator(&self, shard: ShardIndex) -> Target {
        let stream = ResourceId::Stream(StreamId::transactions());
        Some(self.catalogue.cluster().assignment(&stream, shard)?.leader)
    }

    /// The group coordinators that this listener represents. They include those that are down: clients do not ask
    /// their listeners, and must still learn that groups are missing.
    pub(crate) fn own_coordinators(&self) -> BTreeSet<Target> {
        let all = (0..felix_model::routing::KAFKA_GROUP_SHARDS)
            .map(|shard| self.coordinator_at(ShardIndex(shard)));
        all.filter(|broker| !self.is_live(*broker) || self.listener(*broker) == *self.own)
            .collect()
    }

    pub(crate) fn is_live(&self, broker: Target) -> bool {
        broker.is_none_or(|id| self.catalogue.cluster().is_live(id))
    }

    /// The listener that represents a broker.
    pub(crate) fn listener(&self, broker: Target) -> Node {
        let broker = broker.and_then(|id| self.catalogue.cluster().broker(id));
        broker
            .and_then(Node::beside)
            .unwrap_or_else(|| self.own.clone())
    }

    /// This listener, and every listener that runs beside a live broker.
    pub(crate) fn listeners(&self) -> BTreeSet<Node> {
        let live = self
            .catalogue
            .cluster()
            .brokers()
            .filter(|broker| broker.is_live());
        live.filter_map(Node::beside)
            .chain([self.own.clone()])
            .collect()
    }

    fn coordinator_at(&self, shard: ShardIndex) -> Target {
        let groups = ResourceId::Stream(StreamId::kafka_groups());
        Some(self.catalogue.cluster().assignment(&groups, shard)?.leader)
    }

    pub(crate) fn assignment(&self, topic: &Topic, shard: u32) -> Option<&Assignment> {
        self.catalogue
            .cluster()
            .assignment(&topic.resource, ShardIndex(shard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listeners_address_is_a_host_and_a_port() {
        for (address, host, port) in [
            ("kafka.example:443", "kafka.example", 443),
            ("[::1]:9", "::1", 9),
        ] {
            let node = Node::at(address).unwrap();
            assert_eq!((node.host.as_str(), node.port), (host, port));
        }
        for bad in ["kafka.example", ":9", "kafka:x"] {
            assert_eq!(Node::at(bad), None, "{bad}");
        }
    }
}
