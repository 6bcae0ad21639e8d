//! Checks that numbered writes take effect once, while attempts are delayed and answers are lost, and while the shard
//! fails, restarts, compacts its log and forgets series.
//!
//! Every write leaves a trace that no other write leaves. The checker compares each answer with the traces in the log.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use felix_engine::cache::{
    CacheAnswer, CacheEffect, CacheInput, CacheOp, CacheOptions, CacheRefused, CacheShard,
    CacheTicket, Compaction, Condition, DeleteReply, Fold, Numbered,
};
use felix_engine::keyed::{SeriesBounds, snapshot};
use felix_engine::{
    CommitWhen, Effect, Input, Overflow, ProducerTable, Shard, ShardOptions, WriteFailure,
};
use felix_model::forms::{Keyed, RememberedWrite, SeriesRecord, WriteId};
use felix_model::{Offset, Record, Records, TimeMs};

const SEEDS: u64 = 150;
const STEPS: u64 = 500;
const CLIENTS: u64 = 4;
const SLOTS: u64 = 2;
const START: TimeMs = TimeMs(1_000_000);

type Outcome = Result<CacheAnswer, CacheRefused>;

/// A fault that the checker must catch.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Twin {
    Sound,
    /// Repeats do not say that they are repeats, so a late first attempt can overturn their answers.
    UnmarkedRepeats,
    /// The snapshot leaves out the series.
    SnapshotWithoutSeries,
    /// The snapshot leaves out the horizon, so a forgotten write looks new.
    SnapshotWithoutHorizon,
    /// Compaction drops the checkpoints of series.
    CompactionWithoutCheckpoints,
    /// Compaction drops the values that deletes have returned.
    CompactionWithoutRemovedValues,
}

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (self.0 >> 33) % sides
    }
}

/// One write of a client.
struct Write {
    op: CacheOp,
    attempts: u32,
    /// The first answer that reached the client.
    answer: Option<Outcome>,
    /// The committed records that the write made, each with the entry or sum that it replaced.
    effects: Vec<Applied>,
}

#[derive(Debug)]
struct Applied {
    offset: Offset,
    replaced: Option<Offset>,
    sum: Option<i64>,
}

struct World {
    twin: Twin,
    dice: Dice,
    now: TimeMs,
    options: CacheOptions,
    cache: CacheShard,
    log: BTreeMap<Offset, Record>,
    /// The first offset and the end of each batch that is not committed.
    in_flight: VecDeque<std::ops::Range<Offset>>,
    /// The writes, by their sequences.
    writes: BTreeMap<u64, Write>,
    /// The sequence of the write for which each series and slot waits.
    waiting: BTreeMap<(u64, u16), u64>,
    /// Attempts on their way to the shard.
    network: Vec<CacheOp>,
    /// The attempts that the shard has not answered, by their tickets.
    tickets: BTreeMap<u64, Numbered>,
    next_ticket: u64,
    /// The committed version of each entry and sum of each counter.
    versions: BTreeMap<Bytes, Offset>,
    sums: BTreeMap<Bytes, i64>,
    faults: Vec<String>,
    repeats_recognised: u64,
    outcomes_unknown: u64,
}

fn open(options: CacheOptions, end: Offset, fold: Fold) -> CacheShard {
    let mut shard = ShardOptions::durable(CommitWhen::Written);
    shard.end = end;
    CacheShard::new(Shard::new(shard, ProducerTable::new(0)), options, fold)
}

