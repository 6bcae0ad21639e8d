//! Looks up offsets by time or by special position, and finds the ends of generations.

use std::sync::Arc;

use felix_journal::{LogReader, ReadRefused, TimeScope};
use felix_model::{BatchHeader, Generation, Offset, ShardIndex};
use felix_wire::error::Failure;
use felix_wire::extension::Refused;
use felix_wire::extension::raw::{
    EpochAsk, EpochEnd, OffsetAsk, OffsetFound, RawEpochEnd, RawEpochEnded, RawError,
    RawOffsetsFound,
};
use felix_wire::extension::requests::{List, Reply};
use felix_wire::publish::Names;

use super::shards::{Shard, answer, signed};
use super::view::View;
use crate::errors::check_generation;
use crate::logs::position::kept_by_takeover;
use crate::logs::stream::StreamHandle;
use crate::logs::stream::shard::StreamActor;
use crate::operations::shared::Shared;
use crate::protocol::extensions::calls::Caller;
use crate::protocol::stream::StreamState;

/// The special values that the Kafka protocol accepts instead of a timestamp.
mod place {
    pub(super) const LATEST: i64 = -1;
    pub(super) const EARLIEST: i64 = -2;
    pub(super) const MAX_TIMESTAMP: i64 = -3;
    pub(super) const EARLIEST_LOCAL: i64 = -4;
}

pub(super) async fn offsets(
    state: &StreamState,
    names: &Names,
    (asks, view): (List<OffsetAsk>, View),
    caller: Caller,
) {
    let handle = match stream(state, names).await {
        Ok(handle) => handle,
        Err(failure) => return caller.fail(failure),
    };
    let shared = Arc::clone(&state.conn.shared);
    state.conn.tasks.spawn(async move {
        let mut found = Vec::new();
        for ask in asks.iter() {
            let looked = offset(&shared, &shard(&handle, ask.shard), &ask, view).await;
            found.push(looked.unwrap_or_else(|error| OffsetFound {
                error: error.number(),
                ..NO_OFFSET
            }));
        }
        let reply = list(found, |found| match view {
            View::Filtered => Reply::RawOffsets(RawOffsetsFound { found }),
            View::ReadCommitted | View::ReadUncommitted => {
                Reply::KafkaListOffsets(RawOffsetsFound { found })
            }
        });
        answer(caller, reply);
    });
}

pub(super) async fn epoch_end(
    state: &StreamState,
    names: &Names,
    ask: &RawEpochEnd,
    caller: Caller,
) {
    let handle = match stream(state, names).await {
        Ok(handle) => handle,
        Err(failure) => return caller.fail(failure),
    };
    let (shared, asks) = (Arc::clone(&state.conn.shared), ask.asks.clone());
    state.conn.tasks.spawn(async move {
        let mut ends = Vec::new();
        for ask in asks.iter() {
            let looked = end(&shared, &shard(&handle, ask.shard), &ask).await;
            ends.push(looked.unwrap_or_else(|error| EpochEnd {
                error: error.number(),
                ..NO_END
            }));
        }
        let reply = list(ends, |ends| Reply::RawEpochEnd(RawEpochEnded { ends }));
        answer(caller, reply);
    });
}

pub(super) fn list<T: felix_wire::extension::requests::Item>(
    items: Vec<T>,
    reply: impl FnOnce(List<T>) -> Reply,
) -> Result<Reply, Failure> {
    let list = List::build(items);
    list.map(reply)
        .map_err(|error| Failure::new(felix_wire::Code::LimitExceeded, error.to_string()))
}

/// The stream that a call names, if the caller may read it.
async fn stream(state: &StreamState, names: &Names) -> Result<Arc<StreamHandle>, Failure> {
    let client = &state.client;
    client.check_tenant(names.tenant())?;
    client
        .stream_to_fetch(names.namespace(), names.stream())
        .await
}

fn shard(handle: &Arc<StreamHandle>, index: u32) -> Shard {
    Shard {
        handle: Arc::clone(handle),
        index: ShardIndex(index),
    }
}

