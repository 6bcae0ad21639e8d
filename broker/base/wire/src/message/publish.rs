//! Publishing in JSON: batches, their answers, idempotent and conditional appends, trims.

use bytes::Bytes;
use felix_model::Payloads;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Detail, Failure, NamedCode, Retry};

/// When a JSON publish is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckMode {
    /// No ack is sent, even if the publish fails.
    None,
    /// Asks for an ack per payload. The broker treats each frame as one batch, so it still sends only one ack.
    PerMessage,
    /// Asks for one ack per batch.
    PerBatch,
}

/// Appends one payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishOne {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payload.
    #[serde(with = "super::text::bytes")]
    pub payload: Bytes,
    /// The routing key. An empty key is not the same as none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub key: Option<Bytes>,
    /// Shard to write to instead of hashing the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Echoed in the ack. Required if the publish asks for an ack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
    /// When to answer. Absent means never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack: Option<AckMode>,
}

/// Appends several payloads as one batch with contiguous offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishBatch {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payloads.
    #[serde(with = "super::text::payloads")]
    pub payloads: Payloads,
    /// The routing key of the whole batch. An empty key is not the same as none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub key: Option<Bytes>,
    /// Shard to write to instead of hashing the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Echoed in the ack. Required if the publish asks for an ack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u64>,
    /// When to answer. Absent means never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack: Option<AckMode>,
}

/// A publish succeeded. Depending on when the broker acks, the batch is committed or only accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishOk {
    /// The request's id.
    pub request_id: u64,
    /// The offset of the batch's first record. Sent only to clients that support it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
}

/// A publish failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishError {
    /// The request's id.
    pub request_id: u64,
    /// A description for people.
    pub message: String,
    /// The error code for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<NamedCode>,
    /// Whether trying again can help; absent means the code's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// Optional details.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<Detail>,
}

impl PublishError {
    /// Builds the answer to a request from its failure.
    pub fn new(request_id: u64, failure: Failure) -> Self {
        let Failure {
            message,
            code,
            retry,
            detail,
        } = failure;
        Self {
            request_id,
            message,
            code,
            retry,
            detail,
        }
    }

    /// Extracts the failure, and drops the request id.
    pub fn into_failure(self) -> Failure {
        let Self {
            message,
            code,
            retry,
            detail,
            ..
        } = self;
        Failure {
            message,
            code,
            retry,
            detail,
        }
    }

    /// Whether the failure carries this code.
    pub fn is(&self, code: Code) -> bool {
        self.code == Some(NamedCode::Known(code))
    }
}

/// Declares the shard count (width) and routing that the client uses for the keyed batches that follow. The broker
/// sends no answer. The declaration holds until the next one on the same stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishWidth {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard count that the client uses.
    pub shards: u32,
    /// The name of the routing that the client uses; absent for modulo routing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing: Option<String>,
}

/// Asks for a producer id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerInit {
    /// Echoed in the answer.
    pub request_id: u64,
}

/// A unique producer id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerInitOk {
    /// The request's id.
    pub request_id: u64,
    /// The id.
    pub producer_id: u64,
}

/// Appends a batch exactly once, even if it is resent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishIdempotent {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payloads.
    #[serde(with = "super::text::payloads")]
    pub payloads: Payloads,
    /// The routing key of the whole batch. An empty key is not the same as none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub key: Option<Bytes>,
    /// Shard to write to instead of hashing the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// Echoed in the answer.
    pub request_id: u64,
    /// The producer id from `producer_init_ok`.
    pub producer_id: u64,
    /// The batch's number among this producer's batches on this shard, from 0.
    pub sequence: u64,
}

/// Appends only if the shard's next offset is the expected one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishIf {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The payloads.
    #[serde(with = "super::text::payloads")]
    pub payloads: Payloads,
    /// The routing key of the whole batch. An empty key is not the same as none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub key: Option<Bytes>,
    /// Shard to write to instead of hashing the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The offset the first record must get.
    pub expected_offset: u64,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// An idempotent or conditional append was refused because of the log's state. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishRefused {
    /// The request's id.
    pub request_id: u64,
    /// The reason for the refusal.
    pub reason: RefusedReason,
    /// A description for people.
    pub message: String,
}

/// Why an idempotent or conditional append was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusedReason {
    /// The shard does not know the producer and the sequence is not 0.
    UnknownProducer,
    /// The sequence is too old for the shard to tell whether the batch is a duplicate.
    SequenceExpired,
    /// The sequence was used before, with other payloads.
    SequenceReused,
    /// The sequence is higher than expected, so an earlier batch is missing.
    SequenceGap {
        /// The sequence that the shard expects.
        expected: u64,
    },
    /// The shard's next offset is not the expected one.
    OffsetMismatch {
        /// The shard's next offset (exclusive end).
        tail: u64,
    },
    /// Another broker leads the shard.
    NotLeader {
        /// The id of the shard's leader.
        node_id: String,
        /// The address that clients connect to, as `ip:port`, if the leader advertises one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        addr: Option<String>,
    },
}

/// Trims a shard, so that records below an offset can no longer be read. The trim applies only if the shard's next
/// offset is `expected_offset`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimBefore {
    /// Tenant of the stream.
    pub tenant_id: String,
    /// Namespace of the stream.
    pub namespace: String,
    /// Name of the stream.
    pub stream: String,
    /// The shard.
    pub shard: u32,
    /// First offset that stays readable.
    pub before: u64,
    /// The trim is refused unless this is the shard's next offset.
    pub expected_offset: u64,
    /// Opaque bytes returned to readers that ask for a trimmed offset.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "super::text::optional_bytes"
    )]
    pub headers: Option<Bytes>,
    /// Echoed in the answer.
    pub request_id: u64,
}

/// The trim took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimOk {
    /// The request's id.
    pub request_id: u64,
    /// The offset of the trim record. Absent if the broker did not need to write a trim record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The first readable offset after the trim.
    pub oldest: u64,
}
