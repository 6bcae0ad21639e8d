//! Consumer groups: polling, settling, dead letters and administration.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::subscribe::Start;

/// Asks for records to work on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPoll {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// At most this many records.
    pub max_records: u32,
    /// How long to wait for the first record, in milliseconds.
    pub wait_ms: u64,
    /// Echoed in the answer.
    pub request_id: u64,
    /// The consumer's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// Before claiming new records, takes over the claims that this consumer held on an older connection.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub reclaim: bool,
    /// How long the claims last, in milliseconds; 0 for the broker's default.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub visibility_ms: u64,
}

/// The records that a poll claimed. Empty if the wait timed out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecords {
    /// The records, lowest offset first.
    #[serde(deserialize_with = "super::text::list")]
    pub records: Vec<GroupRecord>,
    /// The request's id.
    pub request_id: u64,
}

/// One claimed record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// The record's offset.
    pub offset: u64,
    /// Its payload.
    #[serde(with = "super::text::bytes")]
    pub payload: Bytes,
    /// The number of deliveries, including this one.
    pub attempts: u32,
    /// How many offsets immediately before this record hold no event. Sent only to clients that support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped_before: Option<u64>,
    /// The principal that published the record. Sent only to clients that support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<String>,
    /// The append time in Unix microseconds. Sent only to clients that support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp_micros: Option<u64>,
}

/// Acknowledges a claimed record as finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAck {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Returns a claimed record to the group for redelivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupNack {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
    /// The delay before redelivery, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The delivery's attempt number, or 0 to mean whichever delivery is current.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub attempts: u32,
}

/// Extends a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupExtend {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// The delivery's attempt number.
    pub attempts: u32,
    /// The new duration of the claim, in milliseconds from now.
    pub extend_ms: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The result of extending a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupExtended {
    /// The granted duration, in milliseconds from now.
    pub visible_ms: u64,
    /// The request's id.
    pub request_id: u64,
}

/// Moves a record that cannot be processed to the dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDeadLetter {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Lists a group's dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDeadLetters {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A group's dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDeadLetterList {
    /// The offsets of the dead letters, ascending.
    #[serde(deserialize_with = "super::text::list")]
    pub offsets: Vec<u64>,
    /// The request's id.
    pub request_id: u64,
}

/// Discards a dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDiscard {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Queues a dead letter for redelivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRedrive {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The record's offset.
    pub offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// Moves a group's position and cancels its claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSeek {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// The new position.
    pub start: Start,
    /// Seek only if the group has no position and has delivered nothing yet.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub if_new: bool,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A group's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPosition {
    /// All records below this offset are finished.
    pub offset: u64,
    /// Whether the seek changed the group's position.
    pub moved: bool,
    /// The request's id.
    pub request_id: u64,
}

/// Asks for a group's progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDescribe {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A group's progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDescription {
    /// All records below this offset are finished. Absent until the group has stored a position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<u64>,
    /// The shard's next offset (exclusive end).
    pub tail: u64,
    /// The number of records that workers currently have claimed.
    pub in_flight: u64,
    /// The number of records waiting for redelivery.
    pub owed: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// The request's id.
    pub request_id: u64,
}

/// Deletes a group with its position, claims and dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDelete {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// Name of the group.
    pub group: String,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The result of deleting a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDeleted {
    /// Whether the group existed.
    pub existed: bool,
    /// The request's id.
    pub request_id: u64,
}
