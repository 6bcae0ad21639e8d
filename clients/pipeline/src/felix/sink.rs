//! Appends to a stream. A shard gets one batch at a time from each task, so a failure never reorders records.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_client::{Publisher, Width};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::shard::Shard;
use super::{Connection, failure, unavailable};
use crate::config::file::Partitioning;
use crate::failure::{Class, Failure, Outcome};
use crate::limits::{APPEND_BYTES, REFRESH_INTERVAL};
use crate::once::Writer;
use crate::record::{Partition, Record};
use crate::sink::{Origin, Sink};
use crate::transaction::Address;

pub(crate) struct StreamSink {
    connection: Connection,
    stream: String,
    destination: String,
    partitioning: Partitioning,
    publisher: Publisher,
    /// The size limit for a batch in a transaction. The broker enforces the stream's record size limit only on a batch
    /// of one record. This value never exceeds the record size limit, so an oversized record is sent alone.
    batch_bytes: usize,
    /// The stream's shards, and when they were last counted.
    width: Mutex<(Width, Instant)>,
    /// One writer for each shard, used with `effectively_once`. The pipeline's tasks take turns to use each writer.
    writers: Mutex<BTreeMap<u32, Arc<ShardWriter>>>,
}

struct ShardWriter {
    shard: Shard,
    writer: tokio::sync::Mutex<Writer>,
}

impl StreamSink {
    pub(crate) async fn connect(
        connection: &Connection,
        stream: &str,
        partitioning: Partitioning,
        destination: &str,
    ) -> Outcome<Self> {
        let width = connection
            .client
            .stream_shards(stream)
            .await
            .map_err(unavailable)?;
        let described = connection.describe(stream).await;
        let limit = described.map_or(APPEND_BYTES, |found| found.max_record_bytes as usize);
        Ok(Self {
            batch_bytes: limit.min(APPEND_BYTES),
            connection: connection.clone(),
            stream: stream.to_owned(),
            destination: destination.to_owned(),
            partitioning,
            publisher: connection
                .client
                .publisher(stream)
                .map_err(unavailable)?
                .without_resending(),
            width: Mutex::new((width, Instant::now())),
            writers: Mutex::default(),
        })
    }

    /// The stream's shard count. `effectively_once` never refreshes it, because a resent record must go to the same
    /// shard as before.
    async fn width(&self, origin: &Origin) -> Width {
        let (width, counted) = *self.width.lock();
        if counted.elapsed() < REFRESH_INTERVAL || !origin.lineage.is_empty() {
            return width;
        }
        let width = self
            .connection
            .client
            .stream_shards(&self.stream)
            .await
            .unwrap_or(width);
        *self.width.lock() = (width, Instant::now());
        width
    }

    /// Returns the function that picks each record's shard.
    async fn router(&self, origin: &Origin) -> Outcome<impl Fn(&Record) -> u32 + use<>> {
        let Width {
            shards, routing, ..
        } = self.width(origin).await;
        let index = origin.partition.index;
        let partitioning = self.partitioning;
        if partitioning == Partitioning::Preserve && index >= shards {
            let message = format!(
                "stream {} has no shard {index}; add shards, or use `partition: key`",
                self.stream
            );
            return Err(Failure::unavailable("no_such_partition", message));
        }
        Ok(move |record: &Record| match (&record.key, partitioning) {
            (Some(key), Partitioning::Key) => routing.shard(Some(key), shards).0,
            (None, _) | (_, Partitioning::Preserve) => index % shards.max(1),
        })
    }

    /// Appends records to one shard, and returns an outcome for each. Records after the first failure are not tried.
    async fn send_to(&self, shard: u32, origin: &Origin, records: &[Record]) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(records.len());
        let mut most = usize::MAX;
        while let Some(rest) = records
            .get(outcomes.len()..)
            .filter(|rest| !rest.is_empty())
        {
            let mut bytes = 0;
            let fitting = rest.iter().take(most).take_while(|record| {
                bytes += record.bytes();
                bytes <= APPEND_BYTES
            });
            let (batch, _) = rest.split_at(fitting.count().max(1));
            match self.append(shard, origin, batch).await {
                Ok(()) => outcomes.resize(outcomes.len() + batch.len(), Ok(())),
                // Halve the batch until the rejected record is alone.
                Err(failure) if failure.class == Class::Rejected && batch.len() > 1 => {
                    most = batch.len() / 2
                }
                Err(failure) => {
                    outcomes.resize(outcomes.len() + batch.len(), Err(failure));
                    outcomes.resize(records.len(), Err(Failure::not_tried()));
                }
            }
        }
        outcomes
    }

    async fn append(&self, index: u32, origin: &Origin, records: &[Record]) -> Outcome {
        if origin.lineage.is_empty() {
            let publisher = self.publisher.clone().shard(index);
            return publisher
                .publish_batch(native(records))
                .await
                .map(drop)
                .map_err(failure);
        }
        let new = || {
            Arc::new(ShardWriter {
                shard: Shard::new(&self.connection, Partition::new(&self.stream, index)),
                writer: tokio::sync::Mutex::default(),
            })
        };
        let shared = self.writers.lock().entry(index).or_insert_with(new).clone();
        let ShardWriter { shard, writer } = shared.as_ref();
        let name = format!("{}:{}", origin.lineage, self.destination);
        writer.lock().await.append(shard, &name, records).await
    }
}

impl Sink for StreamSink {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let shard_of = match self.router(origin).await {
                Ok(shard_of) => shard_of,
                Err(failure) => return vec![Err(failure); records.len()],
            };
            let mut by_shard: BTreeMap<u32, (Vec<usize>, Vec<Record>)> = BTreeMap::new();
            for (place, record) in records.iter().enumerate() {
                let (places, own) = by_shard.entry(shard_of(record)).or_default();
                places.push(place);
                own.push(record.clone());
            }
            let sends: Vec<_> = by_shard
                .iter()
                .map(|(shard, (_, own))| self.send_to(*shard, origin, own))
                .collect();
            let sent = join_all(sends).await;
            let places = by_shard.into_values().flat_map(|(places, _)| places);
            let mut outcomes: Vec<(usize, Outcome)> =
                places.zip(sent.into_iter().flatten()).collect();
            outcomes.sort_by_key(|(place, _)| *place);
            outcomes.into_iter().map(|(_, outcome)| outcome).collect()
        })
    }

    fn address<'a>(&'a self, origin: &'a Origin) -> BoxFuture<'a, Outcome<Address>> {
        Box::pin(async move {
            let shard_of = self.router(origin).await?;
            Ok(Address {
                topic: self.stream.clone(),
                batch_bytes: self.batch_bytes,
                partitioner: Box::new(move |record| Some(shard_of(record))),
            })
        })
    }

    fn keeps_order(&self) -> bool {
        true
    }
}

fn native(records: &[Record]) -> Vec<felix_client::Record> {
    let convert = |record: &Record| {
        let mut native = record
            .value
            .clone()
            .map_or_else(felix_client::Record::tombstone, felix_client::Record::new);
        if let Some(key) = &record.key {
            native = native.key(key.clone());
        }
        if let Some(ms) = record.timestamp_ms {
            native = native.timestamp_ms(ms);
        }
        record
            .headers
            .iter()
            .cloned()
            .fold(native, |native, (name, value)| match value {
                Some(value) => native.header(name, value),
                None => native.null_header(name),
            })
    };
    records.iter().map(convert).collect()
}
