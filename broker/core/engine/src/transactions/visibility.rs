//! Tracks which committed batches readers may see: the stable mark, the aborted transactions and the log's ends.

use std::collections::BTreeMap;
use std::ops::Range;

use felix_model::codec::{Counted, Cursor, Encoding, Field, Length, layout};
use felix_model::transaction::Outcome;
use felix_model::{BatchHeader, Offset, ProducerId};

use super::aborts::Aborts;

/// The readers' view of a log, as of its committed mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visibility {
    /// The end of the last record below the stable mark that is not aborted.
    visible: Offset,
    /// The end offsets for Kafka clients. Non-transactional batches update this field only while a transaction is
    /// undecided, so read it through [`Self::kafka_ends`].
    ends: KafkaEnds,
    /// The transactions whose marker is not committed, by their first offset.
    undecided: BTreeMap<Offset, Undecided>,
    by_producer: BTreeMap<ProducerId, Offset>,
    /// The log's ends just before the first record of each undecided transaction, by that record's offset.
    ends_before: BTreeMap<Offset, KafkaEnds>,
    pub(super) aborts: Aborts,
}

/// The end offsets that Kafka clients see. Kafka has no `Begin` record, so both offsets ignore a `Begin` at the end of
/// the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KafkaEnds {
    /// The end of the last record or marker, for offset lookups.
    pub listed: Offset,
    /// The end of the last batch that is not a `Begin`, for fetches.
    pub fetched: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Undecided {
    producer: ProducerId,
    /// The end of the last deliverable record between this transaction's start and the start of the next undecided
    /// transaction.
    deliverable: Offset,
    first_record: Option<Offset>,
    /// The end offsets of this transaction's batches. A new end replaces the previous one, unless another undecided
    /// transaction began between the two batches.
    batch_ends: Vec<Offset>,
}

layout! { KafkaEnds { listed, fetched } }

impl Visibility {
    /// The offset of the oldest undecided transaction. Native readers stop there.
    pub fn oldest_undecided(&self) -> Option<Offset> {
        self.undecided.first_key_value().map(|(first, _)| *first)
    }

    /// The end of the last record that native readers are sent.
    pub fn visible_end(&self) -> Offset {
        self.visible
    }

    /// The end offsets for Kafka clients that also read uncommitted records.
    pub fn kafka_ends(&self, committed: Offset) -> KafkaEnds {
        if !self.undecided.is_empty() {
            return self.ends;
        }
        KafkaEnds {
            listed: self.ends.listed.max(self.visible),
            fetched: committed,
        }
    }

    /// The end offsets for Kafka clients that read only committed records. As in Kafka, these offsets stop at an
    /// undecided transaction's first record, not at its `Begin`. They can therefore lie past the stable mark.
    pub fn stable_kafka_ends(&self, committed: Offset) -> KafkaEnds {
        let oldest = self.ends_before.first_key_value();
        oldest.map_or_else(|| self.kafka_ends(committed), |(_, ends)| *ends)
    }

    /// The offset of the first record in a producer's undecided transaction.
    pub fn first_record(&self, producer: ProducerId) -> Option<Offset> {
        let first = self.by_producer.get(&producer)?;
        self.undecided.get(first)?.first_record
    }

    /// Whether a batch holds records of an aborted transaction. Archived aborts are not checked; see
    /// [`Aborts::is_recent`].
    pub fn is_aborted(&self, batch: &BatchHeader) -> bool {
        self.aborts.is_recent(batch)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.undecided.is_empty() && self.aborts.is_empty()
    }

    pub(super) fn set_visible_end(&mut self, end: Offset) {
        self.visible = end;
    }

    /// Accounts for a record or marker below every undecided record, which the replay may not have seen.
    pub(super) fn raise_listed_end(&mut self, end: Offset) {
        for ends in self.ends_before.values_mut().chain([&mut self.ends]) {
            ends.listed = ends.listed.max(end);
        }
    }

    /// Applies a batch that belongs to no transaction.
    #[inline]
    pub(super) fn plain(&mut self, end: Offset, has_records: bool) {
        if !self.undecided.is_empty() {
            self.plain_behind_undecided(end, has_records);
        } else if has_records {
            self.visible = end;
        }
    }

    #[cold]
    fn plain_behind_undecided(&mut self, end: Offset, has_records: bool) {
        self.ends.fetched = end;
        if has_records {
            self.ends.listed = end;
            self.deliver_up_to(end);
        }
    }

    pub(super) fn begin(&mut self, producer: ProducerId, offset: Offset) {
        // The producer may still have undecided records that an earlier release wrote without a `Begin`. Treat them as
        // committed, as `TransactionTable::finish_replay` does.
        self.resolve(producer, Outcome::Commit, offset);
        self.ends = self.kafka_ends(offset);
        let undecided = Undecided {
            producer,
            deliverable: Offset::ZERO,
            first_record: None,
            batch_ends: Vec::new(),
        };
        self.undecided.insert(offset, undecided);
        self.by_producer.insert(producer, offset);
    }

