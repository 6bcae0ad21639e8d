//! Checks published records against the limits of their stream, and builds their batch.

use bytes::{Bytes, BytesMut};
use felix_engine::{Draft, Produced};
use felix_model::batch::{BatchBuilder, BatchHeader, BatchOptions, Compression, Records};
use felix_model::native::{NativeProducer, digest_whole_records, payload_digest, sequence_records};
use felix_model::{InternalHeaders, Payloads, ProducerId};
use felix_wire::error::{Code, Failure};
use felix_wire::publish::Producer;

use crate::clock::now;
use crate::logs::stream::producers::digest_with_key;
use crate::logs::stream::{Kind, StreamSpec};

/// A publish of the native protocol, in any of its forms.
#[derive(Debug)]
pub(crate) struct Publish {
    pub(crate) key: Option<Bytes>,
    pub(crate) shard: Option<u32>,
    pub(crate) content: Content,
    pub(crate) producer: Option<Producer>,
    pub(crate) expected: Option<u64>,
}

/// The records of a publish.
#[derive(Debug)]
pub(crate) enum Content {
    /// Payloads without keys or headers of their own.
    Payloads(Payloads),
    /// A record batch v2.
    Records(Bytes),
}

/// The size of a publish.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) records: u32,
    pub(crate) payload_bytes: u64,
    /// The bytes that count against the in-flight budget.
    pub(crate) bytes: u64,
}

pub(crate) fn measure(content: &Content, spec: &StreamSpec) -> Result<Size, Failure> {
    let limit = spec.max_record_bytes as usize;
    let too_large = |size| over_record_limit("a payload", size, spec);
    match content {
        Content::Payloads(payloads) => {
            if payloads.count == 0 {
                return Err(Failure::new(
                    Code::InvalidRequest,
                    "the batch holds no payload",
                ));
            }
            // If all payloads together are within the limit, there is no need to check each one.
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

/// The error for a value that is larger than the stream's `max_record_bytes`.
pub(crate) fn over_record_limit(what: &str, size: usize, spec: &StreamSpec) -> Failure {
    let limit = spec.max_record_bytes;
    let message = format!("{what} of {size} bytes is over the stream's limit of {limit}");
    Failure::new(Code::LimitExceeded, message).with_reason("record_bytes")
}

/// The size of each record in a verified batch, as counted against the stream's limit. The first
/// 65,535 bytes of a key do not count. The same holds for the key of a plain payload, so any record
/// that was published and exported can be imported again.
pub(crate) fn record_sizes(batch: &Bytes) -> impl Iterator<Item = usize> {
    let length = |bytes: Option<Bytes>| bytes.map_or(0, |bytes| bytes.len());
    let records = Records::new(batch).into_iter().flatten().flatten();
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
        Content::Records(batch) => digest_records(batch)?,
    };
    Ok(Produced {
        producer: ProducerId(producer.id),
        sequence: producer.sequence,
        digest,
    })
}

/// Checks that an idempotent publish may carry this record batch, and returns the batch's digest.
fn digest_records(batch: &Bytes) -> Result<u64, Failure> {
    // The records are stored uncompressed, but quotas count the bytes that were sent.
    let codec = BatchHeader::parse(batch).and_then(|header| header.compression());
    if !matches!(codec, Ok(Compression::None)) {
        return Err(invalid(
            &"an idempotent record batch must not be compressed",
        ));
    }
    digest_whole_records(batch).map_err(|error| invalid(&error))
}

pub(crate) fn draft(
    content: &Content,
    key: Option<&[u8]>,
    spec: &StreamSpec,
    producer: Option<Producer>,
) -> Result<Draft, Failure> {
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
                // The publisher's name is not stored, so that readers can get the batch verbatim.
                publisher: None,
                sequence: producer.map(|producer| NativeProducer {
                    producer: ProducerId(producer.id),
                    sequence: producer.sequence,
                }),
            };
            let time = i64::try_from(time.0).unwrap_or(i64::MAX);
            let log = felix_model::records_from_payloads(payloads, key, time, &internal)
                .map_err(|error| invalid(&error))?;
            let draft = Draft::from_log(log).map_err(|error| invalid(&error))?;
            Ok(draft.with_native(payloads.clone()))
        }
        (Content::Records(batch), _) => {
            if let Some(Producer { id, sequence }) = producer {
                let producer = ProducerId(id);
                let records = Records::new(batch);
                let records = records.map_err(|error| invalid(&error))?;
                let log = sequence_records(records, NativeProducer { producer, sequence });
                let log = log.map_err(|error| invalid(&error))?;
                return Draft::from_log(log).map_err(|error| invalid(&error));
            }
            let mut log = BytesMut::from(batch.as_ref());
            // Clear the transactional bit. A batch that was copied from another log may have it
            // set, but must not join a transaction here.
            felix_model::transaction::set_transactional(&mut log, false);
            Draft::from_log(log).map_err(|error| invalid(&error))
        }
    }
}

/// Builds one batch from the payloads of several publishes, each with the key of its publish.
pub(crate) fn draft_joined(publishes: &[Publish]) -> Result<Draft, Failure> {
    let time = i64::try_from(now().0).unwrap_or(i64::MAX);
    let mut batch = BatchBuilder::new(BatchOptions::default());
    for publish in publishes {
        let Content::Payloads(payloads) = &publish.content else {
            return Err(invalid(&"record batches cannot be joined"));
        };
        for payload in payloads {
            let pushed = batch.push(time, publish.key.as_deref(), Some(payload), &[]);
            pushed.map_err(|error| invalid(&error))?;
        }
    }
    let log = batch.finish().map_err(|error| invalid(&error))?;
    Draft::from_log(log).map_err(|error| invalid(&error))
}

fn invalid(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::InvalidRequest, error.to_string())
}

/// Generates a producer id of 63 bits. It is random, so that brokers need not agree on a counter.
pub(crate) fn producer_id() -> Result<u64, Failure> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    Ok(ProducerId::lasting(u64::from_be_bytes(bytes)).0)
}
