//! Encodes what a cache's log remembers about numbered writes, so that a shard recognises their repeats.

use super::{HEADER_SERIES, malformed};
use crate::batch::{BatchRefused, Record};
use crate::codec::{self, NoneIfMax, layout};
use crate::{Offset, TimeMs};

/// The most bytes that an encoded [`RememberedWrite`] takes.
pub const REMEMBERED_WRITE_BYTES_MAX: usize = 48;

/// Identifies one write of one client. Every attempt at the write has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// The client's random number for all its writes.
    pub series: u64,
    /// A digest of the principal that sent the write.
    pub owner: u64,
    /// A slot of the series carries one write at a time.
    pub slot: u16,
    /// Rises with each write in the slot. It is close to the time of the first attempt, in Unix microseconds.
    pub sequence: u64,
}

/// The answer that every repeat of a write gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstAnswer {
    /// The write has not taken effect. It only shows that the slot's earlier writes are over.
    Undecided,
    /// A put set its key.
    Stored {
        /// The entry's new version.
        version: Offset,
    },
    /// A delete that returns no entry succeeded.
    Deleted,
    /// A delete returned the entry that it removed.
    Removed {
        /// The offset of the record that holds the entry's value.
        version: Offset,
        /// When the entry would have expired.
        expires: Option<TimeMs>,
        /// The value's length in bytes.
        length: u32,
    },
    /// The write's condition failed.
    Unmet {
        /// The version of the live entry, if there was one.
        current: Option<Offset>,
    },
    /// An add changed a counter.
    Added {
        /// The sum after the add.
        sum: i64,
        /// When the counter expires.
        expires: Option<TimeMs>,
    },
    /// An add would have overflowed its counter.
    Overflow {
        /// The counter's sum.
        sum: i64,
    },
    /// A counter was deleted.
    CounterDeleted {
        /// Its last sum, if it existed.
        sum: Option<i64>,
    },
}

/// A numbered write and its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedWrite {
    /// The write.
    pub id: WriteId,
    /// Its answer.
    pub answer: FirstAnswer,
}

/// Numbered writes that have no record of their own: a repeat that changed nothing, or part of a checkpoint. The record
/// has no key, so cache watches skip it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeriesRecord {
    /// The shard may have forgotten writes whose sequences are below this.
    pub horizon: u64,
    /// The newest writes of some slots.
    pub writes: Vec<RememberedWrite>,
}

layout! {
    WriteId { series, owner, slot, sequence }
    RememberedWrite { id, answer }
    SeriesRecord { horizon, writes }
}

layout! {
    enum FirstAnswer {
        0 => Undecided,
        1 => Stored { version },
        2 => Deleted,
        3 => Removed { version, expires as NoneIfMax, length },
        4 => Unmet { current as NoneIfMax },
        5 => Added { sum, expires as NoneIfMax },
        6 => Overflow { sum },
        7 => CounterDeleted { sum },
    }
}

impl RememberedWrite {
    /// Decodes the numbered write that made a record with a key. `None` if the write had no number.
    ///
    /// # Errors
    /// When the header is malformed.
    pub fn of(record: &Record) -> Result<Option<Self>, BatchRefused> {
        let mut headers = record.internal.iter();
        let Some((_, value)) = headers.find(|(name, _)| *name == HEADER_SERIES) else {
            return Ok(None);
        };
        let write = value.and_then(|value| codec::decode(&value));
        write.map(Some).ok_or_else(|| malformed("w"))
    }
}

impl SeriesRecord {
    /// Whether a record of a cache's log has this form.
    #[must_use]
    pub fn is_form_of(record: &Record) -> bool {
        let mut headers = record.internal.iter();
        record.key.is_none() && headers.any(|(name, _)| name == HEADER_SERIES)
    }

    /// Decodes a record that has [this form](Self::is_form_of).
    ///
    /// # Errors
    /// When its value is malformed.
    pub fn decode(record: &Record) -> Result<Self, BatchRefused> {
        let decoded = record.value.as_ref().and_then(|value| codec::decode(value));
        decoded.ok_or_else(|| malformed("w"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_series_record_keeps_its_bytes() {
        let answers = [
            FirstAnswer::Undecided,
            FirstAnswer::Stored { version: Offset(3) },
            FirstAnswer::Deleted,
            FirstAnswer::Removed {
                version: Offset(3),
                expires: Some(TimeMs(9)),
                length: 7,
            },
            FirstAnswer::Unmet { current: None },
            FirstAnswer::Added {
                sum: -2,
                expires: None,
            },
            FirstAnswer::Overflow { sum: i64::MAX },
            FirstAnswer::CounterDeleted { sum: Some(5) },
        ];
        let write = |(slot, answer)| RememberedWrite {
            id: WriteId {
                series: 1,
                owner: 2,
                slot,
                sequence: 40,
            },
            answer,
        };
        let record = SeriesRecord {
            horizon: 30,
            writes: (0..).zip(answers).map(write).collect(),
        };
        for write in &record.writes {
            assert!(codec::encode(write).len() <= REMEMBERED_WRITE_BYTES_MAX);
        }
        let encoded = codec::encode(&record);
        golden::check("cache-series", &record, &encoded, codec::decode);
    }
}
