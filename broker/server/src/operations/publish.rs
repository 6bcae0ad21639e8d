//! Checks records against the limits of their stream and appends them to a shard.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use felix_engine::{AppendRefused, Appended, Draft, Produced};
use felix_model::native::{NativeProducer, payload_digest};
use felix_model::{InternalHeaders, Offset, Payloads, ProducerId, ShardIndex, TenantId};
use felix_wire::error::{Code, Failure};
use felix_wire::publish::Producer;

use super::fair_queue::Grant;
use super::shared::Shared;
use crate::clock::now;
use crate::logs::stream::marker::Marker;
use crate::logs::stream::producers::digest_with_key;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{Kind, StreamHandle, StreamSpec};

/// A batch that passed every check.
pub(crate) struct Admitted {
    pub(crate) shard: ShardIndex,
    pub(crate) actor: Arc<StreamActor>,
    pub(crate) draft: Draft,
    pub(crate) size: Size,
    pub(crate) expected: Option<Offset>,
    /// The native producer. A Kafka producer is named in the batch itself.
    pub(crate) producer: Option<Produced>,
    pub(crate) idempotent: bool,
    /// When the request was read.
    pub(crate) started: Instant,
}

/// Waits for room in the tenant's queue and hands the batch to its shard.
///
/// `answer` gets the outcome and the log's start offset, and returns whether the client was still waiting for it.
///
/// # Errors
/// Nothing was appended, and `answer` is not called.
pub(crate) async fn append(
    shared: &Shared,
    handle: &Arc<StreamHandle>,
    batch: Admitted,
    answer: impl FnOnce(Result<Appended, AppendRefused>, Offset) -> bool + Send + 'static,
) -> Result<(), Failure> {
    let Admitted { size, started, .. } = batch;
    let spec = handle.spec();
    let mut grant = None;
    if matches!(spec.kind, Kind::Durable { .. }) {
        grant = Some(reserve(shared, &spec.id.tenant, size.bytes).await?);
        if batch.idempotent {
            shared
                .shards
                .mark(handle, batch.shard, Marker::Producers)
                .await?;
        }
    }
    let metrics = Arc::clone(&shared.metrics);
    let done = move |outcome: Result<Appended, AppendRefused>, start| {
        let stored = outcome.is_ok();
        if stored {
            metrics.published_messages.increment(size.records.into());
            metrics.published_bytes.increment(size.payload_bytes);
        } else {
            metrics.publish_refused.increment(1);
        }
        if answer(outcome, start) {
            metrics.publish_seconds.record(started.elapsed());
        } else if !stored {
            metrics.acked_dropped.increment(size.records.into());
        }
        drop(grant);
    };
    batch
        .actor
        .append(batch.draft, batch.expected, batch.producer, Box::new(done));
    Ok(())
}

/// Takes a share of the bytes that may be in flight, or refuses with `overloaded`.
pub(super) async fn reserve(
    shared: &Shared,
    tenant: &TenantId,
    bytes: u64,
) -> Result<Grant, Failure> {
    shared.queue.acquire(tenant, bytes).await.map_err(|full| {
        shared.metrics.queue_full.increment(1);
        Failure::new(Code::Overloaded, full.to_string())
            .with_reason("publish_queue_full")
            .with_retry_after_ms(full.retry_after_ms)
    })
}

/// What is published.
#[derive(Debug)]
pub(crate) enum Content {
    /// Payloads without keys or headers of their own.
    Payloads(Payloads),
    /// A record batch v2.
    Records(Bytes),
}

/// What a publish weighs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) records: u32,
    pub(crate) payload_bytes: u64,
    /// Against the budget of what may be in flight.
    pub(crate) bytes: u64,
}