impl World {
    fn run(seed: u64, twin: Twin, slots_max: usize) -> Self {
        let options = CacheOptions {
            tombstone_grace_ms: 0,
            series: SeriesBounds {
                slots_max,
                ..SeriesBounds::default()
            },
            ..CacheOptions::default()
        };
        let mut world = Self {
            twin,
            dice: Dice(seed),
            now: START,
            options,
            cache: open(options, Offset::ZERO, Fold::new(options.once)),
            log: BTreeMap::new(),
            in_flight: VecDeque::new(),
            writes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            network: Vec::new(),
            tickets: BTreeMap::new(),
            next_ticket: 0,
            versions: BTreeMap::new(),
            sums: BTreeMap::new(),
            faults: Vec::new(),
            repeats_recognised: 0,
            outcomes_unknown: 0,
        };
        for _ in 0..STEPS {
            world.now = world.now.plus(1);
            match world.dice.roll(32) {
                0 => world.fail(),
                1 | 2 => world.restart(),
                3 | 4 => world.compact(),
                5..=13 => world.commit(),
                14..=20 => world.deliver(),
                _ => world.send(),
            }
        }
        while !(world.network.is_empty() && world.in_flight.is_empty()) {
            world.deliver();
            world.commit();
        }
        world.check();
        world
    }

    /// Repeats the write of a random slot, or starts one there.
    fn send(&mut self) {
        let series = self.dice.roll(CLIENTS);
        let slot = self.dice.roll(SLOTS) as u16;
        let gives_up = self.dice.roll(10) == 0;
        let waiting = self.waiting.get(&(series, slot)).filter(|_| !gives_up);
        let sequence = waiting.copied().unwrap_or(self.now.0 * 1000);
        self.waiting.insert((series, slot), sequence);
        let op = self.random_op(WriteId {
            series,
            owner: 7,
            slot,
            sequence,
        });
        let write = self.writes.entry(sequence).or_insert(Write {
            op,
            attempts: 0,
            answer: None,
            effects: Vec::new(),
        });
        let mut attempt = write.op.clone();
        attempt.numbered_mut().unwrap().is_repeat = write.attempts > 0;
        write.attempts += 1;
        self.network.push(attempt);
    }

    fn random_op(&mut self, id: WriteId) -> CacheOp {
        let is_repeat = false;
        let numbered = Some(Numbered {
            id,
            is_repeat,
            follows: None,
        });
        let key = Bytes::from(format!("k{}", self.dice.roll(2)));
        match self.dice.roll(8) {
            kind @ 0..=2 => CacheOp::Put {
                key,
                value: Bytes::from_static(b"value"),
                ttl_ms: None,
                condition: (kind > 0).then_some(Condition::Absent),
                numbered,
            },
            kind @ 3..=4 => CacheOp::Delete {
                version: self.versions.get(&key).copied().filter(|_| kind == 3),
                key,
                tell: DeleteReply::Removed,
                numbered,
            },
            5 => CacheOp::DeleteCounter { key, numbered },
            _ => CacheOp::Add {
                key,
                delta: 1,
                id: None,
                ttl_ms: None,
                numbered,
            },
        }
    }

    /// Gives the shard some of the attempts, in any order.
    fn deliver(&mut self) {
        let mut ops = Vec::new();
        for _ in 0..(1 + self.dice.roll(2)).min(self.network.len() as u64) {
            let index = self.dice.roll(self.network.len() as u64);
            let mut op = self.network.swap_remove(index as usize);
            let numbered = op.numbered_mut().unwrap();
            self.next_ticket += 1;
            self.tickets.insert(self.next_ticket, *numbered);
            numbered.is_repeat &= self.twin != Twin::UnmarkedRepeats;
            ops.push((CacheTicket(self.next_ticket), op));
        }
        self.handle(CacheInput::Ops(ops));
    }

    fn handle(&mut self, input: CacheInput) {
        let mut effects = Vec::new();
        self.cache.handle(self.now, input, &mut effects);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<CacheEffect>) {
        for effect in effects {
            match effect {
                CacheEffect::Log(Effect::Write { batch, end }) => {
                    self.in_flight.push_back(batch.base..end);
                    let records = Records::new(batch.log().unwrap()).unwrap();
                    let records = records.map(Result::unwrap);
                    self.log.extend(records.map(|it| (it.offset, it)));
                }
                CacheEffect::Log(_) => {}
                CacheEffect::Answer { ticket, outcome } => self.receive(ticket, outcome),
            }
        }
    }

