//! Tracks the sequence numbers of idempotent producers, so that a batch sent twice is appended once.
//!
//! The table can be rebuilt from the log: appending a batch and recovering it update the table in the same way.
//! Eviction depends only on offsets, so a rebuilt table equals the lost one, except for producers whose batches
//! retention has removed.

pub(crate) mod kafka;
pub(crate) mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use felix_model::transaction::is_native_producers;
use felix_model::{BatchHeader, Offset, ProducerId};

use self::kafka::{KafkaObserved, KafkaProduced, KafkaProducers};
use crate::batch::Batch;
use crate::history::HistoryRecord;
use crate::input::Produced;
use crate::refused::AppendRefused;
use crate::transactions::{TransactionTable, Writer};

/// How many committed batches are remembered for each producer. This is more than any existing Felix client has in
/// flight. Uncommitted batches are remembered in addition, so a rollback never leaves too few. The shard's limit on
/// bytes in flight bounds the uncommitted batches.
pub(crate) const REMEMBERED_BATCHES: usize = 64;

/// Stands for the digest of a batch that lost records to compaction. It matches any retry.
const THINNED_DIGEST: u64 = u64::from_be_bytes(*b"thinned!");

/// A batch's header holds this many low bits of a native sequence.
const HEADER_SEQUENCE_BITS: u32 = 31;

impl Produced {
    /// Reads the header of a native producer's batch that lost records to compaction, or that of its stub.
    #[must_use]
    pub fn of_thinned(header: &BatchHeader) -> Option<Self> {
        let is_thinned = header.is_control() || header.records() < header.offsets();
        let producer = header.producer()?;
        (is_thinned && is_native_producers(header)).then(|| Self {
            producer,
            sequence: header.base_sequence.unsigned_abs().into(),
            digest: THINNED_DIGEST,
        })
    }
}

/// A producer's batch and its offsets in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    /// Its producer, sequence and digest.
    pub produced: Produced,
    /// The offset of its first record.
    pub base: Offset,
    /// The offset after its last record.
    pub end: Offset,
}

/// The recent batches of each idempotent producer.
#[derive(Clone, Debug)]
pub struct ProducerTable {
    cap: usize,
    producers: BTreeMap<ProducerId, Producer>,
    /// The producers, ordered by the base offset of their last batch. The least recently active one is evicted first.
    by_age: ByAge,
    /// The Kafka producers. An id is either native or Kafka for its whole life.
    kafka: KafkaProducers,
    /// The log's transactions. They are never evicted.
    pub transactions: TransactionTable,
    /// The newest committed record of the log's history, and its offset. It is kept here because the table's snapshots
    /// spare a new leader a scan of the log.
    pub remote: Option<(Offset, HistoryRecord)>,
}

/// Each kind of producer has its own limit, so that many short-lived clients cannot evict a lasting producer.
#[derive(Clone, Debug, Default)]
struct ByAge {
    lasting: BTreeSet<(Offset, ProducerId)>,
    temporary: BTreeSet<(Offset, ProducerId)>,
}

impl ByAge {
    fn of(&mut self, producer: ProducerId) -> &mut BTreeSet<(Offset, ProducerId)> {
        match producer.is_temporary() {
            true => &mut self.temporary,
            false => &mut self.lasting,
        }
    }
}

#[derive(Clone, Debug)]
struct Producer {
    next: u64,
    /// The base offset of the producer's newest batch, which is its key in `by_age`.
    last: Offset,
    /// The recent batches in sequence order, without gaps. The last has sequence number `next - 1`.
    recent: VecDeque<RecentBatch>,
}

impl Producer {
    /// Converts a batch's sequence to this entry's numbering, which lacks the high bits after a thinned batch.
    fn renumbered(&self, sequence: u64) -> u64 {
        if self
            .recent
            .back()
            .is_none_or(|it| it.digest != THINNED_DIGEST)
        {
            return sequence;
        }
        let ahead = sequence.saturating_sub(self.next);
        let wraps = ahead.saturating_add(1 << (HEADER_SEQUENCE_BITS - 1)) >> HEADER_SEQUENCE_BITS;
        sequence.saturating_sub(wraps << HEADER_SEQUENCE_BITS)
    }
}

#[derive(Clone, Copy, Debug)]
struct RecentBatch {
    sequence: u64,
    digest: u64,
    base: Offset,
    end: Offset,
}

