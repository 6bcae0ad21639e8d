//! Tracks the sequence numbers of idempotent Kafka producers, so that a batch sent twice is appended once.
//!
//! Like the table of native producers, this table can be rebuilt from the log. It follows Kafka's rules:
//!
//! - Sequences count records, and wrap from `i32::MAX` to 0.
//! - A batch is a duplicate if both its first and last sequence match an earlier batch.
//! - A new epoch fences older ones.
//! - An unknown producer may begin at any sequence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use felix_model::transaction::is_native_producers;
use felix_model::{BatchHeader, Offset, ProducerId};

use crate::producers::Verdict;
use crate::refused::AppendRefused;

/// How many committed batches are remembered for each producer. Kafka lets a producer have this many in flight.
pub(crate) const REMEMBERED_BATCHES: usize = 5;

/// The producer and sequence numbers in a Kafka batch's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaProduced {
    pub producer: ProducerId,
    /// The producer's epoch; never negative.
    pub epoch: i16,
    /// Sequence of the first record; never negative.
    pub first: i32,
    /// The sequence number of the last record. It is below `first` if the sequence numbers wrap within the batch.
    pub last: i32,
}

impl KafkaProduced {
    /// Reads the producer and sequence numbers from a header. Returns `None` unless the header is from an idempotent
    /// Kafka producer's batch, or from the stub that replaces such a batch after compaction.
    pub fn of(header: &BatchHeader) -> Option<Self> {
        let is_kafkas = !header.is_internal() && !is_native_producers(header);
        let producer = header.producer().filter(|_| is_kafkas)?;
        (header.base_sequence >= 0).then(|| Self {
            producer,
            epoch: header.producer_epoch,
            first: header.base_sequence,
            last: plus(header.base_sequence, header.last_offset_delta),
        })
    }
}

/// Adds `records` to a sequence, wrapping as Kafka does.
fn plus(sequence: i32, records: i32) -> i32 {
    let sum = i64::from(sequence) + i64::from(records);
    let wrapped = sum % (i64::from(i32::MAX) + 1);
    i32::try_from(wrapped).unwrap_or(0)
}

/// A producer's batch and its offsets in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaObserved {
    /// Its producer and sequences.
    pub produced: KafkaProduced,
    /// The offset of its first record.
    pub base: Offset,
    /// The offset after its last record.
    pub end: Offset,
}

/// The recent batches of each Kafka producer.
#[derive(Clone, Debug)]
pub(crate) struct KafkaProducers {
    cap: usize,
    producers: BTreeMap<ProducerId, Producer>,
    /// The producers, ordered by the base offset of their last batch. The least recently active one is evicted first.
    by_age: BTreeSet<(Offset, ProducerId)>,
}

/// One producer's recent batches. There is always at least one.
#[derive(Clone, Debug)]
struct Producer {
    /// The batches in log order. Their epochs never decrease.
    recent: VecDeque<RecentBatch>,
}

#[derive(Clone, Copy, Debug)]
struct RecentBatch {
    epoch: i16,
    first: i32,
    last: i32,
    base: Offset,
    end: Offset,
}

impl KafkaProducers {
    pub(crate) fn new(cap: usize) -> Self {
        Self {
            cap,
            producers: BTreeMap::new(),
            by_age: BTreeSet::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.producers.len()
    }

    /// The remembered batches, by producer and then in log order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = KafkaObserved> + '_ {
        self.producers.iter().flat_map(|(&producer, known)| {
            known.recent.iter().map(move |batch| KafkaObserved {
                produced: KafkaProduced {
                    producer,
                    epoch: batch.epoch,
                    first: batch.first,
                    last: batch.last,
                },
                base: batch.base,
                end: batch.end,
            })
        })
    }

