//! Encodes a snapshot of a shard's idempotent producers, as of its committed batches.
//!
//! ```text
//! magic "FXP1" | generation u32 | end u64 | batches, by producer | crc32c u32                    (big-endian)
//! batch: producer u64 | base u64 | end u64 | 0 u8 | sequence u64 | digest u64                    (native)
//!        producer u64 | base u64 | end u64 | 1 u8 | epoch i16 | first i32 | last i32             (Kafka)
//!        0 u64 | base u64 | end u64 | 2 u8 | the value of the newest history record              (last, if any)
//! ```
//!
//! Once a log has had a transaction, the magic is "FXP3" and the table of transactions comes before the batches.

use std::collections::BTreeMap;

use felix_model::codec::{Cursor, Envelope, Field, layout};
use felix_model::{Generation, Offset, ProducerId};

use crate::history::HistoryRecord;
use crate::input::Produced;
use crate::producers::kafka::{KafkaObserved, KafkaProduced};
use crate::producers::{Observed, ProducerTable};
use crate::shard::Shard;
use crate::transactions::{Aborts, TransactionTable};

const FILE: Envelope = Envelope::new(b"FXP1");
const FILE_WITH_TRANSACTIONS: Envelope = Envelope::new(b"FXP3");

/// The most producers that a history record carries. They take up to 41 KiB.
const UPLOADED_PRODUCERS_MAX: usize = 1024;

/// The producers of a log up to an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSnapshot {
    /// The shard's generation when the snapshot was taken.
    pub generation: Generation,
    /// The snapshot covers the batches below this offset.
    pub end: Offset,
    native: Vec<Observed>,
    kafka: Vec<KafkaObserved>,
    transactions: Option<TransactionTable>,
    remote: Option<(Offset, HistoryRecord)>,
}

/// One batch, as the file stores it.
struct Row {
    producer: ProducerId,
    base: Offset,
    end: Offset,
    kind: RowKind,
}

enum RowKind {
    Native { sequence: u64, digest: u64 },
    Kafka { epoch: i16, first: i32, last: i32 },
    History(HistoryRecord),
}

layout! { Row { producer, base, end, kind } }

layout! {
    enum RowKind {
        0 => Native { sequence, digest },
        1 => Kafka { epoch, first, last },
        2 => History(record),
    }
}

impl ProducerSnapshot {
    /// Takes a snapshot at the committed mark. Batches in flight are left out.
    pub fn of(shard: &Shard) -> Self {
        Self::of_table(shard.producers(), shard.generation(), shard.committed())
    }

    /// Takes a snapshot of a table whose log is committed up to `end`.
    pub fn of_table(table: &ProducerTable, generation: Generation, end: Offset) -> Self {
        let transactions = &table.transactions;
        Self {
            transactions: (!transactions.is_unused()).then(|| transactions.as_committed()),
            remote: table.remote,
            generation,
            end,
            native: table.iter().filter(|batch| batch.end <= end).collect(),
            kafka: table
                .iter_kafka()
                .filter(|batch| batch.end <= end)
                .collect(),
        }
    }

    /// Takes the last batch of the most recent producers whose batches all lie below the uploaded `end`. A history
    /// record carries these batches, because a new replica never sees them.
    pub fn of_uploaded(table: &ProducerTable, generation: Generation, end: Offset) -> Self {
        let mut ends: Vec<Offset> = last_ends(table).into_values().collect();
        ends.retain(|last| *last <= end);
        ends.sort_unstable_by(|one, other| other.cmp(one));
        ends.truncate(UPLOADED_PRODUCERS_MAX);
        // No two batches have the same end.
        let is_chosen = |end: Offset| ends.binary_search_by(|it| end.cmp(it)).is_ok();
        Self {
            generation,
            end,
            native: table.iter().filter(|it| is_chosen(it.end)).collect(),
            kafka: table.iter_kafka().filter(|it| is_chosen(it.end)).collect(),
            transactions: None,
            remote: None,
        }
    }

    /// Adds the batches that are newer than the table's last batch of the same producer.
    pub fn merge_into(&self, table: &mut ProducerTable) {
        let known = last_ends(table);
        let is_newer = |producer, end| known.get(&producer).is_none_or(|last| *last < end);
        for batch in &self.native {
            if is_newer(batch.produced.producer, batch.end) {
                table.observe(*batch);
            }
        }
        for batch in &self.kafka {
            if is_newer(batch.produced.producer, batch.end) {
                table.observe_kafka(*batch);
            }
        }
    }

    /// Whether a transaction was undecided at the snapshot's end. If so, the snapshot is usable only while the log
    /// still holds that transaction's marker.
    pub fn has_undecided(&self) -> bool {
        let table = self.transactions.as_ref();
        table.is_some_and(|table| table.visibility().oldest_undecided().is_some())
    }

