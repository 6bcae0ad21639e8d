//! Operator requests that inspect a shard or list live subscriptions.

use serde::{Deserialize, Serialize};

use super::cluster::ObjectKind;

/// Asks how a broker sees one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardInspect {
    /// Tenant of the object.
    pub tenant_id: String,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Whether it is a stream or a cache.
    pub kind: ObjectKind,
    /// The shard.
    pub shard: u32,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// How this broker sees the shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardInspection {
    /// The view.
    pub view: Box<ShardView>,
    /// The request's id.
    pub request_id: u64,
}

/// One shard as one broker sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardView {
    /// The broker that answers.
    pub node_id: String,
    /// `leader`, `follower` or `none`.
    pub role: String,
    /// `unassigned`, `opening`, `fencing`, `active`, `draining`, `closed` or `failed`.
    pub phase: String,
    /// Number of shards of the object; 0 when unknown.
    pub shards: u32,
    /// Whether requests are served now.
    pub serving: bool,
    /// Why the shard is not served, as a short code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why the shard is not served, as a description for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The generation in which this broker leads or follows the shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The log's next offset (exclusive end).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tail: Option<u64>,
    /// The offset below which all records are committed (the high watermark).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<u64>,
    /// The newest generation that this replica has accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_generation: Option<u64>,
    /// The control plane's assignment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub assignment: Option<ShardAssignment>,
    /// A new leader's progress in fencing the old one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<ShardFence>,
    /// The leader's lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<ShardLease>,
    /// The other replicas, as the leader sees them.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::optional_list"
    )]
    pub replicas: Vec<ReplicaView>,
}

/// The control plane's assignment of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardAssignment {
    /// The generation of the assignment.
    pub generation: u64,
    /// The assigned leader.
    pub leader: String,
    /// The brokers assigned to hold replicas.
    #[serde(deserialize_with = "super::text::names")]
    pub replicas: Vec<String>,
    /// Whether the leader should hand the shard over.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub draining: bool,
    /// The next leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
}

/// A new leader's progress in fencing the old one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFence {
    /// Replicas that have accepted the new generation.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::names"
    )]
    pub took: Vec<String>,
    /// Replicas that have not answered.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::names"
    )]
    pub pending: Vec<String>,
    /// The number of attempts so far.
    pub attempts: u32,
    /// The milliseconds until the next attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_in_ms: Option<u64>,
}

/// The leader's lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLease {
    /// Whether the lease is valid.
    pub held: bool,
    /// The milliseconds until it expires, unless it is renewed.
    pub remaining_ms: u64,
}

/// One replica, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaView {
    /// The broker that holds the replica.
    pub node_id: String,
    /// `follower` or `learner`.
    pub role: String,
    /// The replica's next offset (exclusive end).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_offset: Option<u64>,
    /// How many offsets the replica is behind the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// Whether the replica has accepted the current generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<bool>,
    /// `shipping`, `stalled`, `copying`, `rebuilding`, `halted` or `fencing`.
    pub state: String,
    /// Why replication to this replica was halted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halted: Option<String>,
}

/// Asks for live subscriptions, a page at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionsList {
    /// Selects the subscriptions.
    #[serde(default, deserialize_with = "super::text::null_is_default")]
    pub filter: Box<SubscriptionFilter>,
    /// The most items to return.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The cursor from the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Box<SubscriptionCursor>>,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Selects subscriptions. An absent field matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionFilter {
    /// Matches only subscriptions in this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_id: Option<String>,
    /// Matches only subscriptions in this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Matches only subscriptions to this stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// Matches only subscriptions to this shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Matches only this principal's subscriptions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// Matches only subscriptions that have lost records.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub dropping: bool,
}

/// A position in the list of subscriptions, which is sorted by shard and then by subscriber.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionCursor {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// The last subscriber of the page.
    pub subscriber_id: u64,
}

/// A page of live subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionsPage {
    /// The broker that answers.
    pub node_id: String,
    /// The subscriptions, by shard, then by subscriber.
    #[serde(deserialize_with = "super::text::list")]
    pub subscriptions: Vec<SubscriptionView>,
    /// The cursor for the next page; absent on the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<Box<SubscriptionCursor>>,
    /// The request's id.
    pub request_id: u64,
}

/// One live subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionView {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// The subscriber's id, unique on the broker.
    pub subscriber_id: u64,
    /// The subscription's id, unique on the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<u64>,
    /// The connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<u64>,
    /// The connection's remote address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The subscriber's principal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// `block`, `drop_new` or `drop_old`.
    pub policy: String,
    /// The number of batches in the subscriber's queue.
    pub depth: u64,
    /// The capacity of the subscriber's queue, in batches.
    pub capacity: u64,
    /// The number of records dropped because the subscriber was too slow.
    pub dropped: u64,
    /// Next offset to be sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// The shard's next offset (exclusive end).
    pub tail: u64,
    /// The subscription's age, in milliseconds.
    pub age_ms: u64,
}
