//! Stored records, and the request bodies that create and change them.
//!
//! Field names and their mixed spellings follow the published API. A `Spec` creates an object, a `Patch` changes it,
//! and a `Record` is its stored state. Specs and patches refuse unknown fields, so that a misspelt setting is an error
//! instead of a silent default.

mod stream;

use felix_model::limits::RECORD_BYTES_DEFAULT;
use felix_model::{CacheId, CacheName, Incarnation, Namespace, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::stream::{
    COMPACTION_SETTINGS, CompactionSettings, QueueSettings, StreamPatch, StreamRecord, StreamSpec,
};

/// A tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantRecord {
    /// The name.
    #[schema(value_type = String)]
    pub tenant_id: TenantId,
    /// The display name.
    pub display_name: String,
}

/// A namespace of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NamespaceRecord {
    /// The tenant it belongs to.
    #[schema(value_type = String)]
    pub tenant_id: TenantId,
    /// The name.
    #[schema(value_type = String)]
    pub namespace: Namespace,
    /// The display name.
    pub display_name: String,
}

/// The body that creates a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceSpec {
    /// The name.
    #[schema(value_type = String)]
    pub namespace: Namespace,
    /// The display name. Defaults to the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
}

/// The kind of a stream. It has no effect: `Queue` and `Cache` are accepted only for older clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum StreamKind {
    /// A stream.
    #[default]
    Stream,
    /// Left over from earlier versions of the API.
    Queue,
    /// Left over from earlier versions of the API.
    Cache,
}

/// How many copies must have a record before it counts as written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum Consistency {
    /// A record counts as written when the leader has it.
    #[default]
    Leader,
    /// A record counts as written when a majority of the copies has it.
    Quorum,
}

/// The guarantee that a stream's creator expects. Brokers do not read it: an in-memory stream delivers at most once, and
/// a durable stream's groups at least once. So `AtMostOnce` is refused for a durable stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum Delivery {
    /// At most once.
    AtMostOnce,
    /// At least once.
    #[default]
    AtLeastOnce,
}

/// When a durable stream flushes records to disk, so that they survive a power cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SyncMode {
    /// Before a record is acknowledged.
    #[default]
    OnCommit,
    /// Every quarter of a second, in the background.
    Periodic,
    /// When the operating system decides to.
    None,
}

/// How an in-memory stream treats a reader that does not keep up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Overflow {
    /// The reader loses its oldest unread records.
    DropOld,
    /// The reader loses the newest records.
    #[default]
    DropNew,
    /// Publishers wait for the reader, so one slow reader slows the whole stream.
    Block,
}

/// The cleanup policy for old records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cleanup {
    /// Retention deletes them.
    #[default]
    Delete,
    /// The latest record of every key stays.
    Compact,
    /// The latest record of every key stays until retention deletes it.
    CompactDelete,
}

/// The clock that timestamps records from Kafka clients. Native records always get the broker's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Timestamps {
    /// The publisher's clock.
    #[default]
    Create,
    /// The broker's clock, at the time it appended the record.
    Append,
}

/// How long records are kept. Each limit is per shard, and null means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// The maximum age of a record, in seconds. Must not be 0.
    #[serde(default)]
    pub max_age_seconds: Option<u64>,
    /// The maximum size of a shard's log, in bytes. Must not be 0.
    #[serde(default)]
    pub max_size_bytes: Option<u64>,
}

/// A cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheRecord {
    /// The tenant it belongs to.
    #[schema(value_type = String)]
    pub tenant_id: TenantId,
    /// The namespace it is in.
    #[schema(value_type = String)]
    pub namespace: Namespace,
    /// The name.
    #[schema(value_type = String)]
    pub cache: CacheName,
    /// The display name.
    pub display_name: String,
    /// The number of shards. Fixed at creation.
    pub shards: u32,
    /// Copies of each shard.
    pub replication_factor: u32,
    /// Whether `replication_factor` rises to three as brokers join, because its creator chose no number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gains_copies: bool,
    /// When a write counts as done.
    pub consistency: Consistency,
    /// Whether it is kept on disk. Fixed at creation.
    #[serde(default = "yes")]
    pub durable: bool,
    /// When writes are flushed to disk.
    #[serde(default = "periodic")]
    pub sync: SyncMode,
    /// The bytes that one shard of an in-memory cache may hold before entries are evicted. Fixed at creation.
    #[serde(default = "cache_memory")]
    pub memory_bytes: u64,
    /// Largest key and value together, in bytes. Fixed at creation.
    #[serde(default = "record_bytes")]
    pub max_record_bytes: u32,
    /// Whether a restore is still filling it. Until that ends, brokers treat it as missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    /// Distinguishes this cache from earlier ones of the same name.
    #[schema(value_type = u64)]
    pub incarnation: Incarnation,
}

impl CacheRecord {
    /// The cache's full name.
    #[must_use]
    pub fn id(&self) -> CacheId {
        CacheId {
            tenant: self.tenant_id.clone(),
            namespace: self.namespace.clone(),
            cache: self.cache.clone(),
        }
    }
}

/// The body that creates a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CacheSpec {
    /// The name.
    #[schema(value_type = String)]
    pub cache: CacheName,
    /// The display name. Defaults to the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// The number of shards; 0 means 1.
    #[serde(default = "one")]
    pub shards: u32,
    /// Copies of each shard. By default a durable cache has three, or one on each broker while there are fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// When a write counts as done.
    #[serde(default)]
    pub consistency: Consistency,
    /// Whether it is kept on disk; default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
    /// When writes are flushed to disk; default `on_commit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncMode>,
    /// The bytes that one shard of an in-memory cache may hold; default 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Largest key and value together, in bytes; default 1 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_record_bytes: Option<u32>,
}

/// The default size limit of one shard of an in-memory cache.
pub const CACHE_MEMORY_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;

impl CacheSpec {
    /// A cache with one shard and every other setting at its default.
    #[must_use]
    pub const fn new(cache: CacheName) -> Self {
        Self {
            cache,
            display_name: None,
            shards: 1,
            replication_factor: None,
            consistency: Consistency::Leader,
            durable: None,
            sync: None,
            memory_bytes: None,
            max_record_bytes: None,
        }
    }
}

/// A change to a cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CachePatch {
    /// Copies of each shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// When a write counts as done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<Consistency>,
    /// When writes are flushed to disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncMode>,
    /// The display name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
}

/// The public half of a key that signs tokens of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifyingKey {
    /// The key id, which tokens carry in their header.
    pub kid: String,
    /// The Ed25519 public key: 32 bytes in base64url without padding.
    pub x: String,
}

/// A rule that allows a subject to perform an action on an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// A role, or a principal named directly.
    pub subject: String,
    /// The resources that the rule covers, such as `stream:tenant/namespace/name`.
    pub object: String,
    /// An action.
    pub action: String,
}

/// A role assignment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grouping {
    /// The holder: a principal, a group of an identity provider, or another role.
    pub user: String,
    /// The assigned role.
    pub role: String,
}

const fn one() -> u32 {
    1
}

/// The mode of a stored record that names none.
const fn periodic() -> SyncMode {
    SyncMode::Periodic
}

const fn yes() -> bool {
    true
}

const fn cache_memory() -> u64 {
    CACHE_MEMORY_BYTES_DEFAULT
}

const fn record_bytes() -> u32 {
    RECORD_BYTES_DEFAULT as u32
}