/// The result of checking a batch's sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Append,
    Duplicate { base: Offset, end: Offset },
    Refuse(AppendRefused),
}

impl ProducerTable {
    /// An empty table that remembers at most `producers_max` producers of each kind.
    pub fn new(producers_max: u32) -> Self {
        let cap = usize::try_from(producers_max).unwrap_or(usize::MAX).max(1);
        Self {
            cap,
            producers: BTreeMap::new(),
            by_age: ByAge::default(),
            kafka: KafkaProducers::new(cap),
            transactions: TransactionTable::default(),
            remote: None,
        }
    }

    /// The number of remembered producers.
    pub fn len(&self) -> usize {
        self.producers.len() + self.kafka.len()
    }

    /// Whether the table has no producers, and no trace of a transaction or of history.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && self.transactions.is_unused() && self.remote.is_none()
    }

    /// Records a committed control batch. Call it in offset order.
    #[inline(never)]
    pub fn observe_control(&mut self, batch: &Batch) {
        let own = batch.log().filter(|_| !batch.is_transactional);
        if let Some(record) = own.and_then(HistoryRecord::parse) {
            self.remote = Some((batch.base, record));
        }
    }

    /// The remembered batches of native producers, by producer and then by sequence. To rebuild the table, replay these
    /// batches and those from [`Self::iter_kafka`] in offset order.
    pub fn iter(&self) -> impl Iterator<Item = Observed> + '_ {
        self.producers.iter().flat_map(|(&producer, known)| {
            known.recent.iter().map(move |batch| Observed {
                produced: Produced {
                    producer,
                    sequence: batch.sequence,
                    digest: batch.digest,
                },
                base: batch.base,
                end: batch.end,
            })
        })
    }

    /// The remembered batches of Kafka producers, by producer and then in log order.
    pub fn iter_kafka(&self) -> impl Iterator<Item = KafkaObserved> + '_ {
        self.kafka.iter()
    }

    /// Records a Kafka producer's batch that is in the log. Call it in offset order.
    pub fn observe_kafka(&mut self, seen: KafkaObserved) {
        self.kafka.admit(seen, seen.end);
    }

    pub(crate) fn admit_kafka(&mut self, seen: KafkaObserved, committed: Offset) {
        self.kafka.admit(seen, committed);
    }

    pub(crate) fn judge_kafka(&self, produced: KafkaProduced) -> Verdict {
        if self
            .transactions
            .admitted()
            .open(produced.producer)
            .is_some()
        {
            return Verdict::Refuse(AppendRefused::TransactionOpen);
        }
        self.kafka.judge(produced, Offset::ZERO)
    }

    /// Checks a transaction's write. Only a batch of the same transaction can make it a duplicate, because the kafkajs
    /// client reuses a failed batch's sequence number after an abort.
    pub(crate) fn judge_write(&self, writer: &Writer, produced: Option<KafkaProduced>) -> Verdict {
        match (self.transactions.admitted().admit(writer), produced) {
            (Err(refused), _) => Verdict::Refuse(refused),
            (Ok(begun), Some(produced)) => match self.kafka.judge(produced, begun.offset) {
                // The sender cannot know which batches of an aborted transaction arrived. If it names its transaction,
                // no batch of another can be taken for this one's first.
                Verdict::Refuse(AppendRefused::KafkaSequence { .. })
                    if writer.number.is_some()
                        && !self.kafka.has_written(produced.producer, begun.offset) =>
                {
                    Verdict::Append
                }
                verdict @ (Verdict::Append | Verdict::Duplicate { .. } | Verdict::Refuse(_)) => {
                    verdict
                }
            },
            (Ok(_), None) => Verdict::Append,
        }
    }

    /// Records a batch that is in the log. Call it in offset order.
    ///
    /// An unexpected sequence number resets the producer's entry. It means that the producer had
    /// been evicted, or that retention removed its earlier batches.
    pub fn observe(&mut self, seen: Observed) {
        self.admit(seen, seen.end);
    }

    /// Records a batch in flight. `committed` is the log's committed mark.
    pub(crate) fn admit(&mut self, seen: Observed, committed: Offset) {
        let Observed {
            produced:
                Produced {
                    producer,
                    sequence,
                    digest,
                },
            base,
            end,
        } = seen;
        let known = self.producers.entry(producer).or_insert_with(|| Producer {
            next: sequence,
            last: base,
            recent: VecDeque::new(),
        });
        self.by_age.of(producer).remove(&(known.last, producer));
        if known.next != sequence {
            known.recent.clear();
        }
        known.recent.push_back(RecentBatch {
            sequence,
            digest,
            base,
            end,
        });
        while known
            .recent
            .get(REMEMBERED_BATCHES)
            .is_some_and(|batch| batch.end <= committed)
        {
            known.recent.pop_front();
        }
        known.next = sequence.saturating_add(1);
        known.last = base;
        let by_age = self.by_age.of(producer);
        by_age.insert((base, producer));
        if by_age.len() > self.cap
            && let Some((_, oldest)) = by_age.pop_first()
        {
            self.producers.remove(&oldest);
        }
    }

    pub(crate) fn judge(&self, produced: Produced) -> Verdict {
        let Produced {
            producer,
            sequence,
            digest,
        } = produced;
        let Some(known) = self.producers.get(&producer) else {
            return if sequence == 0 {
                Verdict::Append
            } else {
                Verdict::Refuse(AppendRefused::UnknownProducer)
            };
        };
        let sequence = known.renumbered(sequence);
        if sequence == known.next {
            return Verdict::Append;
        }
        if sequence > known.next {
            return Verdict::Refuse(AppendRefused::SequenceGap {
                expected: known.next,
            });
        }
        let found = known
            .recent
            .binary_search_by_key(&sequence, |batch| batch.sequence);
        match found.ok().and_then(|index| known.recent.get(index)) {
            None => Verdict::Refuse(AppendRefused::SequenceExpired {
                remembered: u32::try_from(known.recent.len()).unwrap_or(u32::MAX),
            }),
            Some(&RecentBatch {
                digest: first,
                base,
                end,
                ..
            }) if first == digest || first == THINNED_DIGEST => Verdict::Duplicate { base, end },
            Some(&RecentBatch { base, end, .. }) => {
                Verdict::Refuse(AppendRefused::SequenceReused { base, end })
            }
        }
    }

    /// Forgets the batches at or beyond `from`, whose write failed.
    pub(crate) fn roll_back(&mut self, from: Offset) {
        self.kafka.roll_back(from);
        let touched: Vec<ProducerId> = [&self.by_age.lasting, &self.by_age.temporary]
            .into_iter()
            .flat_map(|by_age| by_age.range((from, ProducerId(0))..))
            .map(|&(_, producer)| producer)
            .collect();
        for producer in touched {
            let Some(known) = self.producers.get_mut(&producer) else {
                continue;
            };
            self.by_age.of(producer).remove(&(known.last, producer));
            while let Some(batch) = known.recent.pop_back_if(|batch| batch.base >= from) {
                known.next = batch.sequence;
            }
            if let Some(batch) = known.recent.back() {
                known.last = batch.base;
                self.by_age.of(producer).insert((known.last, producer));
            } else {
                // All of this producer's batches were rolled back, so forget it. No committed batch is forgotten this
                // way, because `admit` never drops a committed batch to make room for one in flight.
                self.producers.remove(&producer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thinned_batch_is_recognised_by_the_low_bits_of_its_sequence() {
        let mut table = ProducerTable::new(8);
        let mut thinned = seen(1, 5);
        thinned.produced.digest = THINNED_DIGEST;
        table.observe(thinned);
        let Observed { base, end, .. } = thinned;
        for high in [0, 3 << HEADER_SEQUENCE_BITS] {
            let retry = table.judge(sent(1, high + 5));
            assert_eq!(retry, Verdict::Duplicate { base, end });
            assert_eq!(table.judge(sent(1, high + 6)), Verdict::Append);
            assert_ne!(table.judge(sent(1, high + 7)), Verdict::Append);
        }
    }

    #[test]
    fn a_sequence_is_checked_against_the_remembered_batches() {
        let mut table = ProducerTable::new(8);
        for sequence in 0..70 {
            assert_eq!(table.judge(sent(1, sequence)), Verdict::Append);
            table.observe(seen(1, sequence));
        }
        assert_eq!(table.judge(sent(1, 70)), Verdict::Append);
        assert_eq!(
            table.judge(sent(1, 72)),
            Verdict::Refuse(AppendRefused::SequenceGap { expected: 70 })
        );
        assert_eq!(
            table.judge(sent(1, 6)),
            Verdict::Duplicate {
                base: Offset(6),
                end: Offset(7)
            }
        );
        assert_eq!(
            table.judge(sent(1, 5)),
            Verdict::Refuse(AppendRefused::SequenceExpired { remembered: 64 })
        );
        assert_eq!(
            table.judge(Produced {
                digest: 0,
                ..sent(1, 69)
            }),
            Verdict::Refuse(AppendRefused::SequenceReused {
                base: Offset(69),
                end: Offset(70)
            })
        );
        assert_eq!(
            table.judge(sent(2, 1)),
            Verdict::Refuse(AppendRefused::UnknownProducer)
        );
    }

    #[test]
    fn the_producer_that_appended_least_recently_is_forgotten_first() {
        let mut table = ProducerTable::new(2);
        table.observe(at(1, 0, 0));
        table.observe(at(2, 0, 1));
        table.observe(at(1, 1, 2));
        table.observe(at(3, 0, 3));
        assert_eq!(
            table.judge(sent(2, 1)),
            Verdict::Refuse(AppendRefused::UnknownProducer)
        );
        assert_eq!(table.judge(sent(1, 2)), Verdict::Append);
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn temporary_producers_evict_only_each_other() {
        let temporary = |number: u64| ProducerId::temporary(number << 16).0;
        let mut table = ProducerTable::new(2);
        table.observe(at(1, 0, 0));
        for number in 1..=3 {
            table.observe(at(temporary(number), 0, number));
        }
        let is_known = |id| table.judge(sent(id, 1)) == Verdict::Append;
        let ids = [1, temporary(1), temporary(2), temporary(3)];
        assert_eq!(ids.map(is_known), [true, false, true, true]);
    }

    #[test]
    fn a_batch_that_was_rolled_back_is_expected_again() {
        let mut table = ProducerTable::new(8);
        table.observe(at(1, 0, 0));
        table.observe(at(1, 1, 1));
        table.observe(at(2, 0, 2));
        table.roll_back(Offset(1));
        assert_eq!(table.judge(sent(1, 1)), Verdict::Append);
        assert_eq!(
            table.judge(sent(2, 1)),
            Verdict::Refuse(AppendRefused::UnknownProducer)
        );
        assert_eq!(table.judge(sent(2, 0)), Verdict::Append);
    }

    #[test]
    fn a_large_rollback_keeps_the_committed_batches() {
        let mut table = ProducerTable::new(8);
        for sequence in 0..100 {
            table.observe(seen(1, sequence));
        }
        for sequence in 100..300 {
            table.admit(seen(1, sequence), Offset(100));
            table.admit(at(2, sequence - 100, sequence), Offset(100));
        }
        table.roll_back(Offset(100));
        assert_eq!(table.judge(sent(1, 100)), Verdict::Append);
        assert_eq!(
            table.judge(sent(1, 36)),
            Verdict::Duplicate {
                base: Offset(36),
                end: Offset(37)
            }
        );
        assert_eq!(
            table.judge(sent(1, 35)),
            Verdict::Refuse(AppendRefused::SequenceExpired { remembered: 64 })
        );
        assert_eq!(table.judge(sent(2, 0)), Verdict::Append);
        assert_eq!(table.len(), 1);
    }

    #[test]
    fn the_remembered_batches_rebuild_the_table() {
        let mut table = ProducerTable::new(8);
        for offset in 0..200 {
            table.observe(at(offset % 3, offset / 3, offset));
        }
        let mut all: Vec<_> = table.iter().collect();
        all.sort_by_key(|batch| batch.base);
        let mut again = ProducerTable::new(8);
        all.into_iter().for_each(|batch| again.observe(batch));
        assert_eq!(format!("{table:?}"), format!("{again:?}"));
    }

    fn sent(producer: u64, sequence: u64) -> Produced {
        Produced {
            producer: ProducerId(producer),
            sequence,
            digest: sequence + 100,
        }
    }

    fn seen(producer: u64, sequence: u64) -> Observed {
        at(producer, sequence, sequence)
    }

    fn at(producer: u64, sequence: u64, base: u64) -> Observed {
        Observed {
            produced: sent(producer, sequence),
            base: Offset(base),
            end: Offset(base + 1),
        }
    }
}
