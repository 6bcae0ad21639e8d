//! Snapshots of the table of idempotent producers.

use felix_engine::{
    CommitWhen, KafkaObserved, KafkaProduced, Observed, Produced, ProducerSnapshot, ProducerTable,
    Shard, ShardOptions,
};
use felix_model::batch::checksum;
use felix_model::{Offset, ProducerId};

#[test]
fn a_snapshot_restores_the_committed_batches_of_both_kinds_of_producers() {
    let snapshot = ProducerSnapshot::decode(&file()).unwrap();
    let mut restored = ProducerTable::new(4);
    snapshot.restore(&mut restored);
    assert_eq!(snapshot.end, Offset(12));
    assert_eq!(format!("{restored:?}"), format!("{:?}", table(6)));
}

#[test]
fn a_damaged_snapshot_is_refused_and_no_bytes_cause_a_panic() {
    let file = file();
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert_eq!(ProducerSnapshot::decode(&damaged), None, "byte {at}");
        damaged.truncate(at + 1);
        damaged.extend(checksum(&damaged).to_be_bytes());
        if let Some(snapshot) = ProducerSnapshot::decode(&damaged) {
            assert_eq!(snapshot.encode().len(), damaged.len());
        }
    }
}

/// The snapshot of a shard in which each of eight rounds has appended, and the first six are committed.
fn file() -> Vec<u8> {
    let mut options = ShardOptions::durable(CommitWhen::Written);
    options.end = Offset(12);
    ProducerSnapshot::of(&Shard::new(options, table(8))).encode()
}

/// In each round one of two native producers and one of two Kafka producers sends a record.
fn table(rounds: u8) -> ProducerTable {
    let mut table = ProducerTable::new(4);
    for round in 0..rounds {
        let (id, sequence, base) = (
            u64::from(round % 2),
            round / 2,
            Offset(u64::from(round) * 2),
        );
        let produced = Produced {
            producer: ProducerId(id),
            sequence: sequence.into(),
            digest: base.0 + 99,
        };
        table.observe(Observed {
            produced,
            base,
            end: base.plus(1),
        });
        let produced = KafkaProduced {
            producer: ProducerId(id + 2),
            epoch: 3,
            first: sequence.into(),
            last: sequence.into(),
        };
        table.observe_kafka(KafkaObserved {
            produced,
            base: base.plus(1),
            end: base.plus(2),
        });
    }
    table
}
