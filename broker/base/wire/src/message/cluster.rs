//! Messages for discovery, shard counts, shard leaders, redirects and unsupported requests.

use serde::{Deserialize, Serialize};

use super::text::RawJson;

/// The answer to a request that the broker does not recognise. The stream stays usable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsupported {
    /// The `type` of the request.
    pub request_type: String,
    /// The name of the extension, when the request was an `extension`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extension: Option<String>,
    /// The request's id, if it was an unsigned integer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
}

/// A message type that the published protocol reserves for extensions. The broker answers it with `unsupported`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtensionRequest {
    /// The extension's name.
    pub name: String,
    /// Echoed in the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
    /// The extension's own JSON body, kept as it was received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<RawJson>,
}

/// Another broker leads the shard. Sent only to clients that support redirects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotLeader {
    /// The id of the shard's leader.
    pub node_id: String,
    /// The address that clients connect to, as `host:port`, if the leader advertises one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The leader's generation.
    pub generation: u64,
}

/// The addresses of the brokers that accept new clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyView {
    /// The brokers, in any order. The list may be empty.
    #[serde(deserialize_with = "super::text::list")]
    pub brokers: Vec<BrokerAddress>,
}

/// One broker of a `topology_view`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerAddress {
    /// The broker's id.
    pub node_id: String,
    /// Its client listener, `host:port`.
    pub addr: String,
}

/// Asks how many shards a stream has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamShards {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A stream's number of shards and its routing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamShardsView {
    /// Number of shards; 0 means the stream is unknown.
    pub shards: u32,
    /// The request's id.
    pub request_id: u64,
    /// How keys map to shards. Absent for modulo routing. Otherwise [`ROUTING_JUMP_HASH`], or a name that this library
    /// does not know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing: Option<String>,
    /// Whether records without a key use every shard. Absent if they all go to shard 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread_keyless: bool,
}

/// The routing name for jump consistent hashing.
pub const ROUTING_JUMP_HASH: &str = "jump_hash";

/// Asks how many shards a cache has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheShards {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A cache's number of shards. Caches always route by modulo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheShardsView {
    /// Number of shards; 0 means the cache is unknown.
    pub shards: u32,
    /// The request's id.
    pub request_id: u64,
}

/// Whether a name refers to a stream or a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// A stream.
    Stream,
    /// A cache, with its counters.
    Cache,
}

/// Asks which broker leads each shard of a stream or cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOwners {
    /// Tenant of the object.
    pub tenant_id: String,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Whether it is a stream or a cache.
    pub kind: ObjectKind,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The leaders of every shard, in shard order; empty when the object is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOwnersView {
    /// One entry per shard.
    #[serde(deserialize_with = "super::text::list")]
    pub owners: Vec<ShardOwner>,
    /// The request's id.
    pub request_id: u64,
}

/// The leader of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOwner {
    /// The shard.
    pub shard: u32,
    /// The leader. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// The address that clients connect to, if the leader advertises one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The leader's generation.
    pub generation: u64,
    /// Why the shard is not served, as a `shard_unavailable` reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
}
