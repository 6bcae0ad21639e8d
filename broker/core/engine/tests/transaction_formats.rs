//! Feeds damaged control records, records of `_transactions` and snapshots to their parsers.

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use felix_engine::transactions::{
        Participant, ParticipantKind, Record, Transaction, TransactionalId,
    };
    use felix_engine::{Batch, CommitWhen, ProducerSnapshot, ProducerTable, Shard, ShardOptions};
    use felix_model::batch::checksum;
    use felix_model::transaction::{
        Control, IdHash, Outcome, ProducerEpoch, Stamp, Step, set_transactional,
    };
    use felix_model::{
        BatchBuilder, BatchOptions, Generation, Incarnation, Offset, ProducerId, ProducerStamp,
        ShardIndex, TimeMs, patch,
    };
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::{collection, option};

    proptest! {
        #[test]
        fn a_control_record_reads_back(control in control()) {
            prop_assert_eq!(Control::parse(&control.batch(0).unwrap().freeze()), Some(control));
        }

        #[test]
        fn a_damaged_control_record_is_refused_or_read_without_a_panic(
            control in control(),
            damage in damage(),
        ) {
            let bytes = damage.apply(control.batch(0).unwrap().to_vec());
            if let Some(read) = Control::parse(&bytes.into()) {
                prop_assert_eq!(Control::parse(&read.batch(0).unwrap().freeze()), Some(read));
            }
        }

        #[test]
        fn the_record_of_an_id_reads_back(record in record(), tenant in ".{0,9}", id in ".{0,9}") {
            let id = TransactionalId { tenant: tenant.into(), id: id.into() };
            prop_assert_eq!(TransactionalId::read(&id.key()), Ok(id));
            prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
        }

        #[test]
        fn a_damaged_record_of_an_id_is_refused_or_read_without_a_panic(
            record in record(),
            damage in damage(),
        ) {
            let bytes = damage.apply(record.encode());
            if let Ok(id) = TransactionalId::read(&bytes) {
                prop_assert_eq!(&id.key(), &bytes);
            }
            if let Ok(read) = Record::decode(&bytes) {
                prop_assert_eq!(Record::decode(&read.encode()), Ok(read));
            }
        }

        #[test]
        fn a_snapshot_with_transactions_reads_back(snapshot in snapshot()) {
            prop_assert!(snapshot.encode().starts_with(b"FXP3"));
            prop_assert_eq!(ProducerSnapshot::decode(&snapshot.encode()), Some(snapshot));
        }

        #[test]
        fn a_damaged_snapshot_with_a_valid_checksum_is_refused_or_opened_without_a_panic(
            snapshot in snapshot(),
            damage in damage(),
        ) {
            let mut file = snapshot.encode();
            file.truncate(file.len() - 4);
            let mut file = damage.apply(file);
            file.extend(checksum(&file).to_be_bytes());
            if let Some(read) = ProducerSnapshot::decode(&file) {
                let mut table = ProducerTable::new(4);
                read.restore(&mut table);
                let shard = Shard::new(ShardOptions::durable(CommitWhen::Flushed), table);
                let again = ProducerSnapshot::of(&shard).encode();
                prop_assert!(ProducerSnapshot::decode(&again).is_some());
            }
        }
    }

    /// Some bytes to overwrite, and perhaps a place at which to cut.
    #[derive(Clone, Debug)]
    struct Damage(Vec<(Index, u8)>, Option<Index>);

    impl Damage {
        fn apply(&self, mut bytes: Vec<u8>) -> Vec<u8> {
            for (place, byte) in &self.0 {
                *place.get_mut(&mut bytes) = *byte;
            }
            bytes.truncate(self.1.map_or(usize::MAX, |end| end.index(bytes.len())));
            bytes
        }
    }

    fn damage() -> impl Strategy<Value = Damage> {
        let byte = prop_oneof![Just(0), Just(255), any::<u8>()];
        let bytes = collection::vec((any::<Index>(), byte), 0..4);
        (bytes, option::weighted(0.3, any::<Index>())).prop_map(|(bytes, end)| Damage(bytes, end))
    }

    fn stamp() -> impl Strategy<Value = Stamp> {
        any::<(u32, u64)>().prop_map(|(generation, end)| Stamp {
            generation: Generation(generation),
            end: Offset(end),
        })
    }

    fn producer() -> impl Strategy<Value = ProducerEpoch> {
        (0..=ProducerId::MAX.0, 0..=i16::MAX).prop_map(|(id, epoch)| ProducerEpoch {
            id: ProducerId(id),
            epoch,
        })
    }

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![Just(Outcome::Abort), Just(Outcome::Commit)]
    }

    fn control() -> impl Strategy<Value = Control> {
        let begin = any::<([u8; 16], u32)>().prop_map(|(id, timeout_ms)| Step::Begin {
            id: IdHash(id),
            timeout_ms,
        });
        let step = prop_oneof![begin, outcome().prop_map(Step::Marker)];
        (producer(), any::<u32>(), stamp(), stamp(), step).prop_map(|it| Control {
            producer: it.0,
            coordinator: ShardIndex(it.1),
            number: it.2,
            position: it.3,
            step: it.4,
        })
    }

    fn record() -> impl Strategy<Value = Record> {
        let participant = (0..4u16, "[aé]?", 0..2u64, any::<u32>()).prop_map(|it| Participant {
            kind: ParticipantKind::from_number(it.0).unwrap(),
            namespace: "n".into(),
            name: it.1.into(),
            incarnation: Incarnation(it.2),
            shard: ShardIndex(it.3),
        });
        let participants = collection::btree_set(participant, 0..12);
        let outcome = (option::of(outcome()), any::<bool>());
        let transaction = (stamp(), producer(), outcome, participants);
        let transaction = option::of(transaction.prop_map(|it| Transaction {
            number: it.0,
            producer: it.1,
            started: TimeMs(7),
            outcome: it.2.0,
            is_aborted_by_init: it.2 == (Some(Outcome::Abort), true),
            is_one_request: it.2 == (None, true),
            participants: it.3,
        }));
        let producers = (producer(), option::of(producer()));
        (
            producers,
            any::<(u32, u64, Option<u64>)>(),
            stamp(),
            transaction,
        )
            .prop_map(
                |((producer, previous), (timeout_ms, updated, revision), stamp, transaction)| {
                    Record {
                        producer,
                        previous,
                        revision,
                        timeout_ms,
                        updated: TimeMs(updated),
                        stamp,
                        transaction,
                    }
                },
            )
    }

    /// The snapshot of a log with a marker, and then control records and writes of three producers in any order.
    fn snapshot() -> impl Strategy<Value = ProducerSnapshot> {
        let batches = collection::vec((0..3u64, option::weighted(0.6, control())), 0..20);
        (control(), batches).prop_map(|(first, batches)| {
            let marker = Control {
                step: Step::Marker(Outcome::Abort),
                ..first
            };
            let (mut table, mut end) = (ProducerTable::new(4), Offset::ZERO);
            for (id, control) in [(0, Some(marker))].into_iter().chain(batches) {
                let mut bytes = batch(ProducerId(id), control);
                patch(&mut bytes, end, Generation(1));
                (table.transactions).observe(&Batch::from_log(bytes.freeze()).unwrap());
                end = end.plus(1);
            }
            ProducerSnapshot::of_table(&table, Generation(1), end)
        })
    }

    /// A producer's control record, or else its write. All its transactions have one number, so any marker ends them.
    fn batch(id: ProducerId, control: Option<Control>) -> BytesMut {
        if let Some(mut control) = control {
            (control.producer.id, control.coordinator) = (id, ShardIndex::ZERO);
            control.number = Stamp::default();
            return control.batch(0).unwrap();
        }
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id,
                epoch: 0,
                base_sequence: 0,
            }),
            ..BatchOptions::default()
        });
        builder.push(0, None, Some(b"x"), &[]).unwrap();
        let mut bytes = builder.finish().unwrap();
        set_transactional(&mut bytes, true);
        bytes
    }
}