    /// Records a batch in flight. `committed` is the log's committed mark.
    pub(crate) fn admit(&mut self, seen: KafkaObserved, committed: Offset) {
        let KafkaObserved {
            produced,
            base,
            end,
        } = seen;
        let known = self
            .producers
            .entry(produced.producer)
            .or_insert_with(|| Producer {
                recent: VecDeque::new(),
            });
        if let Some(newest) = known.recent.back() {
            self.by_age.remove(&(newest.base, produced.producer));
        }
        known.recent.push_back(RecentBatch {
            epoch: produced.epoch,
            first: produced.first,
            last: produced.last,
            base,
            end,
        });
        // Only committed batches count against the limit, so that enough of them remain if the batches in flight are
        // rolled back.
        while known
            .recent
            .get(REMEMBERED_BATCHES)
            .is_some_and(|batch| batch.end <= committed)
        {
            known.recent.pop_front();
        }
        self.by_age.insert((base, produced.producer));
        while self.producers.len() > self.cap {
            let Some((_, oldest)) = self.by_age.pop_first() else {
                return;
            };
            self.producers.remove(&oldest);
        }
    }

    /// Checks a batch's sequence numbers. The batch counts as a duplicate only if the original is at or above offset
    /// `since`.
    pub(crate) fn judge(&self, produced: KafkaProduced, since: Offset) -> Verdict {
        let known = self.producers.get(&produced.producer);
        let Some((known, newest)) = known.and_then(|known| Some((known, known.recent.back()?)))
        else {
            return Verdict::Append;
        };
        if produced.epoch < newest.epoch {
            let epoch = newest.epoch;
            return Verdict::Refuse(AppendRefused::ProducerFenced { epoch });
        }
        if produced.epoch > newest.epoch {
            return match produced.first {
                0 => Verdict::Append,
                _ => Verdict::Refuse(AppendRefused::KafkaSequence { expected: 0 }),
            };
        }
        let mut recent = known.recent.iter().rev().take(REMEMBERED_BATCHES);
        let same = recent.find(|batch| {
            batch.base >= since
                && batch.epoch == produced.epoch
                && batch.first == produced.first
                && batch.last == produced.last
        });
        if let Some(&RecentBatch { base, end, .. }) = same {
            return Verdict::Duplicate { base, end };
        }
        let expected = plus(newest.last, 1);
        if produced.first == expected {
            Verdict::Append
        } else {
            Verdict::Refuse(AppendRefused::KafkaSequence { expected })
        }
    }

    /// Whether the producer has a batch at or above offset `since`.
    pub(crate) fn has_written(&self, producer: ProducerId, since: Offset) -> bool {
        let newest = self
            .producers
            .get(&producer)
            .and_then(|it| it.recent.back());
        newest.is_some_and(|it| it.base >= since)
    }

