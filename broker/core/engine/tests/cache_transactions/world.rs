//! Drives a shard with random operations, messages and faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use felix_engine::cache::{
    CacheAnswer, CacheControl, CacheEffect, CacheInput, CacheOp, CacheOptions, CacheRefused,
    CacheShard, CacheTicket, Compaction, Condition, DeleteReply, Fold, LOCK_WAIT_MS,
    TransactionWrite,
};
use felix_engine::keyed::{Change, CounterBound, snapshot};
use felix_engine::{
    AppendRefused, CommitWhen, Effect, Input, ProducerTable, Shard, ShardOptions, WriteFailure,
};
use felix_model::forms::{Keyed, TransactionRecord};
use felix_model::transaction::{Control, IdHash, Outcome, ProducerEpoch, Stamp, Step};
use felix_model::{Generation, Offset, ProducerId, Record, ShardIndex, TimeMs};

use super::model::{Transaction, adds, uses_entry};

const STEPS: u64 = 500;
const PRODUCERS: u64 = 4;
const GRACE_MS: u64 = 50;

pub(super) enum Asked {
    Plain { op: CacheOp, step: u64, at: u64 },
    Begin(usize),
    Marker(usize),
}

pub(super) struct World {
    dice: u64,
    pub(super) now: u64,
    pub(super) step: u64,
    pub(super) cache: CacheShard,
    log: Vec<Record>,
    pub(super) in_flight: VecDeque<Vec<Record>>,
    snapshot: Option<Vec<u8>>,
    pub(super) asked: BTreeMap<u64, Asked>,
    /// Numbers tickets, values and the coordinators' positions.
    serial: u64,
    pub(super) transactions: Vec<Transaction>,
    /// The model's values and expiry times. Each value is unique.
    pub(super) entries: BTreeMap<Bytes, (Bytes, Option<u64>)>,
    pub(super) sums: BTreeMap<Bytes, i64>,
    /// The offset at which each value was last written.
    pub(super) versions: BTreeMap<Bytes, Offset>,
    pub(super) seen: BTreeSet<&'static str>,
}

fn open(end: Offset, fold: Fold) -> CacheShard {
    let mut shard = ShardOptions::durable(CommitWhen::Written);
    shard.end = end;
    let options = CacheOptions {
        tombstone_grace_ms: GRACE_MS,
        ..CacheOptions::default()
    };
    CacheShard::new(Shard::new(shard, ProducerTable::new(0)), options, fold)
}

