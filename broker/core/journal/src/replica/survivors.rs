//! Lists the records that compaction kept in one replica, so that another replica can keep exactly the same records.
//!
//! ```text
//! below u64 | tombstone floor u64 | per run of survivors: offsets skipped, offsets kept      (big-endian; LEB128)
//! ```
//!
//! A run with zero offsets kept marks a stub: the batch that ends at the run's offset was replaced by a placeholder
//! without its records.

use std::ops::Range;

use bytes::Bytes;
use felix_model::codec::{self, Cursor, Field, Varint};
use felix_model::transaction::is_stub;
use felix_model::{BatchHeader, Offset, Record, Records};

use crate::log::{BatchFate, Keep};
use crate::reader::{LogReader, ReadRefused};

const PAGE_BYTES: usize = 1024 * 1024;

/// The size limit of an encoded list. It is enough for about 12 million runs of consecutive offsets.
const LIST_BYTES_MAX: usize = 24 * 1024 * 1024;

/// The most bytes of a number in a list. An offset has 63 bits.
const NUMBER_BYTES_MAX: usize = 9;

/// A compaction rule that keeps the same records as another replica has kept.
#[derive(Debug)]
pub struct Survivors {
    below: Offset,
    tombstone_floor: Offset,
    run: Range<u64>,
    rest: Bytes,
}

impl Survivors {
    /// Lists the records in the compacted part of a log. Compaction is blocked meanwhile. Otherwise the list could
    /// include a key's value but not the tombstone that deleted it.
    pub fn list(log: &LogReader) -> Result<Bytes, ReadRefused> {
        let _unchanged = log.shared().manifest();
        let mut next = log.start();
        let below = log.cleaned_to();
        // Check the offsets first. If a record were listed under a corrupt offset, the followers would drop it.
        log.check_compacted(next..below)?;
        let mut runs = Runs::default();
        while next < below && runs.bytes.len() < LIST_BYTES_MAX {
            let page = log.read(next, PAGE_BYTES, below)?;
            if page.next <= next {
                break;
            }
            page.batches.iter().for_each(|batch| runs.add_batch(batch));
            next = page.next;
        }
        // The last range has no end, so that all later records are kept.
        runs.add(next.0..Offset::MAX.0);
        runs.close();
        let head = codec::encode(&(next.min(below), log.tombstone_floor().min(next)));
        Ok([head, runs.bytes].concat().into())
    }

    /// Parses a list. If the list is truncated, all records beyond it are kept.
    #[must_use]
    pub fn parse(mut list: Bytes) -> Option<Self> {
        Some(Self {
            below: list.field()?,
            tombstone_floor: list.field()?,
            run: 0..0,
            rest: list,
        })
    }

    /// The list covers the offsets below this one.
    #[must_use]
    pub fn below(&self) -> Offset {
        self.below
    }

    fn contains(&mut self, offset: u64) -> bool {
        while self.run.end <= offset {
            self.run = self.next_run().unwrap_or(0..u64::MAX);
        }
        self.run.contains(&offset)
    }

    fn next_run(&mut self) -> Option<Range<u64>> {
        let start = self.run.end.checked_add(self.next_number()?)?;
        Some(start..start.checked_add(self.next_number()?)?)
    }

    fn next_number(&mut self) -> Option<u64> {
        let before = self.rest.len();
        let Varint(number) = self.rest.field()?;
        (before - self.rest.len() <= NUMBER_BYTES_MAX).then_some(number)
    }
}

impl Keep for Survivors {
    fn keep(&mut self, _batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        stay.extend(records.iter().map(|record| self.contains(record.offset.0)));
    }

    fn judge(&mut self, header: &BatchHeader, _batch: &Bytes) -> BatchFate {
        if !header.is_transactional() && !is_stub(header) || self.contains(header.base().0) {
            return BatchFate::ByRecord;
        }
        match (header.is_control(), self.needs_stub(header)) {
            (false, true) => BatchFate::Stub,
            (true, false) => BatchFate::Dropped,
            (false, false) | (true, true) => BatchFate::ByRecord,
        }
    }

    fn needs_stub(&self, batch: &BatchHeader) -> bool {
        self.run.is_empty() && self.run.end == batch.next_offset().0
    }

    fn deletions_below(&self) -> Offset {
        self.tombstone_floor
    }
}

/// Encodes ascending offset ranges, and merges adjacent ones.
#[derive(Default)]
struct Runs {
    bytes: Vec<u8>,
    encoded_to: u64,
    open: Range<u64>,
}

impl Runs {
    fn add_batch(&mut self, batch: &Bytes) {
        let Ok(header) = BatchHeader::parse(batch) else {
            return;
        };
        if is_stub(&header) {
            self.add(header.next_offset().0..header.next_offset().0);
            return self.close();
        }
        let records = || Records::new(batch)?.collect::<Result<Vec<_>, _>>();
        match (header.records() < header.offsets()).then(records) {
            Some(Ok(records)) => records
                .iter()
                .for_each(|record| self.add(record.offset.0..record.offset.0 + 1)),
            Some(Err(_)) | None => self.add(header.base().0..header.next_offset().0),
        }
    }

    fn add(&mut self, offsets: Range<u64>) {
        if offsets.start > self.open.end {
            self.close();
            self.open.start = offsets.start;
        }
        self.open.end = self.open.end.max(offsets.end);
    }

    fn close(&mut self) {
        Varint(self.open.start - self.encoded_to).put(&mut self.bytes);
        Varint(self.open.end - self.open.start).put(&mut self.bytes);
        self.encoded_to = self.open.end;
    }
}