    fn receive(&mut self, ticket: CacheTicket, outcome: Outcome) {
        let Numbered { id, is_repeat, .. } = self.tickets.remove(&ticket.0).unwrap();
        let write = self.writes.get_mut(&id.sequence).unwrap();
        // A client stops listening to a first attempt before it repeats it.
        let is_heard = is_repeat || write.attempts == 1;
        let is_awaited = self.waiting.get(&(id.series, id.slot)) == Some(&id.sequence);
        let is_lost = self.dice.roll(3) == 0 || matches!(outcome, Err(CacheRefused::Append(_)));
        if !is_heard || !is_awaited || is_lost {
            return;
        }
        self.waiting.remove(&(id.series, id.slot));
        if let Ok(CacheAnswer::Deleted(Some(removed))) = &outcome
            && removed.value.is_none()
            && !self.log.contains_key(&removed.version)
        {
            self.faults
                .push(format!("{id:?} cannot read the value that it removed"));
        }
        match outcome {
            Err(CacheRefused::SeriesUnknown { .. }) => self.outcomes_unknown += 1,
            outcome => write.answer = Some(outcome),
        }
        self.repeats_recognised += u64::from(is_repeat && write.answer.is_some());
    }

    fn commit(&mut self) {
        if let Some(end) = self.note_oldest_batch() {
            self.handle(CacheInput::Log(Input::Written { end }));
        }
    }

    /// Records the effects of the oldest batch in flight, and returns its end.
    fn note_oldest_batch(&mut self) -> Option<Offset> {
        let offsets = self.in_flight.pop_front()?;
        let end = offsets.end;
        for (&offset, record) in self.log.range(offsets) {
            let Ok(form) = Keyed::read(record) else {
                continue;
            };
            let (replaced, sum) = match form {
                Keyed::Put { key, .. } => (self.versions.insert(key, offset), None),
                Keyed::Delete { key } => (self.versions.remove(&key), None),
                Keyed::Add { key, delta, .. } => {
                    let sum = self.sums.entry(key).or_default();
                    *sum += delta;
                    (None, Some(*sum))
                }
                Keyed::DeleteCounter { key } => (None, self.sums.remove(&key)),
                Keyed::Checkpoint { .. } => continue,
            };
            let id = RememberedWrite::of(record).unwrap().unwrap().id;
            let write = self.writes.get_mut(&id.sequence).unwrap();
            write.effects.push(Applied {
                offset,
                replaced,
                sum,
            });
        }
        Some(end)
    }

    /// Loses the batches in flight, and returns where they began.
    fn lose_batches(&mut self) -> Option<Offset> {
        let from = self.in_flight.front()?.start;
        self.in_flight.clear();
        self.log.split_off(&from);
        Some(from)
    }

    fn fail(&mut self) {
        if let Some(from) = self.lose_batches() {
            let why = WriteFailure::Full;
            self.handle(CacheInput::Log(Input::WriteFailed { from, why }));
        }
    }

    /// Starts a new leader that has some of the batches in flight, from a snapshot or from the log alone.
    fn restart(&mut self) {
        let mut fold = match self.dice.roll(2) {
            0 => Fold::from_snapshot(self.snapshot(), self.options.once),
            _ => Fold::new(self.options.once),
        };
        for _ in 0..self.dice.roll(3) {
            self.note_oldest_batch();
        }
        let end = self.lose_batches();
        let end = end.unwrap_or_else(|| self.cache.shard().end());
        for (_, record) in self.log.range(fold.covered()..) {
            fold.observe(record).unwrap();
        }
        self.tickets.clear();
        self.cache = open(self.options, end, fold);
    }

    fn snapshot(&self) -> snapshot::Loaded {
        let mut writer = snapshot::Writer::default();
        let mut file = snapshot::head(self.cache.shard().committed());
        file.extend(writer.entries(self.cache.walk(b"", None)));
        file.extend(writer.sums(self.cache.counters(None)));
        for mut record in self.cache.series() {
            if self.twin == Twin::SnapshotWithoutHorizon {
                record.horizon = 0;
            }
            if self.twin != Twin::SnapshotWithoutSeries {
                file.extend(writer.series(&record));
            }
        }
        file.extend(writer.end());
        snapshot::read(&mut file.as_slice()).unwrap()
    }