pub(super) fn empty() -> Fold {
    Fold::new(CacheOptions::default().once)
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            dice: seed,
            now: 1_000,
            step: 0,
            cache: open(Offset::ZERO, empty()),
            log: Vec::new(),
            in_flight: VecDeque::new(),
            snapshot: None,
            asked: BTreeMap::new(),
            serial: 0,
            transactions: Vec::new(),
            entries: BTreeMap::new(),
            sums: BTreeMap::new(),
            versions: BTreeMap::new(),
            seen: BTreeSet::new(),
        }
    }

    fn roll(&mut self, sides: u64) -> u64 {
        self.dice = (self.dice.wrapping_mul(0x5851_f42d_4c95_7f2d)).wrapping_add(1);
        (self.dice >> 33) % sides
    }

    fn next(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn position(&mut self) -> Stamp {
        Stamp {
            generation: Generation(1),
            end: Offset(self.next()),
        }
    }

    fn key(&mut self) -> Bytes {
        format!("k{}", self.roll(6)).into()
    }

    fn value(&mut self) -> Bytes {
        format!("v{}", self.next()).into()
    }

    fn delta(&mut self) -> i64 {
        match self.roll(8) {
            0 => i64::MAX / 2 + 1,
            1 => i64::MIN / 2 - 1,
            delta => delta as i64 - 4,
        }
    }

    pub(super) fn ask(&mut self, op: CacheOp) {
        let (ticket, step, at) = (self.next(), self.step, self.now);
        let input = CacheInput::Ops(vec![(CacheTicket(ticket), op.clone())]);
        self.asked.insert(ticket, Asked::Plain { op, step, at });
        self.handle(input);
    }

    fn random_op(&mut self) -> CacheOp {
        let key = self.key();
        match self.roll(10) {
            0 | 1 => CacheOp::Put {
                key,
                value: self.value(),
                ttl_ms: None,
                condition: None,
                numbered: None,
            },
            2 => CacheOp::Delete {
                key,
                version: None,
                tell: DeleteReply::Done,
                numbered: None,
            },
            3 | 4 => CacheOp::Add {
                key,
                delta: self.delta(),
                id: None,
                ttl_ms: None,
                numbered: None,
            },
            5 => CacheOp::DeleteCounter {
                key,
                numbered: None,
            },
            6 => CacheOp::Sum { key },
            7 => CacheOp::List {
                prefix: key,
                after: None,
                limit: 9,
                value_bytes: 0,
            },
            _ => CacheOp::Get { key },
        }
    }

    fn random_write(&mut self) -> TransactionWrite {
        let key = self.key();
        let sum = self.sums.get(&key).copied().unwrap_or(0);
        let change = match self.roll(10) {
            7 => Change::Bound(CounterBound::Is(sum)),
            8 => Change::Bound(CounterBound::AtLeast(sum.saturating_add(self.delta()))),
            9 => Change::Bound(CounterBound::AtMost(sum.saturating_add(self.delta()))),
            0 | 1 => Change::Put {
                value: self.value(),
                ttl_ms: (self.roll(3) == 0).then_some(30),
            },
            2 => Change::Delete,
            3 | 4 => Change::Check,
            _ => Change::Add {
                delta: self.delta(),
                ttl_ms: None,
            },
        };
        let current = self.version(&key);
        let condition = match self.roll(8) {
            _ if adds(&change) => None,
            0 => Some(Condition::Absent),
            1..5 => Some(current.map_or(Condition::Absent, Condition::Version)),
            _ => None,
        };
        TransactionWrite {
            key,
            change,
            condition,
        }
    }

    pub(super) fn begin(&mut self, producer: u64, writes: Vec<TransactionWrite>) -> usize {
        let number = self.position();
        let begin = Control {
            producer: ProducerEpoch {
                id: ProducerId(producer + 1),
                epoch: 0,
            },
            coordinator: ShardIndex((producer % 2) as u32),
            number,
            position: number,
            step: Step::Begin {
                id: IdHash([0; 16]),
                timeout_ms: 1_000,
            },
        };
        self.transactions.push(Transaction {
            begin,
            writes,
            marker: None,
            prepared: None,
            is_finished: false,
        });
        let index = self.transactions.len() - 1;
        self.send_begin(index);
        index
    }

    fn send(&mut self, asked: Asked, control: Control, writes: Vec<TransactionWrite>) {
        let ticket = CacheTicket(self.next());
        self.asked.insert(ticket.0, asked);
        self.handle(CacheInput::Control(Box::new(CacheControl {
            ticket,
            control,
            writes,
        })));
    }

    fn send_begin(&mut self, index: usize) {
        let Transaction { begin, writes, .. } = &self.transactions[index];
        self.send(Asked::Begin(index), *begin, writes.clone());
    }

    /// Sends a transaction's marker. It gets this outcome unless it is decided already.
    pub(super) fn end(&mut self, index: usize, outcome: Outcome) {
        let position = self.position();
        let transaction = &mut self.transactions[index];
        let marker = *transaction.marker.get_or_insert(Control {
            position,
            step: Step::Marker(outcome),
            ..transaction.begin
        });
        self.send(Asked::Marker(index), marker, Vec::new());
    }

    /// Takes one producer's transaction a step further, as its coordinator would.
    fn coordinate(&mut self) {
        let producer = self.roll(PRODUCERS);
        let is_its = |it: &Transaction| it.begin.producer.id.0 == producer + 1;
        let open = (self.transactions.iter()).rposition(|it| is_its(it) && !it.is_finished);
        let Some(index) = open else {
            let writes = (0..=self.roll(3)).map(|_| self.random_write()).collect();
            self.begin(producer, writes);
            return;
        };
        let commits = self.roll(4) > 0 && self.transactions[index].prepared.is_some();
        self.end(
            index,
            if commits {
                Outcome::Commit
            } else {
                Outcome::Abort
            },
        );
    }

    /// Delivers a copy of a recent message.
    fn repeat(&mut self) {
        let back = 1 + self.roll(12) as usize;
        let Some(index) = self.transactions.len().checked_sub(back) else {
            return;
        };
        match self.roll(2) == 0 && self.transactions[index].marker.is_some() {
            true => self.end(index, Outcome::Abort),
            false => self.send_begin(index),
        }
    }

    pub(super) fn handle(&mut self, input: CacheInput) {
        let mut effects = Vec::new();
        self.cache.handle(TimeMs(self.now), input, &mut effects);
        for effect in effects {
            match effect {
                CacheEffect::Log(Effect::Write { batch, .. }) => {
                    self.written(batch.log().unwrap());
                }
                CacheEffect::Log(_) => {}
                CacheEffect::Answer { ticket, outcome } => {
                    match (self.asked.remove(&ticket.0).unwrap(), outcome) {
                        (Asked::Begin(_), Err(CacheRefused::Append(why))) => {
                            self.note(why == AppendRefused::LateBegin, "late begin");
                        }
                        (_, Err(CacheRefused::Append(why))) => assert!(
                            matches!(
                                why,
                                AppendRefused::StorageFull | AppendRefused::Closed { .. }
                            ),
                            "{why}"
                        ),
                        (Asked::Plain { at, .. }, Err(CacheRefused::Locked)) => {
                            assert!(self.now >= at + LOCK_WAIT_MS && self.locking().count() > 0);
                            self.note(true, "timeout");
                        }
                        (Asked::Plain { op, step, .. }, outcome) => {
                            self.plain_answered(op, step, outcome);
                        }
                        (Asked::Begin(index), Ok(CacheAnswer::Transaction(rejection))) => {
                            self.begin_answered(index, rejection.map(|it| it.kind));
                        }
                        (Asked::Marker(index), Ok(CacheAnswer::Transaction(None))) => {
                            self.marker_answered(index);
                        }
                        (_, other) => panic!("{other:?}"),
                    }
                }
            }
        }
    }

    fn commit(&mut self) {
        if let Some(records) = self.in_flight.pop_front() {
            let end = records.last().unwrap().offset.plus(1);
            self.log.extend(records);
            self.handle(CacheInput::Log(Input::Written { end }));
        }
    }

    pub(super) fn commit_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.commit();
        }
    }

    /// Fails some of the newest batches, as a full disk does.
    fn fail(&mut self) {
        let kept = self.roll(self.in_flight.len() as u64 + 1) as usize;
        if let Some(first) = self.in_flight.split_off(kept).front() {
            let (from, why) = (first[0].offset, WriteFailure::Full);
            self.handle(CacheInput::Log(Input::WriteFailed { from, why }));
        }
    }

    /// Time passes only while no write is in flight, so that the model knows when each write was made.
    fn pass(&mut self, ms: u64) {
        self.commit_all();
        self.now += ms;
        let before = self.in_flight.len();
        self.handle(CacheInput::Expire);
        for record in self.in_flight.iter().skip(before).flatten() {
            let key = record.key.as_ref().unwrap();
            let is_locked = self.locking().any(|it| it.touches(key, uses_entry));
            assert!(!is_locked, "a locked key expired");
        }
    }

    fn save(&mut self) {
        let mut writer = snapshot::Writer::default();
        let mut out = snapshot::head(self.cache.shard().committed());
        out.extend(writer.intents(&self.cache.intents().encode()));
        out.extend(writer.entries(self.cache.walk(b"", None)));
        out.extend(writer.sums(self.cache.counters(None)));
        out.extend(writer.end());
        self.snapshot = Some(out);
    }

    fn compact(&mut self) {
        self.save();
        let (cache, now, mut pass) = (&self.cache, TimeMs(self.now), Compaction::default());
        self.log.retain(|record| {
            let (offset, time) = (record.offset, TimeMs(record.timestamp_ms as u64));
            if record.key.is_some() {
                return pass.keeps(cache, &Keyed::read(record).unwrap(), offset, time, now);
            }
            let control = TransactionRecord::read(record).unwrap().control;
            cache.keeps_control(&control, offset, time, now)
        });
    }

    /// Loses the batches in flight, and recovers with or without the snapshot.
    fn crash(&mut self) {
        self.in_flight.clear();
        self.asked.clear();
        let uses_snapshot = self.roll(2) == 0;
        let saved = self.snapshot.as_deref().filter(|_| uses_snapshot);
        let mut fold = saved.map_or_else(empty, |mut bytes| {
            let loaded = snapshot::read(&mut bytes).unwrap();
            Fold::from_snapshot(loaded, CacheOptions::default().once)
        });
        let from = fold.covered();
        for record in self.log.iter().filter(|record| record.offset >= from) {
            fold.observe(record).unwrap();
        }
        self.cache = open(self.cache.shard().committed(), fold);
        self.note(self.locking().count() > 0, "crash with locks");
    }

    pub(super) fn run(&mut self) {
        for step in 1..=STEPS {
            self.step = step;
            match self.roll(100) {
                0..25 => self.coordinate(),
                25..45 => {
                    let op = self.random_op();
                    self.ask(op);
                }
                45..52 => self.repeat(),
                52..54 => self.fail(),
                54..56 => self.crash(),
                56..58 => self.save(),
                58..60 => self.compact(),
                60..65 => self.pass(20),
                65 => self.pass(LOCK_WAIT_MS),
                _ => self.commit(),
            }
            self.check();
        }
        for index in 0..self.transactions.len() {
            self.end(index, Outcome::Abort);
        }
        self.pass(0);
        self.pass(GRACE_MS);
        self.commit_all();
        self.compact();
        self.check();
        assert!(self.asked.is_empty(), "an operation was never answered");
        let left = self.log.iter().filter(|record| record.key.is_none());
        assert_eq!(left.count(), 2, "only each coordinator's fence stays");
    }
}
