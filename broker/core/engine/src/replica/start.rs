//! Writes and reads the record that starts a generation.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use felix_model::batch::{ATTR_CONTROL, BuildRefused};
use felix_model::codec::{self, Cursor, Encoding, ToEnd};
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, Records, TimeMs};

use super::assignment::MemberId;

/// The key of the control record: version 0 and type 2 (`LEADER_CHANGE`).
const KEY: [u8; 4] = [0, 0, 0, 2];
const HEADER: &[u8] = b"continues";

/// How many offsets a log skips the first time that an operator accepts a loss of records. The end of the lost log is
/// unknown, so this is far more than a replica ever lags.
pub const OFFSETS_SKIPPED: u32 = 1_000_000_000;

/// A loss of records that a new leader found during its take-over, and that no operator had accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// These offsets were committed, but no replica had them any more.
    Lost(Range<Offset>),
    /// A majority of the replicas may have lost records, so committed records may be missing.
    Possible,
}

/// The record that starts a generation. It is stored as Kafka's `LEADER_CHANGE` control batch, so that Kafka clients
/// skip it and Kafka tools can print it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartRecord {
    /// The first entry is the generation of the preceding record in the log. The other entries are later generations
    /// that are known to build on the same records. Generation zero stands for an unreplicated log. The list is empty
    /// if an earlier release wrote this record.
    pub generations: Vec<Generation>,
}

impl StartRecord {
    /// Parses a start record. Returns `None` for any other batch.
    #[must_use]
    pub fn parse(batch: &Bytes) -> Option<Self> {
        let records = Records::new(batch).ok();
        let mut records = records.filter(|records| records.header().is_control())?;
        let record = records.next()?.ok()?;
        if record.key.as_deref() != Some(&KEY[..]) {
            return None;
        }
        let header = record.headers.iter().find(|(key, _)| *key == HEADER);
        let list = header.and_then(|(_, list)| list).unwrap_or_default();
        Some(Self {
            generations: list.whole_fields().collect(),
        })
    }

    /// Whether the log below this record is a prefix of the log that `generation` served. Call this
    /// on the first start record after `generation`. False means that the generation was lost, and
    /// any offset may now hold a different record.
    #[must_use]
    pub fn continues(&self, generation: Generation) -> bool {
        match *self.generations {
            [] | [Generation::ZERO] => true,
            [Generation::ZERO, first, ..] if generation < first => true,
            _ => self.generations.contains(&generation),
        }
    }

    /// The batch that marks where a restored log ended.
    ///
    /// # Errors
    /// As for [`StartRecord::encode`].
    pub fn of_restore(wall_clock: TimeMs) -> Result<BytesMut, BuildRefused> {
        let generations = vec![Generation::ZERO];
        Self { generations }.encode(MemberId(0), wall_clock, 1)
    }

    /// Encodes the record as a batch that spans `offsets` offsets. The batch holds only this record, so the other
    /// offsets look as if compaction had removed their records.
    ///
    /// # Errors
    /// The list of generations is too long for a batch.
    pub fn encode(
        &self,
        leader: MemberId,
        wall_clock: TimeMs,
        offsets: u32,
    ) -> Result<BytesMut, BuildRefused> {
        /// The low byte of a batch's attributes.
        const ATTRIBUTES_AT: usize = 22;
        const LAST_OFFSET_DELTA: Range<usize> = 23..27;
        // Version 0, the leader, two empty lists of voters and no tagged fields.
        let value = [&[0, 0][..], &codec::encode(&leader), &[1, 1, 0]].concat();
        let mut list = Vec::new();
        <ToEnd>::put(&self.generations, &mut list);
        let time = i64::try_from(wall_clock.0).unwrap_or(i64::MAX);
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let headers = [(HEADER, Some(list.as_slice()))];
        builder.push(time, Some(&KEY), Some(&value), &headers)?;
        let mut batch = builder.finish()?;
        if let Some(attributes) = batch.get_mut(ATTRIBUTES_AT) {
            *attributes |= ATTR_CONTROL as u8;
        }
        if let Some(delta) = batch.get_mut(LAST_OFFSET_DELTA) {
            delta.copy_from_slice(&codec::encode(&offsets.saturating_sub(1)));
        }
        // This also computes the checksum again.
        felix_model::set_max_timestamp(&mut batch, time);
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_start_record_keeps_its_bytes() {
        let start = StartRecord {
            generations: vec![Generation(3), Generation(5)],
        };
        let batch = start
            .encode(MemberId(2), TimeMs(1_000), OFFSETS_SKIPPED)
            .unwrap();
        golden::check("generation-start", &start, &batch, |batch| {
            StartRecord::parse(&Bytes::copy_from_slice(batch))
        });
    }
}
