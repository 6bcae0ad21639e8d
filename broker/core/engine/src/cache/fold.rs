//! Rebuilds a cache's state from its log, or from a snapshot and the records after it.

use felix_model::batch::BatchRefused;
use felix_model::forms::{Keyed, RememberedWrite, SeriesRecord, TransactionRecord};
use felix_model::{Offset, Record, TimeMs};

use super::counters::add_digest;
use crate::keyed::snapshot::Loaded;
use crate::keyed::{Entry, FirstUse, Index, Intents, Key, Once, OnceBounds, SeriesTable, Sums};

/// The state that results from replaying a cache's log.
#[derive(Debug)]
pub struct Fold {
    pub(super) index: Index,
    pub(super) sums: Sums,
    pub(super) once: Once<i64>,
    pub(super) series: SeriesTable,
    pub(super) intents: Intents,
    /// All records below this offset have been applied.
    covered: Offset,
}

impl Fold {
    /// Creates an empty state.
    #[must_use]
    pub fn new(bounds: OnceBounds) -> Self {
        Self {
            index: Index::new(),
            sums: Sums::new(),
            once: Once::new(bounds),
            series: SeriesTable::default(),
            intents: Intents::default(),
            covered: Offset::ZERO,
        }
    }

    /// Creates the state from a snapshot.
    #[must_use]
    pub fn from_snapshot(loaded: Loaded, bounds: OnceBounds) -> Self {
        let mut once = Once::new(bounds);
        for (id, known) in loaded.once {
            once.remember(&id, known);
        }
        let mut series = SeriesTable::default();
        for record in &loaded.series {
            series.merge(TimeMs::ZERO, record, Offset::ZERO);
        }
        Self {
            series,
            index: Index::from_sorted(loaded.entries),
            sums: Sums::from_sorted(loaded.sums),
            once,
            intents: loaded.intents,
            covered: loaded.covered,
        }
    }

    /// The offset at which replay must continue.
    #[must_use]
    pub fn covered(&self) -> Offset {
        self.covered
    }

    /// Applies the next record of the log. A record that was already applied changes nothing.
    ///
    /// # Errors
    /// Fails if the record is not a valid cache record.
    pub fn observe(&mut self, record: &Record) -> Result<(), BatchRefused> {
        let offset = record.offset;
        let at = TimeMs(u64::try_from(record.timestamp_ms).unwrap_or(0));
        if SeriesRecord::is_form_of(record) {
            self.series
                .merge(at, &SeriesRecord::decode(record)?, Offset::ZERO);
            self.covered = self.covered.max(offset.plus(1));
            return Ok(());
        }
        if record.key.is_none() {
            return self.observe_transaction(record, at);
        }
        if let Some(write) = RememberedWrite::of(record)? {
            self.series.remember(at, &write, Offset::ZERO);
        }
        match Keyed::read(record)? {
            Keyed::Put {
                key,
                value,
                expires,
            } => {
                if self.is_new_entry(&key, offset) {
                    let entry = Entry {
                        offset,
                        expires,
                        length: u32::try_from(value.len()).unwrap_or(u32::MAX),
                    };
                    self.index.put(Key::from(key.as_ref()), entry);
                }
            }
            Keyed::Delete { key } => {
                if self.is_new_entry(&key, offset) {
                    self.index.remove(&key);
                }
            }
            Keyed::Add {
                key,
                delta,
                once,
                expires,
            } => {
                let held = self.sums.get(&key);
                if held.is_none_or(|held| held.offset < offset) {
                    // Compaction may have dropped earlier adds. If so, a later checkpoint corrects the sum.
                    let before = held.map_or(0, |held| held.sum);
                    let sum = once.as_ref().map(|once| once.sum);
                    let sum = sum.unwrap_or_else(|| before.wrapping_add(delta));
                    self.sums.add(Key::from(key.as_ref()), sum, expires, offset);
                }
                if let Some(once) = once {
                    let what = FirstUse {
                        digest: add_digest(&key, delta),
                        offset,
                        at,
                        result: once.sum,
                    };
                    self.once.remember(&once.id, what);
                    self.once.forget(at);
                }
            }
            Keyed::DeleteCounter { key } => {
                if self.sums.get(&key).is_some_and(|held| held.offset < offset) {
                    self.sums.remove(&key);
                }
            }
            Keyed::Checkpoint { key, sum, expires } => {
                if self.sums.get(&key).is_none_or(|held| held.offset < offset) {
                    self.sums
                        .checkpoint(Key::from(key.as_ref()), sum, expires, offset);
                }
            }
        }
        self.covered = self.covered.max(offset.plus(1));
        Ok(())
    }

    fn observe_transaction(&mut self, record: &Record, at: TimeMs) -> Result<(), BatchRefused> {
        let TransactionRecord { control, writes } = TransactionRecord::read(record)?;
        if record.offset >= self.covered {
            let replayed = self.intents.replay(control, &writes, record.offset, at);
            replayed.ok_or(BatchRefused::InternalHeader { name: "t" })?;
            self.covered = record.offset.plus(1);
        }
        Ok(())
    }

    fn is_new_entry(&self, key: &[u8], offset: Offset) -> bool {
        self.index
            .get(key)
            .is_none_or(|entry| entry.offset < offset)
    }
}
