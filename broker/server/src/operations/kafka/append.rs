//! Validates a client's record batch and appends it without encoding it again.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use felix_engine::transactions::Writer;
use felix_engine::{AppendRefused, Appended, Draft};
use felix_meta::{Cleanup, Timestamps};
use felix_model::transaction::ProducerEpoch;
use felix_model::{
    BatchHeader, BatchRefused, Records, ShardIndex, TimestampType, verify_from_client,
};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::raw::{RawAppend, RawAppended, RawError};
use felix_wire::extension::requests::Reply;
use felix_wire::extension::transactions::TransactionAppend;
use felix_wire::publish::Names;
use tokio::runtime::Handle;

use crate::clock::now;
use crate::errors::append_failure;
use crate::logs::stream::{Kind, StreamSpec};
use crate::operations::caller::Caller;
use crate::operations::client::{Client, StreamName};
use crate::operations::kafka::shards::{failure, no_such_shard};
use crate::operations::publish::records::{Size, record_sizes};
use crate::operations::publish::{self, Ack, KafkaBatch, Outcome};
use crate::operations::submit::Target;
use crate::operations::transactions;

/// Appends a batch to its producer's open transaction.
pub(crate) async fn in_transaction(
    client: &Arc<Client>,
    names: &Names,
    request: TransactionAppend,
    caller: impl Caller,
) {
    let writer = BatchHeader::parse(&request.batch)
        .map_err(|error| refused(&error))
        .and_then(|header| {
            let id = header
                .producer()
                .filter(|_| header.is_transactional())
                .ok_or_else(|| {
                    let message =
                        "a transaction's batch needs a producer id and the transactional bit";
                    failure(Code::InvalidRequest, RawError::InvalidRecord, message)
                })?;
            let epoch = header.producer_epoch;
            let number = request.number.map(Into::into);
            transactions::writer(
                client,
                request.id.as_str(),
                ProducerEpoch { id, epoch },
                number,
            )
        });
    let raw = RawAppend {
        shard: request.shard,
        generation: request.generation,
        early: false,
        batch: request.batch,
    };
    match writer {
        Ok(writer) => append(client, names, raw, Some(Box::new(writer)), caller).await,
        Err(failure) => caller.answer(
            encode(publish::failed(client, failure), Times::NONE).map(Reply::TransactionAppend),
        ),
    }
}

pub(crate) async fn append(
    client: &Arc<Client>,
    names: &Names,
    request: RawAppend,
    writer: Option<Box<Writer>>,
    caller: impl Caller,
) {
    let wrap = match writer {
        Some(_) => Reply::TransactionAppend,
        None => Reply::RawAppend,
    };
    let runtime = writer.is_some().then(Handle::current);
    let started = Instant::now();
    let shard = ShardIndex(request.shard);
    let ack = if request.early {
        Ack::Queued
    } else {
        Ack::Committed
    };
    let handle = publish::stream(client, StreamName::Binary(names)).await;
    match handle.and_then(|handle| Ok((admit(client, &handle.spec(), request, writer)?, handle))) {
        Ok(((batch, times), handle)) => {
            let handle = &handle;
            let reply = move |outcome| match (runtime, outcome) {
                // Confirm leadership before telling the producer that it is fenced. A deposed
                // leader may simply have missed the transaction's `Begin`.
                (Some(runtime), Outcome::Refused(why @ AppendRefused::NoTransaction, leader)) => {
                    runtime.spawn(async move {
                        let deposed = leader.confirm().await.err();
                        caller.answer(Err(deposed.unwrap_or_else(|| append_failure(why)).into()));
                    });
                }
                (_, outcome) => caller.answer(encode(outcome, times).map(wrap)),
            };
            publish::append(
                Target {
                    client,
                    handle,
                    shard,
                },
                batch,
                ack,
                started,
                reply,
            )
            .await;
        }
        Err(failure) => {
            caller.answer(encode(publish::failed(client, failure), Times::NONE).map(wrap))
        }
    }
}

/// The time fields of an append's reply.
#[derive(Clone, Copy)]
struct Times {
    /// The append time of all records, or -1 if they keep their own timestamps.
    append_ms: i64,
    throttle_ms: u64,
}

impl Times {
    const NONE: Self = Self {
        append_ms: -1,
        throttle_ms: 0,
    };
}

/// Validates a batch and charges it to the quotas.
fn admit(
    client: &Client,
    spec: &StreamSpec,
    request: RawAppend,
    writer: Option<Box<Writer>>,
) -> Result<(KafkaBatch, Times), Failure> {
    let raw = request.batch;
    let generation = request.generation;
    let mut valid = validate(&raw, spec)?;
    match writer {
        Some(writer) => valid.draft = valid.draft.in_transaction(*writer),
        None if valid.header.is_transactional() => {
            let message = "a transactional batch must name its transactional id";
            return Err(failure(
                Code::InvalidRequest,
                RawError::InvalidTxnState,
                message,
            ));
        }
        None => {}
    }
    let bytes = raw.len() as u64;
    let records = valid.header.records();
    let times = Times {
        append_ms: valid.append_time_ms,
        throttle_ms: client.charge_ahead(spec, &raw, records.into())?,
    };
    if request.shard >= spec.shards {
        return Err(no_such_shard(request.shard));
    }
    let batch = KafkaBatch {
        draft: valid.draft,
        size: Size {
            records,
            payload_bytes: bytes,
            bytes,
        },
        generation,
    };
    Ok((batch, times))
}

