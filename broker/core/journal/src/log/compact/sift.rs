//! Filters the records of a batch during compaction.

use bytes::Bytes;
use felix_model::batch::thin;
use felix_model::transaction::stub;
use felix_model::{BatchHeader, Offset, Record, Records};

use super::{BatchFate, Keep};

/// The result of filtering a batch.
pub(super) enum Sifted {
    /// The batch is kept unchanged.
    Whole,
    /// Some records were dropped. Holds a new batch with the remaining records, or a stub if none remains.
    Thin(BatchHeader, Bytes),
    /// All records were dropped.
    Gone,
}

/// Applies a [`Keep`] rule to one batch at a time.
pub(super) struct Sifter<'a> {
    below: Offset,
    keep: &'a mut dyn Keep,
    records: Vec<Record>,
    stay: Vec<bool>,
    dropped: u64,
}

impl<'a> Sifter<'a> {
    pub(super) fn new(below: Offset, keep: &'a mut dyn Keep) -> Self {
        Self {
            below,
            keep,
            records: Vec::new(),
            stay: Vec::new(),
            dropped: 0,
        }
    }

    /// Records dropped so far.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(super) fn deletions_below(&self) -> Offset {
        self.keep.deletions_below()
    }

    /// Filters a batch that passed its checksum. `None` if the rule cannot judge it.
    pub(super) fn sift(&mut self, header: &BatchHeader, batch: &Bytes) -> Option<Sifted> {
        if header.next_offset() > self.below {
            return Some(Sifted::Whole);
        }
        if !header.is_control() && !header.is_transactional() {
            return Some(self.by_record(header, batch));
        }
        let remains = match self.keep.judge(header, batch) {
            BatchFate::Unknown => return None,
            BatchFate::ByRecord => return Some(self.by_record(header, batch)),
            BatchFate::Dropped => Sifted::Gone,
            BatchFate::Stub => stubbed(header).unwrap_or(Sifted::Gone),
        };
        self.dropped += u64::from(header.records());
        Some(remains)
    }

    /// Filters a batch's records. A batch that cannot be decoded or re-encoded stays whole.
    fn by_record(&mut self, header: &BatchHeader, batch: &Bytes) -> Sifted {
        if header.is_control() || !self.read(header, batch) {
            return Sifted::Whole;
        }
        self.stay.clear();
        self.keep.keep(header, &self.records, &mut self.stay);
        self.stay.resize(self.records.len(), true);
        // Drop the records now, because they keep the batch's memory alive.
        self.records.clear();
        let going = self.stay.iter().filter(|stays| !**stays).count();
        let sifted = match going {
            0 if !self.stay.is_empty() => return Sifted::Whole,
            all if all == self.stay.len() && self.keep.needs_stub(header) => {
                stubbed(header).unwrap_or(Sifted::Whole)
            }
            all if all == self.stay.len() => Sifted::Gone,
            _ => self.thinned(header, batch),
        };
        if !matches!(sifted, Sifted::Whole) {
            self.dropped += going as u64;
        }
        sifted
    }

    fn read(&mut self, header: &BatchHeader, batch: &Bytes) -> bool {
        self.records.clear();
        let read = Records::new(batch).and_then(|records| {
            for record in records {
                self.records.push(record?);
            }
            Ok(())
        });
        if let Err(error) = &read {
            tracing::warn!(
                %error, offset = header.base_offset,
                "compaction cannot decode a batch, and keeps it unchanged"
            );
        }
        read.is_ok()
    }

    fn thinned(&self, header: &BatchHeader, batch: &Bytes) -> Sifted {
        let thinned = thin(batch, &self.stay).map(|thinned| {
            let thinned = thinned?.freeze();
            let header = BatchHeader::parse(&thinned).ok()?;
            Some((header, thinned))
        });
        match thinned {
            Ok(Some((header, thinned))) => Sifted::Thin(header, thinned),
            Ok(None) => Sifted::Gone,
            Err(error) => {
                tracing::warn!(
                    %error, offset = header.base_offset,
                    "compaction cannot remove obsolete records from a batch, and keeps it unchanged"
                );
                Sifted::Whole
            }
        }
    }
}

fn stubbed(header: &BatchHeader) -> Option<Sifted> {
    let stub = stub(header).ok()?.freeze();
    Some(Sifted::Thin(BatchHeader::parse(&stub).ok()?, stub))
}
