//! Appending a batch as it came: judged, given its offsets, and written without being opened again.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use felix_engine::{Appended, Draft};
use felix_meta::{Cleanup, Timestamps};
use felix_model::{
    BatchHeader, BatchRefused, Offset, Records, ShardIndex, TimestampType, verify_from_client,
};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawAppend, RawAppended, RawError};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::{failure, no_such_shard, same_generation};
use crate::clock::now;
use crate::errors::append_failure;
use crate::logs::handle::Admission;
use crate::logs::spec::OpenShard;
use crate::logs::stream::{Kind, StreamSpec};
use crate::operations::publish;
use crate::operations::publish::{Admitted, Size};
use crate::protocol::extensions::calls::Caller;
use crate::protocol::stream::{Route, StreamState};

pub(super) async fn append(state: &mut StreamState, names: &Names, ask: RawAppend, caller: Caller) {
    let caller = Arc::new(Mutex::new(Some(caller)));
    let early = ask.early;
    match try_append(state, names, ask, &caller).await {
        Ok(start) if early => {
            // Unless its outcome is known already.
            if let Some(caller) = take(&caller) {
                caller.answer(Ok(Reply::RawAppend(RawAppended {
                    base_offset: None,
                    append_time_ms: -1,
                    start: start.0,
                    throttle_ms: 0,
                    repeated: false,
                })));
            }
        }
        // Whoever learns the outcome answers.
        Ok(_) => {}
        Err(failure) => {
            state.conn.shared.metrics.publish_refused.increment(1);
            if let Some(caller) = take(&caller) {
                caller.fail(failure);
            }
        }
    }
}

fn take(caller: &Mutex<Option<Caller>>) -> Option<Caller> {
    caller.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// Hands a batch to its shard, and answers where the shard begins.
async fn try_append(
    state: &mut StreamState,
    names: &Names,
    ask: RawAppend,
    caller: &Arc<Mutex<Option<Caller>>>,
) -> Result<Offset, Failure> {
    let started = Instant::now();
    let shared = Arc::clone(&state.conn.shared);
    if shared.draining() {
        return Err(crate::errors::closed(felix_engine::CloseReason::Stopping));
    }
    let handle = state.route_publish(Route::Names(names)).await?;
    let spec = handle.spec();
    let Judged {
        draft,
        header,
        append_time_ms,
    } = judge(&ask.batch, &spec)?;
    let bytes = ask.batch.len() as u64;
    drop(ask.batch);
    let records = header.records();
    let namespace = spec.id.namespace.as_str();
    let throttle_ms = state.writes_ahead(namespace, bytes, records.into())?;
    let index = ShardIndex(ask.shard);
    if index.0 >= spec.shards {
        return Err(no_such_shard(index.0));
    }
    let Admission { actor, token } = shared.shards.admit(&handle, index).await?;
    same_generation(ask.generation, &actor).map_err(|error| {
        let message = format!("the shard's generation is {}", actor.generation().0);
        failure(Code::NotLeader, error, message)
    })?;
    let batch = Admitted {
        shard: index,
        actor: Arc::clone(&actor),
        draft,
        size: Size {
            records,
            payload_bytes: bytes,
            bytes,
        },
        expected: None,
        producer: None,
        idempotent: header.producer().is_some(),
        started,
    };
    let (caller, leadership) = (Arc::clone(caller), actor.leadership());
    publish::append(&shared, &handle, batch, move |outcome, start| {
        let Some(caller) = take(&caller) else {
            return false;
        };
        let repeated = matches!(outcome, Ok(Appended::Duplicate { .. }));
        caller.answer(match outcome {
            Ok(appended) => Ok(Reply::RawAppend(RawAppended {
                base_offset: appended.base().map(|base| base.0),
                // The log holds the time of the first attempt.
                append_time_ms: if repeated { -1 } else { append_time_ms },
                start: start.0,
                throttle_ms,
                repeated,
            })),
            Err(refused) => Err(leadership.explain(append_failure(refused)).into()),
        });
        true
    })
    .await?;
    drop(token);
    Ok(actor.marks().start)
}

/// Whether a batch may be appended, by its header, its checksum and its records.
fn judge(batch: &Bytes, spec: &StreamSpec) -> Result<Judged, Failure> {
    let mut log = None;
    let header = match verify_from_client(batch) {
        Ok(header) => header,
        // Some clients leave the field as it was for the first record. Looking up by time goes by it.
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
    if header.is_transactional() {
        return invalid(
            RawError::InvalidTxnState,
            "transactions are not served: the batch belongs to one",
        );
    }
    if header.timestamp_type() == TimestampType::Append {
        return invalid(
            RawError::InvalidTimestamp,
            "only the broker says that a time is its own",
        );
    }
    if header.base_offset != 0 {
        return invalid(
            RawError::InvalidRecord,
            "the base offset of a new batch is 0",
        );
    }
    let sequenced = header.producer_epoch >= 0 && header.base_sequence >= 0;
    if header.producer_id >= 0 && !sequenced {
        return invalid(
            RawError::InvalidRecord,
            "a producer id without an epoch and a sequence",
        );
    }
    let limit = spec.max_record_bytes as usize;
    let size = batch.len().saturating_sub(felix_model::batch::HEADER_BYTES);
    if size > limit && header.records() == 1 {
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
            "records of a compacted stream have keys",
        );
    }
    let mut log = log.unwrap_or_else(|| BytesMut::from(batch.as_ref()));
    let mut append_time_ms = -1;
    if spec.timestamps == Timestamps::Append {
        append_time_ms = i64::try_from(now().0).unwrap_or(i64::MAX);
        felix_model::set_append_time(&mut log, append_time_ms);
    }
    let draft = Draft::from_kafka(log).map_err(|error| refused(&error))?;
    Ok(Judged {
        draft,
        header,
        append_time_ms,
    })
}

/// A batch that may be appended.
struct Judged {
    draft: Draft,
    header: BatchHeader,
    /// The time that all its records have; -1 where they keep their own.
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

/// What is wrong with a batch, as the Kafka protocol has it.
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