fn encode(outcome: Outcome, times: Times) -> Result<RawAppended, Refused> {
    let (appended, start) = match outcome {
        Outcome::Appended {
            appended, start, ..
        } => (appended, start),
        Outcome::Refused(refused, leadership) => {
            let number = if let AppendRefused::KafkaSequence { expected } = refused {
                u64::try_from(expected).ok()
            } else {
                None
            };
            let failure = leadership.explain(append_failure(refused));
            return Err(Refused {
                number,
                ..failure.into()
            });
        }
        Outcome::Failed(failure) => return Err(failure.into()),
        Outcome::Forwarded(_, owner) => return Err(Failure::not_leader(owner).into()),
    };
    let times = match appended {
        Appended::Committed { .. } => times,
        // A duplicate keeps the append time of its first attempt, so do not report the current time.
        Appended::Duplicate { .. } => Times {
            append_ms: -1,
            ..times
        },
        Appended::Accepted => Times::NONE,
    };
    Ok(RawAppended {
        base_offset: appended.base().map(|base| base.0),
        append_time_ms: times.append_ms,
        start: start.0,
        throttle_ms: times.throttle_ms,
        repeated: matches!(appended, Appended::Duplicate { .. }),
    })
}

/// Validates a batch's header, checksum and records, and prepares it for appending.
pub(crate) fn validate(batch: &Bytes, spec: &StreamSpec) -> Result<ValidBatch, Failure> {
    let mut log = None;
    let header = match verify_from_client(batch) {
        Ok(header) => header,
        // Some clients set the batch's maximum timestamp to the first record's timestamp. Correct it, because lookups
        // by time rely on it.
        Err(BatchRefused::LaterThanMax { found, .. }) => {
            let mut mended = BytesMut::from(batch.as_ref());
            felix_model::set_max_timestamp(&mut mended, found);
            let header = verify_from_client(&mended).map_err(|error| refused(&error))?;
            log = Some(mended);
            header
        }
        Err(error) => return Err(refused(&error)),
    };
    let invalid = |error, message: &str| Err(failure(Code::InvalidRequest, error, message));
    if header.timestamp_type() == TimestampType::Append {
        return invalid(
            RawError::InvalidTimestamp,
            "a client's batch must not use the log append timestamp type",
        );
    }
    if header.base_offset != 0 {
        return invalid(
            RawError::InvalidRecord,
            "the base offset of a new batch must be 0",
        );
    }
    let sequenced = header.producer_epoch >= 0 && header.base_sequence >= 0;
    if header.producer_id >= 0 && !sequenced {
        return invalid(
            RawError::InvalidRecord,
            "a batch with a producer id needs an epoch and a sequence",
        );
    }
    let limit = spec.max_record_bytes as usize;
    let size = batch.len().saturating_sub(felix_model::batch::HEADER_BYTES);
    let oversize = match header.records() {
        _ if size <= limit => None,
        1 => Some(size),
        _ => record_sizes(batch).find(|size| *size > limit),
    };
    if let Some(size) = oversize {
        let message = format!("a record of {size} bytes is over the stream's limit of {limit}");
        return Err(failure(
            Code::LimitExceeded,
            RawError::MessageTooLarge,
            message,
        ));
    }
    if is_compacted(spec) && !all_keyed(batch) {
        return invalid(
            RawError::InvalidRecord,
            "every record of a compacted stream needs a key",
        );
    }
    let mut log = log.unwrap_or_else(|| BytesMut::from(batch.as_ref()));
    let mut append_time_ms = -1;
    if spec.timestamps == Timestamps::Append {
        append_time_ms = i64::try_from(now().0).unwrap_or(i64::MAX);
        felix_model::set_append_time(&mut log, append_time_ms);
    }
    let draft = Draft::from_kafka(log).map_err(|error| refused(&error))?;
    Ok(ValidBatch {
        draft,
        header,
        append_time_ms,
    })
}

/// A batch that may be appended.
pub(crate) struct ValidBatch {
    pub(crate) draft: Draft,
    pub(crate) header: BatchHeader,
    /// The append time of all records, or -1 if they keep their own timestamps.
    append_time_ms: i64,
}

fn is_compacted(spec: &StreamSpec) -> bool {
    matches!(
        spec.kind,
        Kind::Durable {
            cleanup: Cleanup::Compact | Cleanup::CompactDelete,
            ..
        }
    )
}

fn all_keyed(batch: &Bytes) -> bool {
    Records::new(batch).is_ok_and(|mut records| {
        records.all(|record| record.is_ok_and(|record| record.key.is_some()))
    })
}

/// Maps an invalid batch to its Kafka error.
fn refused(refused: &BatchRefused) -> Failure {
    let error = match refused {
        BatchRefused::Short { .. }
        | BatchRefused::Length { .. }
        | BatchRefused::Checksum { .. }
        | BatchRefused::Undecodable { .. } => RawError::CorruptMessage,
        BatchRefused::Compression { .. } => RawError::UnsupportedCompression,
        BatchRefused::Bomb { .. } => RawError::MessageTooLarge,
        BatchRefused::LaterThanMax { .. } => RawError::InvalidTimestamp,
        BatchRefused::Trailing { .. }
        | BatchRefused::Magic { .. }
        | BatchRefused::Offsets { .. }
        | BatchRefused::Count { .. }
        | BatchRefused::Attributes { .. }
        | BatchRefused::Empty
        | BatchRefused::Sparse { .. }
        | BatchRefused::Record { .. }
        | BatchRefused::Leftover { .. }
        | BatchRefused::InternalHeader { .. } => RawError::InvalidRecord,
    };
    failure(Code::InvalidRequest, error, refused.to_string())
}