    /// The snapshot's aborted transactions. `None` if the log never had a transaction.
    pub fn aborts(&self) -> Option<&Aborts> {
        self.transactions.as_ref().map(TransactionTable::aborts)
    }

    /// Adds the producers to an empty table.
    pub fn restore(&self, table: &mut ProducerTable) {
        table.transactions = self.transactions.clone().unwrap_or_default();
        table.remote = self.remote;
        self.native.iter().for_each(|batch| table.observe(*batch));
        self.kafka
            .iter()
            .for_each(|batch| table.observe_kafka(*batch));
    }

    /// Encodes the snapshot as the contents of a file.
    pub fn encode(&self) -> Vec<u8> {
        let envelope = match self.transactions {
            Some(_) => FILE_WITH_TRANSACTIONS,
            None => FILE,
        };
        envelope.encode_with(|to| {
            self.generation.put(to);
            self.end.put(to);
            if let Some(transactions) = &self.transactions {
                transactions.put(to);
            }
            self.rows().for_each(|row| row.put(to));
        })
    }

    /// Decodes a snapshot file. Returns `None` if the file is damaged or has another format.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let with_transactions = FILE_WITH_TRANSACTIONS.open(file);
        let mut from = with_transactions.or_else(|_| FILE.open(file)).ok()?;
        let mut snapshot = Self {
            generation: from.field()?,
            end: from.field()?,
            native: Vec::new(),
            kafka: Vec::new(),
            remote: None,
            transactions: match with_transactions {
                Ok(_) => Some(TransactionTable::read(&mut from)?),
                Err(_) => None,
            },
        };
        while !from.is_empty() && snapshot.remote.is_none() {
            let Row {
                producer,
                base,
                end,
                kind,
            } = from.field()?;
            match kind {
                RowKind::Native { sequence, digest } => snapshot.native.push(Observed {
                    produced: Produced {
                        producer,
                        sequence,
                        digest,
                    },
                    base,
                    end,
                }),
                RowKind::Kafka { epoch, first, last } => snapshot.kafka.push(KafkaObserved {
                    produced: KafkaProduced {
                        producer,
                        epoch,
                        first,
                        last,
                    },
                    base,
                    end,
                }),
                RowKind::History(record) if base < end => snapshot.remote = Some((base, record)),
                RowKind::History(_) => return None,
            }
        }
        Some(snapshot)
    }

    fn rows(&self) -> impl Iterator<Item = Row> {
        let native = self.native.iter().map(|batch| Row {
            producer: batch.produced.producer,
            base: batch.base,
            end: batch.end,
            kind: RowKind::Native {
                sequence: batch.produced.sequence,
                digest: batch.produced.digest,
            },
        });
        let kafka = self.kafka.iter().map(|batch| Row {
            producer: batch.produced.producer,
            base: batch.base,
            end: batch.end,
            kind: RowKind::Kafka {
                epoch: batch.produced.epoch,
                first: batch.produced.first,
                last: batch.produced.last,
            },
        });
        let history = self.remote.map(|(base, record)| Row {
            producer: ProducerId(0),
            base,
            end: Offset(base.0 + 1),
            kind: RowKind::History(record),
        });
        native.chain(kafka).chain(history)
    }
}

/// The end of each producer's last batch.
fn last_ends(table: &ProducerTable) -> BTreeMap<ProducerId, Offset> {
    let native = table.iter().map(|it| (it.produced.producer, it.end));
    let kafka = table.iter_kafka().map(|it| (it.produced.producer, it.end));
    let mut ends = BTreeMap::new();
    for (producer, end) in native.chain(kafka) {
        ends.insert(producer, end);
    }
    ends
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn both_versions_keep_their_bytes() {
        let history: Vec<u8> = [0, 0].into_iter().chain(1..=77).collect();
        let native = Produced {
            producer: ProducerId(7),
            sequence: 8,
            digest: 9,
        };
        let kafka = KafkaProduced {
            producer: ProducerId(17),
            epoch: 2,
            first: 5,
            last: 6,
        };
        let plain = ProducerSnapshot {
            generation: Generation(3),
            end: Offset(50),
            native: vec![Observed {
                produced: native,
                base: Offset(10),
                end: Offset(12),
            }],
            kafka: vec![KafkaObserved {
                produced: kafka,
                base: Offset(20),
                end: Offset(22),
            }],
            transactions: None,
            remote: None,
        };
        let full = ProducerSnapshot {
            transactions: Some(TransactionTable::default()),
            remote: Some((Offset(40), HistoryRecord::from_value(&history).unwrap())),
            ..plain.clone()
        };
        for (name, snapshot) in [("producers-fxp1", plain), ("producers-fxp3", full)] {
            golden::check(
                name,
                &snapshot,
                &snapshot.encode(),
                ProducerSnapshot::decode,
            );
        }
    }
}
