//! Routes a transaction's writes to their shards, and encodes them.

use std::collections::HashMap;

use bytes::Bytes;
use felix_model::transaction::{ProducerEpoch, set_transactional};
use felix_model::{BatchOptions, ProducerStamp};
use felix_wire::error::Code;
use felix_wire::extension::requests::JobWrite;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::writes::{Publish, Scheduled, Writes, within_limit};
use crate::calls::{Width, ask_width};
use crate::client::Inner;
use crate::error::{CallFailed, TransactionFailed};
use crate::keyed::{checked_headers, oversized, unsendable};
use crate::limits::METADATA_TTL;
use crate::publish::batch_with;
use crate::raw::List;
use crate::raw::transactions::{CacheWrite, ClaimsOf, ScheduleWrite};
use crate::record::Record;

/// A shard's records are split into batches of about this size, far below the limit of a frame.
const BATCH_BYTES: usize = 1024 * 1024;

/// The cached shard count of each stream, and when that entry expires.
#[derive(Debug, Default)]
pub(crate) struct Widths(Mutex<HashMap<Names, (Width, Instant)>>);

/// The records of a transaction that go to one shard.
pub(super) struct ShardRecords {
    pub(super) stream: Names,
    pub(super) shard: u32,
    pub(super) records: Vec<Record>,
}

/// A transaction's writes, ready to be sent.
pub(super) struct Plan {
    pub(super) shards: Vec<ShardRecords>,
    pub(super) caches: List<CacheWrite>,
    pub(super) claims: List<ClaimsOf>,
    pub(super) schedules: List<ScheduleWrite>,
    pub(super) jobs: Option<List<JobWrite>>,
}

impl Plan {
    pub(super) async fn of(inner: &Inner, writes: Writes) -> Result<Self, TransactionFailed> {
        Ok(Self {
            caches: writes.caches()?,
            claims: writes.claims()?,
            jobs: writes.jobs.encode()?,
            schedules: Box::pin(route_schedules(inner, writes.schedules)).await?,
            shards: route(inner, writes.records).await?,
        })
    }
}

/// Groups records by their stream and shard.
async fn route(
    inner: &Inner,
    records: Vec<Publish>,
) -> Result<Vec<ShardRecords>, TransactionFailed> {
    let mut shards = HashMap::<_, Vec<Record>>::new();
    let mut widths = HashMap::new();
    for Publish {
        stream,
        shard,
        record,
    } in records
    {
        let shard = match shard {
            Some(shard) => shard,
            None => {
                // Use one shard count for the whole transaction. Otherwise, if the stream gained shards meanwhile,
                // records with the same key could go to different shards.
                let width = match widths.get(&stream) {
                    Some(&width) => width,
                    None => Box::pin(width(inner, &stream)).await?,
                };
                widths.insert(stream.clone(), width);
                // If the stream does not exist, use an impossible shard number. The coordinator then refuses it, with
                // an error that suggests similar stream names.
                width.map_or(u32::MAX, |it| it.choose_shard(record.key.as_deref()))
            }
        };
        shards.entry((stream, shard)).or_default().push(record);
    }
    Ok(shards
        .into_iter()
        .map(|((stream, shard), records)| ShardRecords {
            stream,
            shard,
            records,
        })
        .collect())
}

async fn route_schedules(
    inner: &Inner,
    schedules: Vec<Scheduled>,
) -> Result<List<ScheduleWrite>, TransactionFailed> {
    let mut writes = Vec::new();
    for scheduled in schedules {
        let shard = shard_of_scheduled(inner, &scheduled).await?;
        let Publish { stream, record, .. } = scheduled.publish;
        writes.push(ScheduleWrite {
            namespace: stream.namespace().into(),
            stream: stream.stream().into(),
            shard,
            id: scheduled.id.into(),
            due_ms: scheduled.due_ms,
            headers: checked_headers(&record)?,
            key: record.key,
            value: record.payload,
        });
    }
    let writes = List::build(writes).map_err(oversized("scheduled records"))?;
    within_limit(writes, "scheduled records")
}

/// The shard that the broker would choose outside a transaction, because only that shard knows the id.
async fn shard_of_scheduled(
    inner: &Inner,
    scheduled: &Scheduled,
) -> Result<u32, TransactionFailed> {
    let Scheduled { publish, id, .. } = scheduled;
    // If the stream does not exist, the coordinator says so.
    let Some(width) = width(inner, &publish.stream).await? else {
        return Ok(0);
    };
    let by_id = width.spread_keyless.then_some(id.as_bytes());
    Ok(width.choose_shard(publish.record.key.as_deref().or(by_id)))
}

/// Returns the stream's shard count and routing, or `None` if the stream does not exist.
async fn width(inner: &Inner, stream: &Names) -> Result<Option<Width>, TransactionFailed> {
    let known = inner.widths.0.lock().get(stream).copied();
    if let Some((width, _)) = known.filter(|(_, until)| *until > Instant::now()) {
        return Ok(Some(width));
    }
    let width = match ask_width(&inner.brokers, stream).await {
        Err(failed) if failed.code() == Code::NotFound.name() => return Ok(None),
        width => width.map_err(TransactionFailed::before_commit)?,
    };
    let mut widths = inner.widths.0.lock();
    let now = Instant::now();
    widths.retain(|_, (_, until)| *until > now);
    widths.insert(stream.clone(), (width, now + METADATA_TTL));
    Ok(Some(width))
}

/// Encodes a shard's records as transactional batches, and advances its sequence.
pub(super) fn encode(
    mut records: &[Record],
    producer: ProducerEpoch,
    sequence: &mut i32,
) -> Result<Vec<Bytes>, CallFailed> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let mut bytes = 0;
        let fitting = records.iter().take_while(|record| {
            bytes += record.bytes();
            bytes <= BATCH_BYTES
        });
        let (first, rest) = records.split_at(fitting.count().max(1));
        let options = BatchOptions {
            producer: Some(ProducerStamp {
                id: producer.id,
                epoch: producer.epoch,
                base_sequence: *sequence,
            }),
            ..BatchOptions::default()
        };
        let mut batch = batch_with(options, first)
            .map_err(|failed| crate::Refused::by_client(failed.code(), failed.to_string()))?;
        set_transactional(&mut batch, true);
        batches.push(batch.freeze());
        // Sequences wrap to 0, as in Kafka.
        let count = i32::try_from(first.len()).map_err(unsendable)?;
        *sequence = sequence.wrapping_add(count) & i32::MAX;
        records = rest;
    }
    Ok(batches)
}
