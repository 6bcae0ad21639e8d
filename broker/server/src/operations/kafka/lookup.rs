//! Looks up offsets by time or by special position, and finds the ends of generations.

use std::sync::Arc;

use felix_journal::{TimePoint, TimeScope};
use felix_model::{Generation, Offset, ShardIndex};
use felix_wire::error::Failure;
use felix_wire::extension::Refused;
use felix_wire::extension::raw::{
    EpochAsk, EpochEnd, OffsetAsk, OffsetFound, RawEpochEnd, RawEpochEnded, RawError,
    RawOffsetsFound,
};
use felix_wire::extension::requests::List;
use felix_wire::publish::Names;

use super::shards::{Shard, list, signed};
use super::view::View;
use crate::errors::check_generation;
use crate::logs::stream::StreamHandle;
use crate::logs::stream::read::ReadFailed;
use crate::logs::stream::shard::StreamActor;
use crate::operations::client::Client;

/// The special values that the Kafka protocol accepts instead of a timestamp.
mod place {
    pub(super) const LATEST: i64 = -1;
    pub(super) const EARLIEST: i64 = -2;
    pub(super) const MAX_TIMESTAMP: i64 = -3;
    pub(super) const EARLIEST_LOCAL: i64 = -4;
    pub(super) const LATEST_UPLOADED: i64 = -5;
}

pub(crate) async fn offsets(
    client: &Arc<Client>,
    names: &Names,
    requests: &List<OffsetAsk>,
    view: View,
) -> Result<RawOffsetsFound, Failure> {
    let handle = client.stream_to_describe(names).await?;
    let mut found = Vec::new();
    for request in requests.iter() {
        let looked = offset(client, &shard(&handle, request.shard), &request, view).await;
        found.push(looked.unwrap_or_else(|error| OffsetFound {
            error: error.number(),
            ..NO_OFFSET
        }));
    }
    Ok(RawOffsetsFound {
        found: list(found)?,
    })
}

pub(crate) async fn epoch_end(
    client: &Arc<Client>,
    names: &Names,
    request: &RawEpochEnd,
) -> Result<RawEpochEnded, Failure> {
    let handle = client.stream_to_describe(names).await?;
    let mut ends = Vec::new();
    for request in request.asks.iter() {
        let looked = end(client, &shard(&handle, request.shard), &request).await;
        ends.push(looked.unwrap_or_else(|error| EpochEnd {
            error: error.number(),
            ..NO_END
        }));
    }
    Ok(RawEpochEnded { ends: list(ends)? })
}

fn shard(handle: &Arc<StreamHandle>, index: u32) -> Shard {
    Shard {
        handle: Arc::clone(handle),
        index: ShardIndex(index),
    }
}

/// Maps a failed lookup to its Kafka error. Clients retry it, and keep their positions.
fn unreadable(failed: &ReadFailed) -> RawError {
    tracing::warn!(error = %failed, "cannot read a log for an offset lookup");
    RawError::StorageError
}

pub(super) async fn actor(
    client: &Arc<Client>,
    shard: &Shard,
) -> Result<Arc<StreamActor>, RawError> {
    let actor = shard.open(client).await;
    actor.map_err(|failure| RawError::of(&Refused::from(failure)))
}

async fn offset(
    client: &Arc<Client>,
    shard: &Shard,
    request: &OffsetAsk,
    view: View,
) -> Result<OffsetFound, RawError> {
    let actor = actor(client, shard).await?;
    check_generation(request.generation, actor.generation())?;
    let marks = actor.marks();
    let at = |offset: Offset| OffsetFound {
        error: 0,
        offset: signed(offset),
        timestamp_ms: -1,
        generation: i64::from(actor.generation().0),
    };
    let until = view.until(&marks);
    // Kafka includes the records of open transactions when it looks for the largest timestamp. If such a record has the
    // largest timestamp, Kafka returns no offset.
    let (scope, end) = match view {
        View::Filtered => (TimeScope::Records, until),
        View::ReadCommitted | View::ReadUncommitted => (
            TimeScope::RecordsAndMarkers,
            view.ends(&marks).high_watermark,
        ),
    };
    let untimed = |offset| TimePoint {
        offset,
        timestamp_ms: -1,
    };
    let found = match (request.at, actor.log()) {
        (place::LATEST, _) => return Ok(at(view.latest(&marks))),
        (place::EARLIEST | place::EARLIEST_LOCAL, None) => return Ok(at(marks.start)),
        (place::EARLIEST, Some(_)) => Ok(Some(untimed(marks.start))),
        (place::EARLIEST_LOCAL, Some(_)) => Ok(Some(untimed(actor.first_on_disk()))),
        (place::LATEST_UPLOADED, Some(_)) => {
            let record = actor.history_record().filter(|it| it.end > marks.start);
            Ok(record.map(|it| untimed(Offset(it.end.0 - 1))))
        }
        (place::MAX_TIMESTAMP, Some(_)) => {
            let found = Box::pin(actor.find_newest(scope, end)).await;
            found.map(|found| found.filter(|point| point.offset < until))
        }
        (time @ 0.., Some(_)) => Box::pin(actor.find_time(scope, time, until)).await,
        // In-memory streams have no lookup by time.
        _ => Ok(None),
    };
    let Some(point) = found.map_err(|failed| unreadable(&failed))? else {
        return Ok(NO_OFFSET);
    };
    let generation = match point.offset < marks.committed {
        true => actor.generation_at(point.offset).await,
        false => Ok(Some(actor.generation())),
    };
    let generation = generation.map_err(|failed| unreadable(&failed))?;
    Ok(OffsetFound {
        timestamp_ms: point.timestamp_ms,
        generation: generation.map_or(-1, |generation| generation.0.into()),
        ..at(point.offset)
    })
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

async fn end(
    client: &Arc<Client>,
    shard: &Shard,
    request: &EpochAsk,
) -> Result<EpochEnd, RawError> {
    let actor = actor(client, shard).await?;
    check_generation(request.generation, actor.generation())?;
    let marks = actor.marks();
    let current = u64::from(actor.generation().0);
    let asked_generation = request.of;
    if asked_generation == current {
        return Ok(EpochEnd {
            error: 0,
            generation: i64::try_from(current).unwrap_or(i64::MAX),
            end: signed(marks.committed),
        });
    }
    if actor.log().is_none() || asked_generation > current {
        return Ok(NO_END);
    }
    end_of(&actor, asked_generation).await
}

/// Finds the end offset of generation `asked_generation`, or else of the newest generation before it.
pub(super) async fn end_of(
    actor: &Arc<StreamActor>,
    asked_generation: u64,
) -> Result<EpochEnd, RawError> {
    let asked = Generation(u32::try_from(asked_generation).unwrap_or(u32::MAX));
    let found = Box::pin(actor.generation_end(asked)).await;
    let (before, end) = found.map_err(|failed| unreadable(&failed))?;
    Ok(EpochEnd {
        error: 0,
        generation: before.map_or_else(
            || i64::try_from(asked_generation).unwrap_or(-1),
            |it| it.0.into(),
        ),
        end: signed(end),
    })
}
