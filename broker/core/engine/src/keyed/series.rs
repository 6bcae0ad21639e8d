//! Remembers the newest numbered write in each slot of each client, so that a repeated write takes effect only once.
//!
//! The table keeps one promise. For every numbered write in the log, either its slot holds that write or a later one,
//! or its sequence is below the horizon. Forgetting a series raises the horizon, so each replica may forget on its own,
//! and a wrong clock can get a write refused but never applied twice.

use std::collections::BTreeMap;

use felix_model::forms::{FirstAnswer, RememberedWrite, SeriesRecord, WriteId};
use felix_model::{Offset, TimeMs};

/// How far a sequence may be ahead of the shard's clock. Otherwise one client could move the horizon far into the future.
const AHEAD_MS_MAX: u64 = 60_000;

/// The time between two searches for idle series.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// A series takes about as much memory as this many slots, besides its own.
const SERIES_COST: usize = 4;

/// The most writes in one [`SeriesRecord`].
const WRITES_PER_RECORD: usize = 4096;

/// Limits on the remembered series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesBounds {
    /// A series may be forgotten once its newest write is this old.
    pub age_ms: u64,
    /// The most slots of all series together. Beyond that, the series that wrote least recently are forgotten early.
    pub slots_max: usize,
}

impl Default for SeriesBounds {
    fn default() -> Self {
        Self {
            age_ms: 10 * 60 * 1000,
            slots_max: 1 << 19,
        }
    }
}

/// How to handle a numbered write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeriesVerdict {
    /// The write has not taken effect. Run it.
    New,
    /// The write is a repeat. Return its answer once the log is committed up to `end`.
    Again { answer: FirstAnswer, end: Offset },
    /// The table cannot tell whether the write took effect, or could not remember it. Do not run it.
    Unknown,
}

/// The series that have written to a shard, including their uncommitted writes.
#[derive(Debug, Default)]
pub(crate) struct SeriesTable {
    bounds: SeriesBounds,
    by_id: BTreeMap<u64, Series>,
    /// Every forgotten write has a sequence below this.
    horizon: u64,
    /// The versions of the entries that the slots' deletes have returned, with the sequences of those deletes.
    removed: BTreeMap<Offset, u64>,
    /// The sum of [`Series::cost`].
    cost: usize,
    next_sweep: TimeMs,
}

#[derive(Debug)]
struct Series {
    owner: u64,
    /// The highest sequence of any slot.
    newest: u64,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    sequence: u64,
    answer: FirstAnswer,
    /// The offset after the write's record, or 0 if the write was recovered from the log.
    end: Offset,
}

impl Slot {
    const UNUSED: Self = Self {
        sequence: 0,
        answer: FirstAnswer::Undecided,
        end: Offset::ZERO,
    };

    /// Drops the slot's answer, and its row in [`SeriesTable::removed`].
    #[inline]
    fn release(&mut self, removed: &mut BTreeMap<Offset, u64>) {
        if let FirstAnswer::Removed { version, .. } = self.answer {
            removed.remove(&version);
        }
        self.answer = FirstAnswer::Undecided;
    }
}

impl Series {
    fn cost(&self) -> usize {
        SERIES_COST + self.slots.len()
    }
}

impl SeriesTable {
    /// The size of the table, in slots.
    pub(crate) fn slots(&self) -> usize {
        self.cost
    }

    /// Whether a numbered write has ever reached the shard.
    pub(crate) fn is_used(&self) -> bool {
        self.cost > 0 || self.horizon > 0
    }

    pub(crate) fn set_bounds(&mut self, bounds: SeriesBounds) {
        self.bounds = bounds;
    }

    /// A sequence that the shard accepts from a new series.
    pub(crate) fn fresh_sequence(&self, now: TimeMs) -> u64 {
        micros(now.0).max(self.horizon)
    }

    #[inline]
    pub(crate) fn judge(&self, now: TimeMs, id: &WriteId) -> SeriesVerdict {
        if let Some(series) = self.by_id.get(&id.series) {
            let slot = series.slots.get(usize::from(id.slot));
            let slot = slot.unwrap_or(&Slot::UNUSED);
            if series.owner != id.owner || id.sequence < slot.sequence {
                return SeriesVerdict::Unknown;
            }
            if id.sequence == slot.sequence && slot.answer != FirstAnswer::Undecided {
                let Slot { answer, end, .. } = *slot;
                return SeriesVerdict::Again { answer, end };
            }
        }
        let limit = self
            .fresh_sequence(now)
            .saturating_add(micros(AHEAD_MS_MAX));
        if (self.horizon..limit).contains(&id.sequence) {
            SeriesVerdict::New
        } else {
            SeriesVerdict::Unknown
        }
    }

    /// Whether a slot holds the answer of exactly this write.
    pub(crate) fn is_decided(&self, series: u64, slot: u16, sequence: u64) -> bool {
        let series = self.by_id.get(&series);
        let slot = series.and_then(|series| series.slots.get(usize::from(slot)));
        slot.is_some_and(|slot| slot.sequence == sequence && slot.answer != FirstAnswer::Undecided)
    }

    /// Remembers a write whose record ends at `end`, unless its slot already holds a later one.
    #[inline]
    pub(crate) fn remember(&mut self, now: TimeMs, write: &RememberedWrite, end: Offset) {
        if !self.update(write, end) {
            self.add_slot(&write.id);
            self.update(write, end);
            self.sweep(now);
        }
    }