/// Maps a failed read to its Kafka error.
fn unreadable(refused: &ReadRefused) -> RawError {
    match refused {
        ReadRefused::BelowStart { .. } | ReadRefused::PastEnd { .. } => RawError::OffsetOutOfRange,
        ReadRefused::Io(_) | ReadRefused::Damaged(_) => {
            tracing::error!(error = %refused, "cannot read a log for an offset lookup");
            RawError::StorageError
        }
    }
}

pub(super) async fn actor(shared: &Shared, shard: &Shard) -> Result<Arc<StreamActor>, RawError> {
    let actor = shard.actor(shared).await;
    actor.map_err(|failure| RawError::of(&Refused::from(failure)))
}

pub(super) async fn blocking<T: Send + 'static>(
    look: impl FnOnce() -> Result<T, ReadRefused> + Send + 'static,
) -> Result<T, RawError> {
    let looked = tokio::task::spawn_blocking(look).await;
    looked
        .map_err(|_| RawError::StorageError)?
        .map_err(|refused| unreadable(&refused))
}

async fn offset(
    shared: &Shared,
    shard: &Shard,
    ask: &OffsetAsk,
    view: View,
) -> Result<OffsetFound, RawError> {
    let actor = actor(shared, shard).await?;
    check_generation(ask.generation, actor.generation())?;
    let marks = actor.marks();
    let at = |offset: Offset| OffsetFound {
        error: 0,
        offset: signed(offset),
        timestamp_ms: -1,
        generation: i64::from(actor.generation().0),
    };
    let reader = actor.log().map(|log| log.reader());
    let until = view.until(&marks);
    // Kafka includes the records of open transactions when it looks for the largest timestamp. If such a record has the
    // largest timestamp, Kafka returns no offset.
    let (scope, end) = match view {
        View::Filtered => (TimeScope::Records, until),
        View::ReadCommitted | View::ReadUncommitted => {
            (TimeScope::RecordsAndMarkers, view.ends(&marks).0)
        }
    };
    match (ask.at, reader) {
        (place::LATEST, _) => Ok(at(view.latest(&marks))),
        (place::EARLIEST | place::EARLIEST_LOCAL, None) => Ok(at(marks.start)),
        (place::EARLIEST | place::EARLIEST_LOCAL, Some(reader)) => {
            let (start, end) = (marks.start, marks.committed);
            let found = blocking(move || generation_at(&reader, start, end)).await?;
            Ok(OffsetFound {
                generation: found.map_or_else(|| i64::from(actor.generation().0), i64::from),
                ..at(start)
            })
        }
        (place::MAX_TIMESTAMP, Some(reader)) => {
            let found = newest(reader, scope, marks.start, end).await?;
            let decided = found.filter(|found| found.offset < signed(until));
            Ok(decided.unwrap_or(NO_OFFSET))
        }
        (time @ 0.., Some(reader)) => Ok(by_time(reader, scope, time, marks.start, until)
            .await?
            .unwrap_or(NO_OFFSET)),
        // In-memory streams have no lookup by time, and Felix has no tiered storage.
        _ => Ok(NO_OFFSET),
    }
}

/// Finds the first record with the largest timestamp.
async fn newest(
    reader: LogReader,
    scope: TimeScope,
    start: Offset,
    end: Offset,
) -> Result<Option<OffsetFound>, RawError> {
    if let time @ 0.. = reader.max_timestamp()
        && let Some(found) = by_time(reader.clone(), scope, time, start, end).await?
    {
        return Ok(Some(found));
    }
    // The largest timestamp belongs to a control batch, or to a deleted or uncommitted record. Scan
    // the readable records instead.
    let scanned = reader.clone();
    match blocking(move || scanned.max_record_time(scope, start..end)).await? {
        time @ 0.. => by_time(reader, scope, time, start, end).await,
        _ => Ok(None),
    }
}