    /// Compacts the log. The checkpoints may or may not be committed by then.
    fn compact(&mut self) {
        let mut effects = Vec::new();
        let committed = self.cache.shard().committed();
        self.cache
            .checkpoint(self.now, committed, None, &mut effects);
        self.cache.checkpoint_series(self.now, &mut effects);
        self.perform(effects);
        for _ in 0..self.dice.roll(8) {
            self.commit();
        }
        let mut pass = match self.twin == Twin::CompactionWithoutRemovedValues {
            true => Compaction::default(),
            false => Compaction::keeping_removed_values(self.now),
        };
        let committed = self.cache.shard().committed();
        self.log.retain(|&offset, record| {
            if SeriesRecord::is_form_of(record) {
                let is_dropped =
                    self.twin == Twin::CompactionWithoutCheckpoints && offset < committed;
                return self.cache.keeps_series(offset) && !is_dropped;
            }
            let time = TimeMs(record.timestamp_ms as u64);
            pass.keeps(
                &self.cache,
                &Keyed::read(record).unwrap(),
                offset,
                time,
                self.now,
            )
        });
    }

    fn check(&mut self) {
        for Write {
            op,
            answer,
            effects,
            ..
        } in self.writes.values()
        {
            let is_right = match (answer, effects.as_slice()) {
                (None, [] | [_]) => true,
                (Some(Ok(CacheAnswer::Put { version })), [effect]) => *version == effect.offset,
                (Some(Ok(CacheAnswer::Deleted(Some(removed)))), [effect]) => {
                    Some(removed.version) == effect.replaced
                }
                (Some(Ok(CacheAnswer::Sum { sum, .. })), [effect]) => *sum == effect.sum,
                (Some(Ok(unchanged)), []) => matches!(
                    unchanged,
                    CacheAnswer::Unmet { .. }
                        | CacheAnswer::Deleted(None)
                        | CacheAnswer::Sum { sum: None, .. }
                ),
                _ => false,
            };
            if !is_right {
                self.faults
                    .push(format!("{op:?} got {answer:?}, and did {effects:?}"));
            }
        }
        let entries = self.cache.walk(b"", None);
        let versions = entries.map(|(key, entry)| (Bytes::copy_from_slice(key), entry.offset));
        if versions.collect::<BTreeMap<_, _>>() != self.versions {
            self.faults
                .push("the entries differ from the log's".to_owned());
        }
    }
}

/// Room for every series, and for about half of them.
const ROOMY: usize = 1000;
const TIGHT: usize = 14;

#[test]
fn every_write_takes_effect_once_and_gets_the_answer_of_that_effect() {
    let mut recognised = 0;
    for seed in 0..SEEDS {
        let world = World::run(seed, Twin::Sound, ROOMY);
        assert_eq!(world.faults, [""; 0], "seed {seed}");
        assert_eq!(world.outcomes_unknown, 0, "seed {seed}");
        recognised += world.repeats_recognised;
    }
    assert!(
        recognised > SEEDS,
        "only {recognised} repeats were answered"
    );
}

#[test]
fn a_forgotten_write_has_an_unknown_outcome_and_no_second_effect() {
    let mut unknown = 0;
    for seed in 0..SEEDS {
        let world = World::run(seed, Twin::Sound, TIGHT);
        assert_eq!(world.faults, [""; 0], "seed {seed}");
        unknown += world.outcomes_unknown;
    }
    assert!(unknown > SEEDS, "only {unknown} writes were forgotten");
}

