//! Reads one shard from its leader, and appends to it as an idempotent producer.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use felix_client::raw::{
    FetchShard, FetchStream, FetchedShard, List, OffsetAsk, Raw, RawAppend, RawError, RawFetch,
    RawOffsets,
};
use felix_client::{CallFailed, PublishFailed};
use felix_model::batch::BuildRefused;
use felix_model::{BatchBuilder, BatchOptions, ProducerId, ProducerStamp, Records};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{Connection, bad_call, check, failure, unavailable};
use crate::failure::{Failure, Outcome};
use crate::limits::{READ_BYTES, READ_RECORDS};
use crate::once::{Log, after};
use crate::record::{Partition, Record};

/// How long a fetch waits for records.
const WAIT_MS: u32 = 2000;

pub(super) struct Shard {
    connection: Connection,
    pub(super) partition: Partition,
    /// The connection to the shard's leader. It is cleared after any failure, so that the next call finds the new
    /// leader.
    leader: Mutex<Option<Raw>>,
}

/// The result of a fetch.
pub(super) enum Page {
    Records {
        records: Vec<Record>,
        next: u64,
        /// The leader generation (Kafka's leader epoch) of the last batch.
        generation: Option<u64>,
    },
    /// A leader change truncated the log. `generation` now ends at offset `end`, so any records that were read from
    /// `end` on are no longer in the shard.
    Diverged { generation: u64, end: u64 },
}

impl Shard {
    pub(super) fn new(connection: &Connection, partition: Partition) -> Self {
        Self {
            connection: connection.clone(),
            partition,
            leader: Mutex::default(),
        }
    }

    async fn at_leader<T, F: Future<Output = Outcome<T>>>(
        &self,
        call: impl FnOnce(Raw) -> F,
    ) -> Outcome<T> {
        let known = self.leader.lock().take();
        let leader = if let Some(leader) = known {
            leader
        } else {
            let raw = self.connection.client.raw();
            let found = raw.at_leader(&self.partition.topic, self.partition.index);
            found.await.map_err(unavailable)?
        };
        let answer = call(leader.clone()).await?;
        *self.leader.lock() = Some(leader);
        Ok(answer)
    }

    /// Fetches records, starting at offset `from`. Unless `incarnation` is 0, it must match the stream's current id, or
    /// the fetch fails. `last_generation` is the leader generation of the record before `from`.
    pub(super) async fn page(
        &self,
        from: u64,
        incarnation: u64,
        last_generation: Option<u64>,
    ) -> Outcome<Page> {
        self.at_leader(|leader| self.fetch(leader, from, incarnation, last_generation))
            .await
    }

    async fn fetch(
        &self,
        leader: Raw,
        from: u64,
        incarnation: u64,
        last_generation: Option<u64>,
    ) -> Outcome<Page> {
        let max_bytes = u32::try_from(READ_BYTES).unwrap_or(u32::MAX);
        let shard = FetchShard {
            shard: self.partition.index,
            offset: from,
            max_bytes,
            generation: None,
            last_generation,
        };
        let stream = FetchStream {
            namespace: self.connection.namespace.as_str().into(),
            stream: self.partition.topic.as_ref().into(),
            incarnation,
            shards: List::build([shard]).map_err(bad_call)?,
        };
        let streams = List::build([stream]).map_err(bad_call)?;
        let fetch = RawFetch {
            max_bytes,
            min_bytes: 1,
            max_wait_ms: WAIT_MS,
            committed: true,
            streams,
        };
        let fetched = leader.fetch(fetch).await.map_err(unavailable)?;
        let (
            FetchedShard {
                error,
                diverging,
                diverging_end,
                ..
            },
            batches,
        ) = fetched.iter().next().ok_or_else(|| {
            bad_call("the broker's fetch response does not include the requested shard")
        })?;
        check(error)?;
        if let Some(generation) = diverging {
            return Ok(Page::Diverged {
                generation,
                end: diverging_end,
            });
        }
        let mut generation = None;
        let mut batches = batches.joined();
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        // Compressed batches grow when they are unpacked, so check the size limit again here.
        while !batches.is_empty() && bytes < READ_BYTES && records.len() < READ_RECORDS {
            let batch = Records::new(&batches).map_err(bad_call)?;
            let size = batch.header().total_bytes();
            let is_control = batch.header().is_control();
            generation = batch
                .header()
                .generation()
                .map(|generation| generation.0.into());
            next = next.max(batch.header().next_offset().0);
            for record in batch.filter(|_| !is_control) {
                let felix_model::Record {
                    offset,
                    timestamp_ms,
                    key,
                    value,
                    headers,
                    ..
                } = record.map_err(bad_call)?;
                let timestamp_ms = Some(timestamp_ms).filter(|ms| *ms >= 0);
                let record = Record {
                    offset: offset.0,
                    timestamp_ms,
                    key,
                    value,
                    headers: headers.iter().collect(),
                    flaw: None,
                    part: None,
                };
                if record.offset >= from {
                    bytes += record.bytes();
                    records.push(record);
                }
            }
            batches.advance(size.min(batches.len()));
        }
        Ok(Page::Records {
            records,
            next,
            generation,
        })
    }

