//! Which brokers hold a shard, and the changes that its leader may ask for.

use std::fmt;

use felix_model::{CacheId, Generation, Incarnation, ShardIndex, StreamId};
use serde::{Deserialize, Serialize};

use super::BrokerId;

/// A stream or a cache, written `stream:tenant/namespace/name` or `cache:tenant/namespace/name`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum ResourceId {
    /// A stream, which may be [`StreamId::kafka_groups`].
    Stream(StreamId),
    /// A cache.
    Cache(CacheId),
}

impl ResourceId {
    /// Its kind (`stream` or `cache`), tenant, namespace and name.
    #[must_use]
    pub fn parts(&self) -> [&str; 4] {
        let (kind, tenant, namespace, name) = match self {
            Self::Stream(id) => ("stream", &id.tenant, &id.namespace, id.stream.as_str()),
            Self::Cache(id) => ("cache", &id.tenant, &id.namespace, id.cache.as_str()),
        };
        [kind, tenant.as_str(), namespace.as_str(), name]
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kind, tenant, namespace, name] = self.parts();
        write!(out, "{kind}:{tenant}/{namespace}/{name}")
    }
}

impl From<ResourceId> for String {
    fn from(id: ResourceId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ResourceId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (kind, path) = text.split_once(':').unwrap_or_default();
        let path: Vec<&str> = path.splitn(3, '/').collect();
        let id = match (kind, path.as_slice()) {
            ("stream", [tenant, space, name]) => {
                StreamId::on_disk(tenant, space, name).map(Self::Stream)
            }
            ("cache", [tenant, space, name]) => CacheId::new(tenant, space, name).map(Self::Cache),
            _ => return Err("expected `stream:` or `cache:`, then tenant/namespace/name".into()),
        };
        id.map_err(|error| error.to_string())
    }
}

/// The brokers that hold one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Starts at 1 and rises with every change except [`ShardChange::Seated`].
    pub generation: Generation,
    /// The only broker that may lead in this generation. It is a member of both sets.
    pub leader: BrokerId,
    /// The replica set, sorted.
    pub replicas: Vec<BrokerId>,
    /// The whole next replica set, sorted, while a change is open. Otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joining: Vec<BrokerId>,
}

impl Assignment {
    /// The members of both sets, each once.
    pub fn members(&self) -> impl Iterator<Item = BrokerId> {
        let newcomers = self.joining.iter().filter(|id| !self.replicas.contains(id));
        self.replicas.iter().chain(newcomers).copied()
    }
}

/// The assignments of all shards of a stream or cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Tells it from earlier ones of the same name.
    pub incarnation: Incarnation,
    /// By shard index.
    pub shards: Vec<Assignment>,
}

/// The assignments of one stream or cache that an event changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assigned {
    /// The stream or cache.
    pub resource: ResourceId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The changed shards. The first event for a resource lists all of them, in order.
    pub shards: Vec<(ShardIndex, Assignment)>,
}

/// A leader's request about one shard. It is ignored unless the broker still leads the shard in `generation`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRequest {
    /// The stream or cache.
    pub resource: ResourceId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The shard.
    pub shard: ShardIndex,
    /// The generation of the assignment that the leader saw.
    pub generation: Generation,
    /// What it asks for.
    pub change: ShardChange,
}

/// What a leader may ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardChange {
    /// The same leader and sets under a higher generation.
    NewGeneration {
        /// The highest promise that the leader knows of.
        above: Generation,
    },
    /// Majorities of both sets hold this generation's start record, so `joining` becomes the replica set.
    Seated,
    /// The leader cannot serve. The next live replica leads, if there is one.
    Resign,
}
