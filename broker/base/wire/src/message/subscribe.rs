//! Subscribing, and the JSON frames of an event stream.

use bytes::Bytes;
use felix_model::Payloads;
use serde::{Deserialize, Serialize};

use super::position::{LogId, LogReset};

/// The position at which reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// Start with the next record to be appended.
    Latest,
    /// Start with the oldest record that is still retained.
    Earliest,
    /// Start at this offset.
    Offset(u64),
}

/// Asks for the records of one shard, on an event stream the broker opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribe {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// Accepted and ignored: the broker assigns the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<u64>,
    /// Where to start reading. Defaults to [`Start::Latest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<Start>,
    /// The shard to read. Defaults to shard 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The preferred queue length, in batches. The broker treats it as a hint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_capacity: Option<u32>,
    /// Asks for `deliver` frames of the `records` extension instead of event batches. Ignored unless the stream was
    /// granted that extension.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub records: bool,
    /// The log that the `start` offset refers to. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogId>,
}

/// The subscription has started, and the broker is opening its event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribed {
    /// Unique among the connection's subscriptions.
    pub subscription_id: u64,
    /// First offset that will be delivered; absent for in-memory streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_offset: Option<u64>,
    /// The shard's next offset when the subscription started. Records below it are history, and later ones are live. It
    /// is never below `start_offset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_offset: Option<u64>,
    /// The queue length granted, in batches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_capacity: Option<u32>,
    /// The log that the subscription's offsets refer to. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogId>,
    /// Set if the requested position is not part of this log. Requires the `positions` extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset: Option<LogReset>,
}

/// Why a start offset cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CursorReason {
    /// Retention or a trim has removed the record at the requested offset.
    TooOld,
    /// The offset is greater than the shard's next offset. The next offset itself is a valid start.
    InFuture,
}

/// The start offset cannot be served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribeCursorError {
    /// Whether the offset is before or after the log.
    pub reason: CursorReason,
    /// The offset asked for.
    pub requested: u64,
    /// The nearest valid start: the oldest retained offset for `too_old`, or the shard's next offset for `in_future`.
    pub available: u64,
    /// The headers that were stored with the trim that removed this offset. Sent only to clients that support them.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub trim_headers: Option<Bytes>,
}

/// The first frame of every event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventStreamHello {
    /// The subscription or watch whose events follow.
    pub subscription_id: u64,
}

/// One event, in the legacy JSON form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventOne {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payload.
    #[serde(with = "super::text::bytes")]
    pub payload: Bytes,
    /// Its offset; absent for in-memory streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
}

/// Several events with contiguous offsets, in the legacy JSON form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventMany {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payloads.
    #[serde(with = "super::text::payloads")]
    pub payloads: Payloads,
    /// The offset of the first event; absent for in-memory streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_offset: Option<u64>,
}

/// The subscription has ended. The client should resume it at the shard's leader, which may be this broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMoved {
    /// The subscription.
    pub subscription_id: u64,
    /// The first offset that this broker did not send; absent for in-memory streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume_from: Option<u64>,
    /// The new leader, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// The address that clients connect to, if the new leader advertises one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The leader's generation.
    pub generation: u64,
}

/// The subscription has ended, because the reader was too slow and records were dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionLagged {
    /// The subscription.
    pub subscription_id: u64,
    /// First offset that was dropped; everything before it was sent.
    pub resume_from: u64,
}

/// The subscription has ended, because its stream was deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamDeleted {
    /// The subscription.
    pub subscription_id: u64,
}