    /// Forgets the batches at or beyond `from`, whose write failed.
    pub(crate) fn roll_back(&mut self, from: Offset) {
        let touched: Vec<ProducerId> = self
            .by_age
            .range((from, ProducerId(0))..)
            .map(|&(_, producer)| producer)
            .collect();
        for producer in touched {
            let Some(known) = self.producers.get_mut(&producer) else {
                continue;
            };
            if let Some(newest) = known.recent.back() {
                self.by_age.remove(&(newest.base, producer));
            }
            while known
                .recent
                .pop_back_if(|batch| batch.base >= from)
                .is_some()
            {}
            match known.recent.back() {
                Some(newest) => {
                    self.by_age.insert((newest.base, producer));
                }
                // All of this producer's batches were rolled back, so forget it. No committed batch is forgotten this
                // way, because `admit` never drops a committed batch to make room for one in flight.
                None => {
                    self.producers.remove(&producer);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl KafkaProducers {
        fn verdict(&self, produced: KafkaProduced) -> Verdict {
            self.judge(produced, Offset::ZERO)
        }
    }

    fn sent(epoch: i16, first: i32, count: i32) -> KafkaProduced {
        KafkaProduced {
            producer: ProducerId(7),
            epoch,
            first,
            last: plus(first, count - 1),
        }
    }

    fn at(produced: KafkaProduced, base: u64) -> KafkaObserved {
        let end = Offset(base + 1);
        let base = Offset(base);
        KafkaObserved {
            produced,
            base,
            end,
        }
    }

    fn table(batches: impl IntoIterator<Item = KafkaProduced>) -> KafkaProducers {
        let mut table = KafkaProducers::new(4);
        for (base, produced) in (0..).zip(batches) {
            // Pass `base` as the committed mark: the earlier batches are committed, and this one is still in flight.
            table.admit(at(produced, base), Offset(base));
        }
        table
    }

    const GAP: fn(i32) -> Verdict =
        |expected| Verdict::Refuse(AppendRefused::KafkaSequence { expected });

    fn again(base: u64) -> Verdict {
        Verdict::Duplicate {
            base: Offset(base),
            end: Offset(base + 1),
        }
    }

    #[test]
    fn a_producer_that_is_not_known_may_begin_anywhere() {
        assert_eq!(table([]).verdict(sent(3, 1234, 2)), Verdict::Append);
    }

    #[test]
    fn only_the_last_five_batches_are_recognised_as_duplicates() {
        let table = table((0..6).map(|batch| sent(0, batch * 10, 10)));
        assert_eq!(table.verdict(sent(0, 60, 1)), Verdict::Append);
        for batch in 1..6 {
            let base = u64::try_from(batch).unwrap();
            assert_eq!(table.verdict(sent(0, batch * 10, 10)), again(base));
        }
        assert_eq!(table.verdict(sent(0, 0, 10)), GAP(60));
        // A batch with the same first sequence number but a different last one is not a duplicate.
        assert_eq!(table.verdict(sent(0, 50, 9)), GAP(60));
        assert_eq!(table.verdict(sent(0, 61, 1)), GAP(60));
    }

    #[test]
    fn a_newer_epoch_begins_at_0_and_fences_those_before_it() {
        let table = table([sent(0, 5, 5), sent(1, 0, 5)]);
        assert_eq!(
            table.verdict(sent(0, 10, 1)),
            Verdict::Refuse(AppendRefused::ProducerFenced { epoch: 1 })
        );
        assert_eq!(table.verdict(sent(2, 0, 1)), Verdict::Append);
        assert_eq!(table.verdict(sent(2, 5, 1)), GAP(0));
        assert_eq!(table.verdict(sent(1, 0, 5)), again(1));
    }

    #[test]
    fn a_sequence_wraps_to_0_and_not_below() {
        let table = table([sent(0, i32::MAX - 4, 5)]);
        assert_eq!(table.verdict(sent(0, 0, 3)), Verdict::Append);
        let across = sent(0, i32::MAX - 1, 4);
        assert_eq!((across.first, across.last), (i32::MAX - 1, 1));
        let mut table = KafkaProducers::new(1);
        table.admit(at(across, 0), Offset(1));
        assert_eq!(table.verdict(sent(0, 2, 1)), Verdict::Append);
        assert_eq!(table.verdict(across), again(0));
    }

    #[test]
    fn a_rollback_restores_the_previous_sequence_and_epoch() {
        let mut table = table([sent(0, 0, 5)]);
        for base in 1..20 {
            let batch = i32::try_from(base - 1).unwrap();
            table.admit(at(sent(1, batch * 5, 5), base), Offset(1));
        }
        table.roll_back(Offset(1));
        assert_eq!(table.verdict(sent(0, 5, 5)), Verdict::Append);
        assert_eq!(table.verdict(sent(0, 0, 5)), again(0));
        table.roll_back(Offset(0));
        assert_eq!(table.len(), 0);
        assert!(table.by_age.is_empty());
    }

    #[test]
    fn the_producer_that_appended_least_recently_is_forgotten_first() {
        let mut table = KafkaProducers::new(2);
        for (base, producer) in [(0, 1), (1, 2), (2, 1), (3, 3)] {
            let produced = KafkaProduced {
                producer: ProducerId(producer),
                ..sent(0, i32::try_from(base).unwrap(), 1)
            };
            table.admit(at(produced, base), Offset(base + 1));
        }
        let known: Vec<_> = table.producers.keys().map(|producer| producer.0).collect();
        assert_eq!(known, [1, 3]);
    }

    #[test]
    fn the_remembered_batches_rebuild_the_table() {
        let table = table((0..8).map(|batch| sent(i16::from(batch > 3), batch % 4, 1)));
        let mut again = KafkaProducers::new(4);
        for seen in table.iter() {
            again.admit(seen, seen.base);
        }
        assert_eq!(format!("{table:?}"), format!("{again:?}"));
    }
}