async fn by_time(
    reader: LogReader,
    scope: TimeScope,
    time: i64,
    start: Offset,
    end: Offset,
) -> Result<Option<OffsetFound>, RawError> {
    blocking(move || {
        let Some(point) = reader.offset_for_time_in(scope, time, end)? else {
            return Ok(None);
        };
        // Records below the start may still be in the segment's file.
        let point = match point.offset < start {
            true => first_from(&reader, scope, start, end, time)?,
            false => Some((point.offset, point.timestamp_ms)),
        };
        let Some((offset, timestamp_ms)) = point else {
            return Ok(None);
        };
        let generation = generation_at(&reader, offset, end)?.map_or(-1, i64::from);
        Ok(Some(OffsetFound {
            error: 0,
            offset: signed(offset),
            timestamp_ms,
            generation,
        }))
    })
    .await
}

/// Finds the first record in `start..end` whose timestamp is at least `time`.
fn first_from(
    reader: &LogReader,
    scope: TimeScope,
    start: Offset,
    end: Offset,
    time: i64,
) -> Result<Option<(Offset, i64)>, ReadRefused> {
    let mut from = start;
    while from < end {
        let page = reader.read(from, 1024 * 1024, end)?;
        for batch in &page.batches {
            let records = felix_model::Records::new(batch).into_iter();
            let mut late = records
                .filter(|records| scope.includes(records.header(), batch))
                .flatten()
                .flatten()
                .filter(|record| record.offset >= start && record.timestamp_ms >= time);
            if let Some(record) = late.next() {
                return Ok(Some((record.offset, record.timestamp_ms)));
            }
        }
        if page.next <= from {
            return Ok(None);
        }
        from = page.next;
    }
    Ok(None)
}

/// The header of the batch that holds an offset. If compaction removed that batch, the header of the next batch.
fn header_at(
    reader: &LogReader,
    offset: Offset,
    end: Offset,
) -> Result<Option<BatchHeader>, ReadRefused> {
    if offset >= end {
        return Ok(None);
    }
    let page = reader.read(offset, 1, end)?;
    let batch = page.batches.first();
    Ok(batch.and_then(|batch| BatchHeader::parse(batch).ok()))
}

fn generation_at(
    reader: &LogReader,
    offset: Offset,
    end: Offset,
) -> Result<Option<u32>, ReadRefused> {
    let header = header_at(reader, offset, end)?;
    Ok(header.and_then(|header| header.generation().map(|generation| generation.0)))
}

const NO_OFFSET: OffsetFound = OffsetFound {
    error: 0,
    offset: -1,
    timestamp_ms: -1,
    generation: -1,
};

const NO_END: EpochEnd = EpochEnd {
    error: 0,
    generation: -1,
    end: -1,
};

async fn end(shared: &Shared, shard: &Shard, ask: &EpochAsk) -> Result<EpochEnd, RawError> {
    let actor = actor(shared, shard).await?;
    check_generation(ask.generation, actor.generation())?;
    let (marks, current) = (actor.marks(), u64::from(actor.generation().0));
    let of = ask.of;
    if of == current {
        return Ok(EpochEnd {
            error: 0,
            generation: i64::try_from(current).unwrap_or(i64::MAX),
            end: signed(marks.committed),
        });
    }
    let Some(log) = actor.log().filter(|_| of < current) else {
        return Ok(NO_END);
    };
    let reader = log.reader();
    blocking(move || end_of(&reader, of, marks.start, marks.committed)).await
}

/// Finds the end offset of generation `of`, or else of the newest generation before it.
pub(super) fn end_of(
    reader: &LogReader,
    of: u64,
    start: Offset,
    end: Offset,
) -> Result<EpochEnd, ReadRefused> {
    let asked = Generation(u32::try_from(of).unwrap_or(u32::MAX));
    let low = reader.generation_end(asked, start..end)?;
    let low = kept_by_takeover(reader, asked, low)?.map_or(low, |kept| kept.max(start));
    // If compaction removed the generation's last record, the lookup finds a batch of a later
    // generation. Ignore such a result.
    let before = match low > start {
        true => generation_at(reader, Offset(low.0 - 1), end)?.filter(|found| *found <= asked.0),
        false => None,
    };
    Ok(EpochEnd {
        error: 0,
        generation: before.map_or_else(|| i64::try_from(of).unwrap_or(-1), i64::from),
        end: signed(low),
    })
}
