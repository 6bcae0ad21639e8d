//! Gives each stream the topic name and id that Kafka clients see.
//!
//! A stream in the default namespace keeps its name. Any other stream is called `namespace.stream`, unless a stream in
//! the default namespace already has that name. So each stream has at most one name, and each name means one stream.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use felix_meta::{ResourceId, StreamRecord, TenantEntry};
use felix_model::{Namespace, StreamId, StreamName};
use sha2::{Digest, Sha256};

use crate::wire::codes::UNKNOWN_TOPIC_OR_PARTITION;

/// The namespace whose streams have plain names.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

/// Longest name of a topic in the Kafka protocol.
pub(crate) const TOPIC_BYTES_MAX: usize = 249;

/// A topic id in its wire format.
pub(crate) type TopicId = [u8; 16];

/// One topic.
#[derive(Debug)]
pub(crate) struct Topic {
    /// The name that Kafka clients use.
    pub(crate) name: String,
    /// The topic id. It changes when the stream is deleted and created again.
    pub(crate) id: TopicId,
    /// The number by which brokers identify the stream in group assignments.
    pub(crate) number: u64,
    /// The stream's key in the cluster's shard assignments.
    pub(crate) resource: ResourceId,
    pub(crate) stream: Arc<StreamRecord>,
}

impl Topic {
    /// The shard that a partition number names.
    pub(crate) fn shard(&self, partition: i32) -> Result<u32, i16> {
        let shard = u32::try_from(partition)
            .ok()
            .filter(|it| *it < self.stream.shards);
        shard.ok_or(UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// How many brokers hold each partition.
    pub(crate) fn copies(&self) -> usize {
        if self.stream.durable {
            self.stream.replication_factor as usize
        } else {
            1
        }
    }
}

/// The topics of one tenant at one revision of the catalogue.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    by_name: BTreeMap<String, Arc<Topic>>,
    by_id: HashMap<TopicId, Arc<Topic>>,
    by_number: HashMap<u64, Arc<Topic>>,
}

/// The namespace and stream name for a topic that does not exist yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewStream {
    pub(crate) namespace: Namespace,
    pub(crate) stream: StreamName,
}

/// No topic can have this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid topic name: {0}")]
pub(crate) struct BadTopic(pub(crate) String);

impl Topics {
    /// Finds names and ids for every stream of a tenant, except those that are being restored.
    pub(crate) fn of(tenant: &TenantEntry) -> Self {
        let default = tenant.namespaces.get(DEFAULT_NAMESPACE);
        let taken = |name: &str| default.is_some_and(|space| space.streams.contains_key(name));
        let mut topics = Self::default();
        for (namespace, space) in &tenant.namespaces {
            for (name, stream) in space.streams.iter().filter(|(_, it)| !it.restoring) {
                let topic = if namespace.as_str() == DEFAULT_NAMESPACE {
                    name.as_str().to_owned()
                } else {
                    format!("{namespace}.{name}")
                };
                let hidden = namespace.as_str() != DEFAULT_NAMESPACE && taken(&topic);
                // Two streams can map to one name: stream `b.c` in namespace `a`, and stream `c` in namespace `a.b`.
                // The stream in the shorter namespace gets the name.
                if hidden || topic.len() > TOPIC_BYTES_MAX || topics.by_name.contains_key(&topic) {
                    continue;
                }
                let topic = Arc::new(Topic {
                    id: id_of(stream),
                    resource: ResourceId::Stream(StreamId {
                        tenant: stream.tenant_id.clone(),
                        namespace: namespace.clone(),
                        stream: name.clone(),
                    }),
                    number: stream.incarnation.number(namespace.as_str(), name.as_str()),
                    stream: Arc::clone(stream),
                    name: topic,
                });
                topics.by_id.insert(topic.id, Arc::clone(&topic));
                topics.by_number.insert(topic.number, Arc::clone(&topic));
                topics.by_name.insert(topic.name.clone(), topic);
            }
        }
        topics
    }

    /// Finds a topic by name.
    pub(crate) fn named(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name)
    }

    /// Finds a topic by id.
    pub(crate) fn with_id(&self, id: &TopicId) -> Option<&Arc<Topic>> {
        self.by_id.get(id)
    }

    /// Finds a topic by the number that brokers use for its stream.
    pub(crate) fn by_number(&self, number: u64) -> Option<&Arc<Topic>> {
        self.by_number.get(&number)
    }

    /// Every topic, by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.values()
    }

    /// Finds a topic by its stream's namespace and name.
    pub(crate) fn of_stream(&self, namespace: &str, stream: &str) -> Option<&Arc<Topic>> {
        let plain = namespace == DEFAULT_NAMESPACE;
        let joined = if plain {
            self.by_name.get(stream)
        } else {
            self.by_name.get(&format!("{namespace}.{stream}"))
        };
        joined.filter(|topic| {
            topic.stream.namespace.as_str() == namespace && topic.stream.stream.as_str() == stream
        })
    }
}

