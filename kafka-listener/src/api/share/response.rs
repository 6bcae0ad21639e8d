//! Encodes the responses of ShareFetch and ShareAcknowledge.

use std::collections::BTreeMap;

use bytes::{BufMut as _, BytesMut};
use felix_meta::Timestamps;
use felix_model::batch::BuildRefused;
use felix_model::{BatchBuilder, BatchOptions, TimestampType};
use felix_wire::extension::requests::Claimed;

use super::super::admin::Refused;
use super::super::{EncodedResponse, Head, finish, start};
use super::request::Partition;
use crate::wire::api::Api;
use crate::wire::write::Writer;

/// The records that a fetch acquired in one partition.
#[derive(Debug, Default)]
pub(super) struct Acquired {
    batches: BytesMut,
    /// Runs of offsets with the same delivery count: the first offset, the last one and the count.
    runs: Vec<(u64, u64, u32)>,
}

impl Acquired {
    /// Puts records into new batches. Unlike the stored batches, these hold no record that was not acquired.
    pub(super) fn of(
        mut records: Vec<Claimed>,
        timestamps: Timestamps,
    ) -> Result<Self, BuildRefused> {
        records.sort_unstable_by_key(|record| record.offset);
        let mut acquired = Self::default();
        let timestamp_type = match timestamps {
            Timestamps::Create => TimestampType::Create,
            Timestamps::Append => TimestampType::Append,
        };
        // A batch has one append time, and stores create times as differences.
        let fits = |before: i64, time: i64| {
            before == time || (timestamps == Timestamps::Create && before >= 0 && time >= 0)
        };
        for run in records
            .chunk_by(|a, b| a.offset + 1 == b.offset && fits(a.timestamp_ms, b.timestamp_ms))
        {
            acquired.push(run, timestamp_type)?;
        }
        for record in &records {
            match acquired.runs.last_mut() {
                Some((_, last, count))
                    if *last + 1 == record.offset && *count == record.attempts =>
                {
                    *last += 1
                }
                _ => acquired
                    .runs
                    .push((record.offset, record.offset, record.attempts)),
            }
        }
        Ok(acquired)
    }

    fn push(&mut self, run: &[Claimed], timestamp_type: TimestampType) -> Result<(), BuildRefused> {
        let mut builder = BatchBuilder::new(BatchOptions {
            timestamp_type,
            ..BatchOptions::default()
        });
        for record in run {
            let headers: Vec<_> = record.headers.iter().collect();
            let headers: Vec<_> = headers
                .iter()
                .map(|it| (&*it.key, it.value.as_deref()))
                .collect();
            builder.push(
                record.timestamp_ms,
                record.key.as_deref(),
                record.value.as_deref(),
                &headers,
            )?;
        }
        let mut batch = builder.finish()?;
        // A batch begins with its base offset, which the checksum does not cover.
        if let (Some(place), Some(first)) = (batch.first_chunk_mut(), run.first()) {
            *place = first.offset.to_be_bytes();
        }
        self.batches.unsplit(batch);
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.batches.len()
    }
}

/// The result of a request for one partition.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) acknowledged: Result<(), Refused>,
    pub(super) acquired: Result<Acquired, Refused>,
}

impl Default for Outcome {
    fn default() -> Self {
        Self {
            acknowledged: Ok(()),
            acquired: Ok(Acquired::default()),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) refused: Option<Refused>,
    pub(super) lock_ms: u32,
    pub(super) partitions: BTreeMap<Partition, Outcome>,
}

impl Response {
    pub(super) fn encode(&self, head: &Head) -> EncodedResponse {
        let is_fetch = head.api == Api::ShareFetch;
        let mut out = start(head);
        // The throttle time.
        out.i32(0);
        out.error(self.refused.as_ref().map(Refused::parts));
        if is_fetch || head.version >= 2 {
            out.i32(i32::try_from(self.lock_ms).unwrap_or(i32::MAX));
        }
        let partitions = Vec::from_iter(&self.partitions);
        let topics = Vec::from_iter(partitions.chunk_by(|a, b| a.0.topic == b.0.topic));
        out.count(topics.len());
        for partitions in topics {
            out.uuid(
                &partitions
                    .first()
                    .map(|(it, _)| it.topic)
                    .unwrap_or_default(),
            );
            out.count(partitions.len());
            for (partition, outcome) in partitions {
                out.i32(partition.index);
                put_outcome(&mut out, outcome, is_fetch);
            }
            out.no_tags();
        }
        // The addresses of new leaders.
        out.count(0);
        out.no_tags();
        finish(out)
    }
}

fn put_outcome(out: &mut Writer, outcome: &Outcome, is_fetch: bool) {
    if is_fetch {
        out.error(outcome.acquired.as_ref().err().map(Refused::parts));
    }
    out.error(outcome.acknowledged.as_ref().err().map(Refused::parts));
    // Name no leader and no leader epoch, so that a client asks for metadata.
    out.i32(-1);
    out.i32(-1);
    out.no_tags();
    if is_fetch {
        let nothing = Acquired::default();
        let acquired = outcome.acquired.as_ref().unwrap_or(&nothing);
        out.blob_length(acquired.batches.len());
        out.out.put_slice(&acquired.batches);
        out.count(acquired.runs.len());
        for &(first, last, count) in &acquired.runs {
            out.out.put_u64(first);
            out.out.put_u64(last);
            out.i16(i16::try_from(count).unwrap_or(i16::MAX));
            out.no_tags();
        }
    }
    out.no_tags();
}