#[test]
fn the_checker_catches_each_broken_twin() {
    for (twin, slots_max) in [
        (Twin::UnmarkedRepeats, ROOMY),
        (Twin::SnapshotWithoutSeries, ROOMY),
        (Twin::SnapshotWithoutHorizon, TIGHT),
        (Twin::CompactionWithoutCheckpoints, ROOMY),
        (Twin::CompactionWithoutRemovedValues, ROOMY),
    ] {
        let is_caught = |seed| !World::run(seed, twin, slots_max).faults.is_empty();
        assert!((0..SEEDS).any(is_caught), "{twin:?}");
    }
}

fn in_memory() -> CacheShard {
    let shard = ShardOptions::memory(1 << 20, 1 << 20, Overflow::DropOld);
    let options = CacheOptions::default();
    CacheShard::new(
        Shard::new(shard, ProducerTable::new(0)),
        options,
        Fold::new(options.once),
    )
}

fn ask(cache: &mut CacheShard, now: TimeMs, op: CacheOp) -> Outcome {
    let mut effects = Vec::new();
    cache.handle(
        now,
        CacheInput::Ops(vec![(CacheTicket(0), op)]),
        &mut effects,
    );
    let answer = effects.into_iter().find_map(|effect| match effect {
        CacheEffect::Answer { outcome, .. } => Some(outcome),
        CacheEffect::Log(_) => None,
    });
    answer.unwrap()
}

fn id_at(series: u64, time: TimeMs) -> WriteId {
    WriteId {
        series,
        owner: 7,
        slot: 0,
        sequence: time.0 * 1000,
    }
}

fn add(id: WriteId) -> CacheOp {
    let is_repeat = false;
    CacheOp::Add {
        key: "k".into(),
        delta: 1,
        id: None,
        ttl_ms: None,
        numbered: Some(Numbered {
            id,
            is_repeat,
            follows: None,
        }),
    }
}

fn unknown_at(now: TimeMs) -> Outcome {
    let fresh_sequence = now.0 * 1000;
    Err(CacheRefused::SeriesUnknown { fresh_sequence })
}

#[test]
fn another_principal_does_not_get_a_writes_answer() {
    let mut cache = in_memory();
    let id = id_at(1, START);
    let first = ask(&mut cache, START, add(id));
    assert_eq!(
        ask(&mut cache, START, add(WriteId { owner: 8, ..id })),
        unknown_at(START)
    );
    assert_eq!(ask(&mut cache, START, add(id)), first);
}

#[test]
fn a_sequence_far_ahead_of_the_shards_clock_is_refused() {
    let ahead = id_at(1, START.plus(61_000));
    assert_eq!(ask(&mut in_memory(), START, add(ahead)), unknown_at(START));
}

#[test]
fn a_series_is_forgotten_after_ten_idle_minutes() {
    let mut cache = in_memory();
    let first = ask(&mut cache, START, add(id_at(1, START)));
    let mut repeat_after = |minutes: u64| {
        let now = START.plus(minutes * 60_000);
        ask(&mut cache, now, add(id_at(minutes, now))).unwrap();
        ask(&mut cache, now, add(id_at(1, START)))
    };
    assert_eq!(repeat_after(10), first);
    assert_eq!(repeat_after(11), unknown_at(START.plus(11 * 60_000)));
}

#[test]
fn a_repeated_delete_of_an_in_memory_cache_returns_the_removed_value() {
    let mut cache = in_memory();
    let put = CacheOp::Put {
        key: "k".into(),
        value: "v".into(),
        ttl_ms: None,
        condition: None,
        numbered: None,
    };
    ask(&mut cache, START, put).unwrap();
    let delete = |is_repeat| CacheOp::Delete {
        key: "k".into(),
        version: None,
        tell: DeleteReply::Removed,
        numbered: Some(Numbered {
            id: id_at(1, START),
            is_repeat,
            follows: None,
        }),
    };
    let first = ask(&mut cache, START, delete(false));
    assert!(matches!(&first, Ok(CacheAnswer::Deleted(Some(removed))) if removed.value.is_some()));
    assert_eq!(ask(&mut cache, START, delete(true)), first);
}