/// Chooses the namespace for a new topic: the part before the first dot if that namespace exists, or else the default.
///
/// # Errors
/// [`BadTopic`] when no stream can have the name.
pub(crate) fn place(tenant: &TenantEntry, topic: &str) -> Result<NewStream, BadTopic> {
    let bad = |error: felix_model::BadName| BadTopic(error.to_string());
    StreamName::check(topic).map_err(bad)?;
    let parts = topic.split_once('.').filter(|(first, rest)| {
        *first != DEFAULT_NAMESPACE && !rest.is_empty() && tenant.namespaces.contains_key(*first)
    });
    let (namespace, stream) = parts.unwrap_or((DEFAULT_NAMESPACE, topic));
    Ok(NewStream {
        namespace: Namespace::new(namespace).map_err(bad)?,
        stream: StreamName::new(stream).map_err(bad)?,
    })
}

/// A topic id that is unique and stable for the life of the stream. It is a hash of the tenant, namespace, name and
/// incarnation, formatted as a version 8 UUID.
fn id_of(stream: &StreamRecord) -> TopicId {
    let mut hash = Sha256::new();
    for part in [
        stream.tenant_id.as_str(),
        stream.namespace.as_str(),
        stream.stream.as_str(),
    ] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.update(stream.incarnation.0.to_be_bytes());
    let digest = hash.finalize();
    let mut id = TopicId::default();
    for (to, from) in id.iter_mut().zip(digest) {
        *to = from;
    }
    id[6] = id[6] & 0x0f | 0x80;
    id[8] = id[8] & 0x3f | 0x80;
    id
}

#[cfg(test)]
pub(crate) mod tests {
    use felix_meta::NamespaceEntry;
    use felix_meta::record::StreamSpec;
    use felix_model::Incarnation;

    use super::*;

    fn stream(namespace: &str, name: &str, incarnation: u64) -> Arc<StreamRecord> {
        let spec = serde_json::to_value(StreamSpec::new(name.parse().unwrap())).unwrap();
        let mut record = spec;
        record["tenant_id"] = "acme".into();
        record["namespace"] = namespace.into();
        record["replication_factor"] = 1.into();
        record["max_record_bytes"] = 1000.into();
        record["incarnation"] = incarnation.into();
        serde_json::from_value::<StreamRecord>(record)
            .map(Arc::new)
            .unwrap()
    }

    fn tenant(streams: &[(&str, &str)]) -> TenantEntry {
        let namespaces = streams.iter().map(|(namespace, _)| {
            let own = streams.iter().filter(|(other, _)| other == namespace);
            let own = own.map(|(_, name)| (name.parse().unwrap(), stream(namespace, name, 1)));
            let entry = NamespaceEntry {
                streams: own.collect(),
                ..NamespaceEntry::default()
            };
            (namespace.parse().unwrap(), Arc::new(entry))
        });
        let mut tenant = TenantEntry::default();
        tenant.namespaces = namespaces.collect();
        tenant
    }

    /// The topics of a tenant with these streams.
    pub(crate) fn topics(streams: &[(&str, &str)]) -> Topics {
        Topics::of(&tenant(streams))
    }

    #[test]
    fn a_topic_outside_the_default_namespace_has_a_namespace_prefix() {
        let topics = Topics::of(&tenant(&[("default", "orders"), ("shop", "orders")]));
        let names: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names, ["orders", "shop.orders"]);
        assert_eq!(
            topics
                .named("shop.orders")
                .unwrap()
                .stream
                .namespace
                .as_str(),
            "shop"
        );
        assert_eq!(
            topics.of_stream("shop", "orders").unwrap().name,
            "shop.orders"
        );
        assert!(topics.named("default.orders").is_none());
    }

    #[test]
    fn the_default_namespace_wins_a_name_clash() {
        let topics = Topics::of(&tenant(&[("default", "shop.orders"), ("shop", "orders")]));
        let topic = topics.named("shop.orders").unwrap();
        assert_eq!(topic.stream.namespace.as_str(), "default");
        assert_eq!(topics.iter().count(), 1);
        assert!(topics.of_stream("shop", "orders").is_none());
    }

    #[test]
    fn streams_created_together_have_different_ids_and_numbers() {
        let topics = Topics::of(&tenant(&[
            ("default", "a"),
            ("default", "b"),
            ("shop", "a"),
        ]));
        for topic in topics.iter() {
            assert_eq!(topics.by_number(topic.number).unwrap().name, topic.name);
            assert_eq!(topics.with_id(&topic.id).unwrap().name, topic.name);
        }
    }

    #[test]
    fn a_recreated_stream_gets_a_new_topic_id() {
        let (first, second) = (stream("default", "a", 1), stream("default", "a", 2));
        assert_eq!(id_of(&first), id_of(&first));
        assert_ne!(id_of(&first), id_of(&second));
        assert_ne!(id_of(&first), id_of(&stream("a", "default", 1)));
        assert_eq!(first.incarnation, Incarnation(1));
    }

    #[test]
    fn a_new_topic_goes_to_the_namespace_in_its_prefix() {
        let tenant = tenant(&[("shop", "x")]);
        let there = place(&tenant, "shop.orders").unwrap();
        assert_eq!(
            (there.namespace.as_str(), there.stream.as_str()),
            ("shop", "orders")
        );
        let here = place(&tenant, "store.orders").unwrap();
        assert_eq!(
            (here.namespace.as_str(), here.stream.as_str()),
            ("default", "store.orders")
        );
        for bad in ["", ".", "..", "a b", "shop."] {
            let placed = place(&tenant, bad);
            assert!(placed.is_err() || bad == "shop.", "{bad}: {placed:?}");
        }
    }
}
