//! Bounded reads and lookups by time.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Asks for the first record appended at or after a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetForTime {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// The time to look up, in Unix microseconds.
    pub at_micros: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The first offset at or after a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetValue {
    /// Absent if no record was appended at or after that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The request's id.
    pub request_id: u64,
}

/// Reads one page of committed records, without waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRead {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// First offset wanted.
    pub from: u64,
    /// The offset to stop before. If absent, reads up to the last committed record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
    /// At most this many records; 0 for the broker's cap.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub max_records: u32,
    /// The approximate limit on payload bytes; 0 for the broker's cap.
    #[serde(
        default,
        deserialize_with = "super::text::null_is_default",
        skip_serializing_if = "super::text::is_default"
    )]
    pub max_bytes: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// One page of records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecords {
    /// The records, ascending.
    #[serde(deserialize_with = "super::text::list")]
    pub records: Vec<StreamRecord>,
    /// The offset at which the next page begins. It may skip offsets that hold no event.
    pub next_offset: u64,
    /// The request's id.
    pub request_id: u64,
}

/// One record of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecord {
    /// The record's offset.
    pub offset: u64,
    /// Its payload.
    #[serde(with = "super::text::bytes")]
    pub payload: Bytes,
    /// The principal that published it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<String>,
    /// When it was appended, Unix microseconds.
    pub timestamp_micros: u64,
}
