//! Writes and reads the control record that names a log's manifest.
//!
//! ```text
//! version u16 (0) | the manifest's name | start u64 | end u64 | bytes u64                        (big-endian)
//! | visible end u64 | listed end u64 | paused u8 | loss generation u32 | noted losses u32
//! | optionally, a producer snapshot
//! ```

use bytes::{Bytes, BytesMut};
use felix_model::batch::{BuildRefused, control_batch};
use felix_model::codec::{self, Cursor, ValidOffset, layout};
use felix_model::{Generation, Offset, Records, TimeMs};

use super::codec::ManifestName;
use super::name::ObjectName;
use crate::producers::snapshot::ProducerSnapshot;

/// The control record's type, far above those that Kafka uses.
pub const REMOTE_RECORD: u8 = felix_model::transaction::REMOTE_RECORD;

const VERSION: u16 = 0;

/// Ends a round of uploads. The newest committed one decides which manifest is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The manifest's name.
    pub manifest: ObjectName,
    /// The log's start when the round began.
    pub start: Offset,
    /// The uploaded end. Local retention never passes it.
    pub end: Offset,
    /// The size of the listed pieces, for reports. It may include expired pieces of a section.
    pub bytes: u64,
    /// The end of the last record that native readers get. That record may leave the disk.
    pub visible_end: Offset,
    /// The end of the last record or marker, which Kafka clients look up.
    pub listed_end: Offset,
    /// Whether objects may be deleted.
    pub pause: DeletionPause,
}

/// Stops a log's deletions from the store after a loss, because the store may hold the only copy of the lost records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeletionPause {
    /// Whether deletion waits for an operator.
    pub is_paused: bool,
    /// The generation of the last accepted loss that is accounted for, or zero.
    pub loss_generation: Generation,
    /// A checksum of the losses that a leader had noted and that are accounted for, or zero.
    pub noted: u32,
}

layout! {
    HistoryRecord [VERSION] {
        manifest as ManifestName,
        start as ValidOffset,
        end as ValidOffset,
        bytes,
        visible_end as ValidOffset,
        listed_end as ValidOffset,
        pause,
    }
    DeletionPause { is_paused, loss_generation, noted }
}

impl DeletionPause {
    /// Records the losses that a leader knows of, and pauses deletion if one is new. Zero means no loss.
    #[must_use]
    pub fn after(mut self, loss_generation: Generation, noted: u32) -> Self {
        if loss_generation != Generation::ZERO && loss_generation != self.loss_generation {
            self.is_paused = true;
            self.loss_generation = loss_generation;
        }
        if noted != 0 && noted != self.noted {
            self.is_paused = true;
            self.noted = noted;
        }
        self
    }
}

impl HistoryRecord {
    /// Encodes the record as a control batch.
    ///
    /// # Errors
    /// The batch builder refused the record.
    pub fn encode(&self, now: TimeMs) -> Result<BytesMut, BuildRefused> {
        control_batch(REMOTE_RECORD.into(), now.0.cast_signed(), &self.value())
    }

    /// Like [`Self::encode`], and adds the result of [`ProducerSnapshot::of_uploaded`].
    ///
    /// # Errors
    /// The batch builder refused the record.
    pub fn encode_with(&self, producers: &ProducerSnapshot) -> Result<BytesMut, BuildRefused> {
        // The record has no time, so that it never raises the largest time in a segment's index.
        let value = [self.value(), producers.encode()].concat();
        control_batch(REMOTE_RECORD.into(), 0, &value)
    }

    /// The producers that a history record carries. Returns `None` for any other batch.
    #[must_use]
    pub fn producers(batch: &Bytes) -> Option<ProducerSnapshot> {
        let own_bytes = Self::parse(batch)?.value().len();
        let value = Records::new(batch).ok()?.next()?.ok()?.value?;
        ProducerSnapshot::decode(value.get(own_bytes..)?)
    }

    /// Parses a control batch. Returns `None` for any other batch.
    #[must_use]
    pub fn parse(batch: &Bytes) -> Option<Self> {
        let records = Records::new(batch).ok();
        let mut records = records.filter(|records| records.header().is_control())?;
        let record = records.next()?.ok()?;
        if record.key.as_deref() != Some(&[0, 0, 0, REMOTE_RECORD][..]) {
            return None;
        }
        Self::from_value(&record.value?)
    }

    /// Encodes the control record's value alone.
    #[must_use]
    pub fn value(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes what [`Self::value`] wrote.
    #[must_use]
    pub fn from_value(mut value: &[u8]) -> Option<Self> {
        value.field()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;
    use crate::history::{ObjectKind, Round};

    fn sample() -> HistoryRecord {
        HistoryRecord {
            manifest: ObjectName {
                round: Round {
                    generation: Generation(3),
                    number: 4,
                },
                random: [0xab; 16],
                kind: ObjectKind::Manifest,
            },
            start: Offset(10),
            end: Offset(90),
            bytes: 4_096,
            visible_end: Offset(88),
            listed_end: Offset(89),
            pause: DeletionPause {
                is_paused: true,
                loss_generation: Generation(2),
                noted: 77,
            },
        }
    }

    #[test]
    fn a_history_record_keeps_its_bytes() {
        golden::check(
            "history-record",
            &sample(),
            &sample().value(),
            HistoryRecord::from_value,
        );
    }
}
