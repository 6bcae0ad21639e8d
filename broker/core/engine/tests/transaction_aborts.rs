//! Tests how a table moves its aborted transactions to files, and how those are rebuilt.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use felix_engine::transactions::{
    AbortBlock, AbortList, AbortReplay, BLOCK_ABORTS, TransactionTable, Writer,
};
use felix_engine::{
    AckWhen, Append, Batch, CommitWhen, Draft, Input, ProducerTable, Shard, ShardOptions, Ticket,
};
use felix_model::transaction::{
    Control, IdHash, Outcome, ProducerEpoch, Stamp, Step, set_transactional,
};
use felix_model::{
    BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, ProducerId, ProducerStamp,
    ShardIndex, TimeMs, patch,
};

/// A log with one offset in each batch, and a table that has archived all it can.
#[derive(Default)]
struct History {
    log: Vec<Bytes>,
    table: TransactionTable,
    files: BTreeMap<AbortBlock, AbortList>,
    open: BTreeMap<u64, Vec<Offset>>,
    aborted: BTreeSet<Offset>,
}

impl History {
    /// Three blocks of aborts by interleaved producers. The transactions of producers 8 and 9 span several.
    fn long() -> Self {
        let mut history = Self::default();
        (1..=9).for_each(|producer| history.begin(producer));
        for step in 0..5 * BLOCK_ABORTS as u64 {
            if step % 1000 == 0 {
                history.write(8);
                history.write(9);
            }
            if step == 3 * BLOCK_ABORTS as u64 {
                history.end(8, Outcome::Abort);
                history.begin(8);
            }
            let producer = 1 + step * step % 7;
            history.write(producer);
            match step % 3 {
                0 => history.end(producer, Outcome::Commit),
                _ => history.end(producer, Outcome::Abort),
            }
            history.begin(producer);
        }
        (1..=9).for_each(|producer| history.end(producer, Outcome::Commit));
        assert_eq!(history.files.len(), 3);
        history
    }

    fn append(&mut self, mut batch: BytesMut) -> Offset {
        let offset = Offset(self.log.len() as u64);
        patch(&mut batch, offset, Generation(1));
        let batch = batch.freeze();
        self.table.observe(&Batch::from_log(batch.clone()).unwrap());
        self.log.push(batch);
        if let Some(list) = self.table.aborts_to_archive() {
            let block = list.block();
            self.table.archive_aborts(block);
            let read = AbortList::decode(block, &list.encode());
            self.files.insert(block, read.unwrap());
        }
        offset
    }

    fn begin(&mut self, producer: u64) {
        let (id, timeout_ms) = (IdHash([0; 16]), 1);
        self.append(control(producer, Step::Begin { id, timeout_ms }));
    }

    fn write(&mut self, producer: u64) {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id: ProducerId(producer),
                epoch: 0,
                base_sequence: 0,
            }),
            ..BatchOptions::default()
        });
        builder.push(0, None, Some(b"x"), &[]).unwrap();
        let mut batch = builder.finish().unwrap();
        set_transactional(&mut batch, true);
        let offset = self.append(batch);
        self.open.entry(producer).or_default().push(offset);
    }

    fn end(&mut self, producer: u64, outcome: Outcome) {
        self.append(control(producer, Step::Marker(outcome)));
        let written = self.open.remove(&producer).unwrap_or_default();
        if outcome == Outcome::Abort {
            self.aborted.extend(written);
        }
    }

    /// Rebuilds every file from the control records at `start` and later.
    fn rebuild(&mut self, start: Offset) {
        for (block, list) in &mut self.files {
            let mut replay = AbortReplay::new(*block);
            for batch in self.log.iter().skip(start.0 as usize) {
                let header = BatchHeader::parse(batch).unwrap();
                if header.is_control() && block.offsets().contains(&header.base()) {
                    replay.observe(&header, batch);
                }
            }
            *list = replay.finish();
        }
    }

    /// The first batch at `start` or later that the table and the files misjudge.
    fn misjudged(&self, start: Offset) -> Option<Offset> {
        let aborts = self.table.aborts();
        let later = self.log.iter().skip(start.0 as usize);
        let mut headers = later.map(|batch| BatchHeader::parse(batch).unwrap());
        let wrong = headers.find(|header| {
            let blocks = aborts.blocks_over(header.base());
            let mut lists = blocks.map(|block| self.files.get(&block).unwrap());
            let is_aborted = aborts.is_recent(header) || lists.any(|list| list.contains(header));
            is_aborted != self.aborted.contains(&header.base())
        });
        wrong.map(|header| header.base())
    }
}