    async fn offsets(&self, leader: Raw) -> Outcome<Range<u64>> {
        let stream = leader
            .stream(&self.connection.namespace, &self.partition.topic)
            .map_err(unavailable)?;
        // As in the Kafka protocol, -2 asks for the oldest offset and -1 for the end.
        let asks = [-2, -1].map(|at| OffsetAsk {
            shard: self.partition.index,
            at,
            generation: None,
        });
        let asks = List::build(asks).map_err(bad_call)?;
        let found = stream
            .offsets(RawOffsets {
                asks,
                committed: true,
            })
            .await
            .map_err(unavailable)?
            .found;
        let mut offsets = found
            .iter()
            .map(|found| check(found.error).map(|()| found.offset.max(0).unsigned_abs()));
        let (oldest, end) = offsets
            .next()
            .zip(offsets.next())
            .ok_or_else(|| bad_call("the broker's answer lacks a requested offset"))?;
        Ok(oldest?..end?)
    }
}

impl Log for Shard {
    fn bounds(&self) -> BoxFuture<'_, Outcome<Range<u64>>> {
        Box::pin(self.at_leader(|leader| self.offsets(leader)))
    }

    /// Reads from offset `from`, skipping any records that retention has removed.
    fn read(&self, from: u64) -> BoxFuture<'_, Outcome<(Vec<Record>, u64)>> {
        Box::pin(async move {
            match self.page(from, 0, None).await {
                Ok(Page::Records { records, next, .. }) => Ok((records, next)),
                Ok(Page::Diverged { .. }) => Err(bad_call(
                    "the broker reported a diverged log, although the fetch gave no generation to compare",
                )),
                Err(failure) if is_out_of_range(&failure) => match self.bounds().await? {
                    bounds if from < bounds.start => Ok((Vec::new(), bounds.start)),
                    _ => Err(failure),
                },
                Err(failure) => Err(failure),
            }
        })
    }

    /// Finds the leader's next offset. Sends a conditional publish with an impossible offset, and reads the real offset
    /// from the broker's refusal.
    fn tail(&self) -> BoxFuture<'_, Outcome<u64>> {
        Box::pin(async move {
            let Partition { topic, index } = &self.partition;
            let probe = [felix_client::Record::new("").key("")];
            match self
                .connection
                .client
                .publish_if_on_shard(topic, *index, 1 << 62, probe)
                .await
            {
                Err(PublishFailed::OffsetMismatch { next, .. }) => Ok(next),
                Err(error) => Err(unavailable(error)),
                Ok(_) => Err(bad_call(
                    "the broker accepted a conditional publish that it should have refused",
                )),
            }
        })
    }

    fn append<'a>(
        &'a self,
        producer: &'a str,
        sequence: u32,
        records: &'a [Record],
    ) -> BoxFuture<'a, Outcome<Option<u32>>> {
        Box::pin(self.at_leader(move |leader| async move {
            let stream = leader
                .stream(&self.connection.namespace, &self.partition.topic)
                .map_err(unavailable)?;
            let batch = batch(producer, sequence, records)
                .map_err(|why| Failure::rejected("too_large", why))?;
            match stream
                .append(RawAppend {
                    shard: self.partition.index,
                    generation: None,
                    early: false,
                    batch,
                })
                .await
            {
                Ok(appended) => Ok(appended.repeated.then(|| after(sequence, records.len()))),
                Err(CallFailed::Refused(refused))
                    if refused.reason.as_deref() == Some(RawError::OutOfOrderSequence.word()) =>
                {
                    let next = refused.number.and_then(|it| u32::try_from(it).ok());
                    next.map(Some).ok_or_else(|| bad_call(refused))
                }
                Err(error) => Err(failure(PublishFailed::Call(error))),
            }
        }))
    }
}

/// Builds a batch for an idempotent producer. The producer id must be 63 random bits. A hash of the name `producer` is
/// random enough, because the name contains a random deduplication id (the lineage).
fn batch(producer: &str, sequence: u32, records: &[Record]) -> Result<Bytes, BuildRefused> {
    let id = ProducerId(felix_model::key_hash(producer.as_bytes()) >> 1);
    let stamp = ProducerStamp {
        id,
        epoch: 0,
        base_sequence: sequence.cast_signed(),
    };
    build_batch(stamp, records.iter()).map(BytesMut::freeze)
}

/// Encodes records as a new batch, which carries no producer id or transaction flag from the source.
pub(super) fn build_batch<'a>(
    producer: ProducerStamp,
    records: impl Iterator<Item = &'a Record>,
) -> Result<BytesMut, BuildRefused> {
    let mut batch = BatchBuilder::new(BatchOptions {
        producer: Some(producer),
        ..BatchOptions::default()
    });
    for record in records {
        let headers: Vec<(&[u8], Option<&[u8]>)> = record
            .headers
            .iter()
            .map(|(name, value)| (&**name, value.as_deref()))
            .collect();
        batch.push(
            record.timestamp_ms.unwrap_or_else(crate::now_ms),
            record.key.as_deref(),
            record.value.as_deref(),
            &headers,
        )?;
    }
    batch.finish()
}

pub(super) fn is_out_of_range(failure: &Failure) -> bool {
    failure.code == RawError::OffsetOutOfRange.word()
}
