//! Caches, counters and watches.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::position::{LogId, LogReset};

/// Sets a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachePut {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// The value.
    #[serde(with = "super::text::bytes")]
    pub value: Bytes,
    /// Echoed in the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
    /// The time to live, in milliseconds on the broker's clock. The field is always written, as `null` for no expiry.
    // protocol: message.7
    pub ttl_ms: Option<u64>,
}

/// Reads a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheGet {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// Echoed in the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
}

/// Removes a key. The answer contains the removed value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheDelete {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// Echoed in the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
}

/// The answer that reports a key's value, if it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheValue {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// The value. The field is always written, as `null` if there is no value.
    // protocol: message.7
    #[serde(with = "super::text::optional_bytes")]
    pub value: Option<Bytes>,
    /// The request's id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
    /// The value's version. Sent only when a get finds a value, and only to clients that support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// The success answer to a put, and to requests that settle a group record, such as `group_ack`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheOk {
    /// The request's id.
    pub request_id: u64,
}

/// The condition of a conditional put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheCondition {
    /// The key must have no live entry.
    Absent,
    /// The key must have a live entry with exactly this version.
    Version(u64),
}

/// Sets a key if a condition holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachePutIf {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// The value.
    #[serde(with = "super::text::bytes")]
    pub value: Bytes,
    /// How long the value lives, in milliseconds of the broker's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The condition for the put.
    pub condition: CacheCondition,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Removes a key if it still has the given version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheDeleteIf {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key.
    pub key: String,
    /// The version that the key's entry must have.
    pub version: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The result of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheConditionResult {
    /// Whether the condition held and the write was made.
    pub applied: bool,
    /// If a put was applied, the new version. If the condition failed, the current version, or absent if the key has no
    /// entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The request's id.
    pub request_id: u64,
}

/// Adds to a counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterAdd {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The counter's key. A counter is separate from an entry with the same key.
    pub key: String,
    /// The amount to add.
    pub delta: i64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Reads a counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterGet {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The counter's key.
    pub key: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A counter's sum. After an add, it includes the delta.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterValue {
    /// Absent when the counter was never written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<i64>,
    /// The request's id.
    pub request_id: u64,
}

/// Watches one key, or all keys with a prefix. The changes arrive on an event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheWatch {
    /// Tenant of the cache.
    pub tenant_id: String,
    /// Namespace of the cache.
    pub namespace: String,
    /// Name of the cache.
    pub cache: String,
    /// The key to watch. Exactly one of `key` and `prefix` must be set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key prefix to watch. An empty prefix matches every key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// For a prefix watch, the shard to watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The offset of the first change that the client has not seen. The watch resumes there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_offset: Option<u64>,
    /// Asks for the current values before any changes. Cannot be combined with `from_offset`.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub retained: bool,
    /// Accepted and ignored: the broker assigns the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<u64>,
    /// The log that `from_offset` refers to. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogId>,
}

/// The watch has started, and the broker is opening its event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheWatchStarted {
    /// Unique among the connection's subscriptions.
    pub subscription_id: u64,
    /// The offset at which live changes begin. Events with lower offsets are history or current values.
    pub resume_offset: u64,
    /// The requested range was compacted, so the watch starts with current values instead.
    #[serde(default, deserialize_with = "super::text::null_is_default")]
    pub resnapshot: bool,
    /// The number of current values that precede the changes. Present only if the watch asked for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained_count: Option<u64>,
    /// The log that the watch's offsets refer to. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogId>,
    /// Set if the requested position is not part of this log. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset: Option<LogReset>,
}

/// One change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheEvent {
    /// The key.
    pub key: String,
    /// The new value; absent when the key was deleted or expired.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub value: Option<Bytes>,
    /// The change's offset in the shard's log. Offsets rise, with gaps.
    pub offset: u64,
    /// When the value expires, Unix milliseconds; 0 for never.
    pub expires_at_millis: u64,
}

/// The watcher was too slow, and must start a new watch at `resume_from`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheWatchLagged {
    /// The offset of the first change that was dropped.
    pub resume_from: u64,
}