    /// Returns whether the table has the write's slot.
    #[inline]
    fn update(&mut self, write: &RememberedWrite, end: Offset) -> bool {
        let RememberedWrite { id, answer } = *write;
        let series = self.by_id.get_mut(&id.series);
        let Some(series) = series.filter(|series| series.owner == id.owner) else {
            return false;
        };
        let Some(slot) = series.slots.get_mut(usize::from(id.slot)) else {
            return false;
        };
        let sequence = id.sequence;
        if sequence > slot.sequence
            || (sequence == slot.sequence && slot.answer == FirstAnswer::Undecided)
        {
            series.newest = series.newest.max(sequence);
            slot.release(&mut self.removed);
            if let FirstAnswer::Removed { version, .. } = answer {
                self.removed.insert(version, sequence);
            }
            *slot = Slot {
                sequence,
                answer,
                end,
            };
        }
        true
    }

    #[cold]
    fn add_slot(&mut self, id: &WriteId) {
        // The leader that took this write had forgotten the earlier owner's series.
        let known = self.by_id.get(&id.series);
        if known.is_some_and(|series| series.owner != id.owner) {
            self.forget(id.series);
        }
        let series = self.by_id.entry(id.series).or_insert_with(|| {
            self.cost += SERIES_COST;
            Series {
                owner: id.owner,
                newest: 0,
                slots: Vec::new(),
            }
        });
        let length = usize::from(id.slot) + 1;
        self.cost += length - series.slots.len();
        series.slots.resize(length, Slot::UNUSED);
    }

    /// Forgets the series that the bounds do not cover.
    pub(crate) fn sweep(&mut self, now: TimeMs) {
        let SeriesBounds { age_ms, slots_max } = self.bounds;
        if now < self.next_sweep && self.cost <= slots_max {
            return;
        }
        self.next_sweep = now.plus(SWEEP_INTERVAL_MS);
        // A full table frees an eighth of its room, so that it is not sorted again for each new slot.
        let cost_max = match self.cost > slots_max {
            true => slots_max - slots_max / 8,
            false => slots_max,
        };
        let idle_below = micros(now.0.saturating_sub(age_ms));
        let by_age = self.by_id.iter().map(|(id, series)| (series.newest, *id));
        let mut by_age: Vec<_> = by_age.collect();
        by_age.sort_unstable();
        for (newest, id) in by_age {
            if newest >= idle_below && self.cost <= cost_max {
                break;
            }
            self.forget(id);
        }
    }

    fn forget(&mut self, id: u64) {
        if let Some(series) = self.by_id.remove(&id) {
            self.cost -= series.cost();
            self.horizon = self.horizon.max(series.newest.saturating_add(1));
            for mut slot in series.slots {
                slot.release(&mut self.removed);
            }
        }
    }

    /// Lets the writes at or above `from` run again, because their records never reached the log. Their slots keep the
    /// sequences, so that earlier writes stay refused.
    pub(crate) fn roll_back(&mut self, from: Offset) {
        let slots = self.by_id.values_mut().flat_map(|series| &mut series.slots);
        for slot in slots.filter(|slot| slot.end > from) {
            slot.release(&mut self.removed);
        }
    }

    /// Adds what a record or a snapshot remembers. `end` is as in [`Self::remember`].
    pub(crate) fn merge(&mut self, now: TimeMs, record: &SeriesRecord, end: Offset) {
        self.horizon = self.horizon.max(record.horizon);
        for write in &record.writes {
            self.remember(now, write, end);
        }
    }

    /// The table as records, with only the answers of writes below offset `below`. There are none if no numbered write
    /// ever reached the shard.
    pub(crate) fn records(&self, below: Offset) -> Vec<SeriesRecord> {
        let writes: Vec<_> = self.writes(below).collect();
        let record = |writes: &[RememberedWrite]| SeriesRecord {
            horizon: self.horizon,
            writes: writes.to_vec(),
        };
        if writes.is_empty() && self.horizon > 0 {
            return vec![record(&[])];
        }
        writes.chunks(WRITES_PER_RECORD).map(record).collect()
    }

    /// Whether a delete that may still be repeated has returned the entry with this version, at or after `since`.
    pub(crate) fn has_removed(&self, version: Offset, since: TimeMs) -> bool {
        let sequence = self.removed.get(&version);
        sequence.is_some_and(|sequence| *sequence >= micros(since.0))
    }

    fn writes(&self, below: Offset) -> impl Iterator<Item = RememberedWrite> {
        self.by_id.iter().flat_map(move |(id, series)| {
            let slots = (0..=u16::MAX).zip(&series.slots);
            let used = slots
                .filter(|(_, slot)| slot.sequence > 0 || slot.answer != FirstAnswer::Undecided);
            used.map(move |(index, slot)| RememberedWrite {
                id: WriteId {
                    series: *id,
                    owner: series.owner,
                    slot: index,
                    sequence: slot.sequence,
                },
                answer: match slot.end <= below {
                    true => slot.answer,
                    false => FirstAnswer::Undecided,
                },
            })
        })
    }
}

const fn micros(milliseconds: u64) -> u64 {
    milliseconds.saturating_mul(1000)
}