    pub(super) fn write(&mut self, producer: ProducerId, offsets: Range<Offset>) {
        if !self.by_producer.contains_key(&producer) {
            // Retention has removed this transaction's `Begin`.
            self.begin(producer, offsets.start);
        }
        let newest = self.undecided.last_key_value().map(|(first, _)| *first);
        let first = self.by_producer.get(&producer);
        if let Some(undecided) = first.and_then(|first| self.undecided.get_mut(first)) {
            if undecided.first_record.is_none() {
                undecided.first_record = Some(offsets.start);
                self.ends_before.insert(offsets.start, self.ends);
            }
            undecided.batch_ends.pop_if(|end| Some(*end) > newest);
            undecided.batch_ends.push(offsets.end);
        }
        self.count_up_to(offsets.end);
    }

    /// Applies a marker. `outcome` is `None` if the marker ends no transaction.
    pub(super) fn marker(&mut self, producer: ProducerId, outcome: Option<Outcome>, at: Offset) {
        self.count_up_to(at.plus(1));
        if let Some(outcome) = outcome {
            self.resolve(producer, outcome, at);
        }
    }

    pub(super) fn undecided_producers(&self) -> Vec<ProducerId> {
        self.by_producer.keys().copied().collect()
    }

    pub(super) fn resolve(&mut self, producer: ProducerId, outcome: Outcome, marker: Offset) {
        let first = self.by_producer.remove(&producer);
        let Some((begun, ended)) = first.and_then(|it| self.undecided.remove_entry(&it)) else {
            return;
        };
        if let Some(first) = ended.first_record {
            self.ends_before.remove(&first);
        }
        self.deliver_up_to(ended.deliverable);
        match (outcome, ended.first_record) {
            (Outcome::Commit, _) => {
                for end in ended.batch_ends {
                    self.deliver_up_to(end);
                }
            }
            (Outcome::Abort, Some(_)) => self.aborts.insert(producer, begun, marker),
            (Outcome::Abort, None) => {}
        }
    }

    fn count_up_to(&mut self, end: Offset) {
        self.ends.listed = end;
        self.ends.fetched = end;
    }

    /// Records that the batch ending at `end` becomes visible to readers once every earlier transaction is decided.
    fn deliver_up_to(&mut self, end: Offset) {
        let known = match self.undecided.range_mut(..end).next_back() {
            Some((_, earlier)) => &mut earlier.deliverable,
            None => &mut self.visible,
        };
        *known = end.max(*known);
    }

    /// Appends this state to a snapshot. Every number is a u64. Each transaction stores the Kafka ends from just before
    /// its first record. If it has no record, `listed`, `fetched` and `first record + 1` are zero.
    ///
    /// ```text
    /// visible | listed | fetched
    /// count, each: offset | producer | listed | fetched | deliverable | first record + 1 | count | batch ends
    /// the aborts
    /// ```
    pub(super) fn put(&self, to: &mut Vec<u8>) {
        self.visible.put(to);
        self.ends.put(to);
        u64::put_length(self.undecided.len(), to);
        for (first, undecided) in &self.undecided {
            let before = undecided
                .first_record
                .and_then(|record| self.ends_before.get(&record));
            first.put(to);
            undecided.producer.put(to);
            before.copied().unwrap_or_default().put(to);
            undecided.deliverable.put(to);
            undecided
                .first_record
                .map_or(0, |record| record.0 + 1)
                .put(to);
            Counted::<u64>::put(&undecided.batch_ends, to);
        }
        self.aborts.put(to);
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let mut read = Self {
            visible: from.field()?,
            ends: from.field()?,
            ..Self::default()
        };
        for _ in 0..u64::read_length(from)? {
            let first = from.field()?;
            let producer = from.field()?;
            let before: KafkaEnds = from.field()?;
            let undecided = Undecided {
                producer,
                deliverable: from.field()?,
                first_record: from.field::<u64>()?.checked_sub(1).map(Offset),
                batch_ends: Counted::<u64>::read(from)?,
            };
            read.ends_before
                .extend(undecided.first_record.map(|first| (first, before)));
            read.by_producer.insert(producer, first);
            read.undecided.insert(first, undecided);
        }
        read.aborts = Aborts::read(from)?;
        Some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn the_visibility_in_a_snapshot_keeps_its_bytes() {
        let ends = |listed, fetched| KafkaEnds {
            listed: Offset(listed),
            fetched: Offset(fetched),
        };
        let with_records = Undecided {
            producer: ProducerId(7),
            deliverable: Offset(14),
            first_record: Some(Offset(11)),
            batch_ends: vec![Offset(13), Offset(18)],
        };
        let without_records = Undecided {
            producer: ProducerId(8),
            deliverable: Offset(16),
            first_record: None,
            batch_ends: Vec::new(),
        };
        let visibility = Visibility {
            visible: Offset(6),
            ends: ends(18, 19),
            undecided: [(Offset(10), with_records), (Offset(15), without_records)].into(),
            by_producer: [(ProducerId(7), Offset(10)), (ProducerId(8), Offset(15))].into(),
            ends_before: [(Offset(11), ends(8, 9))].into(),
            aborts: Aborts::default(),
        };
        let mut encoded = Vec::new();
        visibility.put(&mut encoded);
        golden::check(
            "transaction-visibility",
            &visibility,
            &encoded,
            |mut bytes| Visibility::read(&mut bytes),
        );
    }
}