pub(crate) fn measure(content: &Content, spec: &StreamSpec) -> Result<Size, Failure> {
    let limit = spec.max_record_bytes as usize;
    let too_large = |size: usize| {
        Failure::new(
            Code::LimitExceeded,
            format!("a payload of {size} bytes is over the stream's limit of {limit}"),
        )
        .with_reason("record_bytes")
    };
    match content {
        Content::Payloads(payloads) => {
            if payloads.count == 0 {
                return Err(Failure::new(
                    Code::InvalidRequest,
                    "the batch holds no payload",
                ));
            }
            // A list no longer than the limit holds no longer payload; most are.
            if payloads.bytes.len() > limit
                && let Some(large) = payloads.iter().map(<[u8]>::len).find(|size| *size > limit)
            {
                return Err(too_large(large));
            }
            let list = payloads.bytes.len() as u64;
            let lengths = 4 * (u64::from(payloads.count) + 1);
            Ok(Size {
                records: payloads.count,
                payload_bytes: list.saturating_sub(lengths),
                bytes: list,
            })
        }
        Content::Records(batch) => {
            let header = felix_model::verify_from_client(batch)
                .map_err(|error| Failure::new(Code::InvalidRequest, error.to_string()))?;
            if batch.len() > limit
                && let Some(large) = record_sizes(batch).find(|size| *size > limit)
            {
                return Err(too_large(large));
            }
            let bytes = batch.len() as u64;
            Ok(Size {
                records: header.records(),
                payload_bytes: bytes,
                bytes,
            })
        }
    }
}

/// What counts against the stream's limit in each record of a verified batch. A key that could
/// also go with a plain payload is free, as it is there, so every exported record can be imported.
fn record_sizes(batch: &Bytes) -> impl Iterator<Item = usize> {
    let length = |bytes: Option<Bytes>| bytes.map_or(0, |bytes| bytes.len());
    let records = felix_model::Records::new(batch)
        .into_iter()
        .flatten()
        .flatten();
    records.map(move |record| {
        // Even an empty header takes two bytes.
        let headers: usize = record
            .headers
            .iter()
            .map(|(name, value)| 2 + name.len() + length(value))
            .sum();
        length(record.key).saturating_sub(u16::MAX.into()) + length(record.value) + headers
    })
}

pub(crate) fn produced(
    producer: Producer,
    key: Option<&[u8]>,
    content: &Content,
) -> Result<Produced, Failure> {
    let digest = match content {
        Content::Payloads(payloads) => digest_with_key(payload_digest(payloads.iter()), key),
        Content::Records(_) => {
            return Err(Failure::new(
                Code::FeatureNotEnabled,
                "idempotent publishing takes payloads, not record batches",
            )
            .with_reason("idempotent_records"));
        }
    };
    Ok(Produced {
        producer: ProducerId(producer.id),
        sequence: producer.sequence,
        digest,
    })
}

pub(crate) fn draft(
    content: &Content,
    key: Option<&[u8]>,
    spec: &StreamSpec,
    producer: Option<Producer>,
) -> Result<Draft, Failure> {
    let invalid =
        |error: &dyn std::fmt::Display| Failure::new(Code::InvalidRequest, error.to_string());
    let time = now();
    match (content, spec.kind) {
        (Content::Payloads(payloads), Kind::Memory { .. }) => {
            let mut draft = Draft::from_payloads(payloads.clone(), time);
            if let Some(key) = key {
                draft = draft.with_key(Bytes::copy_from_slice(key));
            }
            Ok(draft)
        }
        (Content::Payloads(payloads), Kind::Durable { .. }) => {
            let internal = InternalHeaders {
                // The name of the publisher is not kept: readers could not be given the batch verbatim.
                publisher: None,
                sequence: producer.map(|p| NativeProducer {
                    producer: ProducerId(p.id),
                    sequence: p.sequence,
                }),
            };
            let time = i64::try_from(time.0).unwrap_or(i64::MAX);
            let log = felix_model::records_from_payloads(payloads, key, time, &internal)
                .map_err(|error| invalid(&error))?;
            let draft = Draft::from_log(log).map_err(|error| invalid(&error))?;
            Ok(draft.with_native(payloads.clone()))
        }
        (Content::Records(batch), _) => {
            Draft::from_log(BytesMut::from(batch.as_ref())).map_err(|error| invalid(&error))
        }
    }
}