fn control(producer: u64, step: Step) -> BytesMut {
    let control = Control {
        producer: ProducerEpoch {
            id: ProducerId(producer),
            epoch: 0,
        },
        coordinator: ShardIndex::ZERO,
        number: Stamp::default(),
        position: Stamp::default(),
        step,
    };
    control.batch(0).unwrap()
}

/// The append that writes a batch of producer 1.
fn draft(batch: &Bytes) -> Draft {
    if let Some(control) = Control::parse(batch) {
        return Draft::from_control(&control, TimeMs::ZERO).unwrap();
    }
    let writer = Writer {
        producer: ProducerEpoch {
            id: ProducerId(1),
            epoch: 0,
        },
        id: IdHash([0; 16]),
        number: None,
    };
    let draft = Draft::from_log(BytesMut::from(&batch[..])).unwrap();
    draft.in_transaction(writer)
}

#[test]
fn a_snapshot_holds_less_than_one_block_of_aborts_and_finds_the_others_in_files() {
    let (mut history, mut snapshot) = (History::long(), Vec::new());
    history.table.put(&mut snapshot);
    assert!(snapshot.len() < 24 * BLOCK_ABORTS, "{}", snapshot.len());
    let read = TransactionTable::read(&mut snapshot.as_slice()).unwrap();
    assert_eq!(read.aborts(), history.table.aborts());
    history.table = read;
    assert_eq!(history.misjudged(Offset::ZERO), None);
}

#[test]
fn files_are_rebuilt_from_control_records_even_after_retention() {
    let mut history = History::long();
    for start in [0, 5, 20_001, 50_000].map(Offset) {
        history.table.forget_aborted(start);
        history.rebuild(start);
        assert_eq!(history.misjudged(start), None, "from {start}");
    }
    assert_eq!(history.table.aborts().blocks().count(), 2);
}

#[test]
fn a_damaged_file_and_the_file_of_another_block_are_refused() {
    let history = History::long();
    let (block, list) = history.files.first_key_value().unwrap();
    let (_, other) = history.files.last_key_value().unwrap();
    assert_eq!(AbortList::decode(*block, &other.encode()), None);
    let file = list.encode();
    for place in (0..60).chain(file.len() - 30..file.len()) {
        let mut flipped = file.clone();
        *flipped.get_mut(place).unwrap() ^= 1;
        assert_eq!(AbortList::decode(*block, &flipped), None);
        assert_eq!(AbortList::decode(*block, file.get(..place).unwrap()), None);
    }
}

#[test]
fn a_shard_archives_no_abort_whose_batches_it_has_in_memory() {
    let mut history = History::default();
    for _ in 0..BLOCK_ABORTS {
        history.begin(1);
        history.write(1);
        history.end(1, Outcome::Abort);
    }
    for (window_bytes, is_archived) in [(u64::MAX, false), (0, true)] {
        let mut options = ShardOptions::durable(CommitWhen::Flushed);
        options.limits.window_bytes = window_bytes;
        let mut shard = Shard::new(options, ProducerTable::new(1));
        // The window always holds the newest batch, so begin one more transaction.
        let last = history.log.first().unwrap();
        for batch in history.log.iter().chain([last]) {
            let append = Append {
                ticket: Ticket(0),
                batch: draft(batch),
                expected: None,
                producer: None,
                ack: AckWhen::Never,
            };
            shard.handle(TimeMs::ZERO, Input::Append(append), &mut Vec::new());
            let end = shard.end();
            shard.handle(TimeMs::ZERO, Input::Flushed { end }, &mut Vec::new());
        }
        assert_eq!(shard.committed(), Offset(history.log.len() as u64 + 1));
        assert_eq!(shard.aborts_to_archive().is_some(), is_archived);
    }
}
