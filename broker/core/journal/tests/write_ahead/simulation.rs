//! Runs a journal on a simulated disk, and cuts the power before each of its writes and flushes.
//!
//! A seed chooses the steps and the faults. The journal's own threads run, so their order may vary.
//! `FELIX_WRITE_AHEAD_SEEDS` sets the number of seeds.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use felix_journal::disk::{CallKind, Fault};
use felix_journal::{Chain, Disk, Journal, SimDisk, WriteFailure, durable, repair, replica};
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, patch};

use super::model::{Expected, LOGS, State, check_power_cut};
use super::{FILES, OpenLog, chain, dir, start, tickets};
use crate::common::Dice;
use crate::common::events::Event;

/// A rule that is broken on purpose, to show that the simulation needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Twin {
    None,
    RoundNotFlushed,
    CheckpointNotFlushed,
    TicketNotFlushed,
    TicketReturnedBeforeFlush,
    TicketKeptThroughRemoval,
    FailedWriteNotUndone,
    NoReplay,
    DamageTakenForTear,
    ChainWrittenLikeOtherBatches,
    ChainNotFlushedInTurn,
    ReplayedRoundNotFlushed,
}

/// The state that the steps share with the disk's hook.
struct Checker {
    expected: [Expected; LOGS],
    dice: Dice,
    violation: Option<String>,
}

struct World {
    /// Declared before the journal, so that they close first.
    logs: Vec<OpenLog>,
    journal: Journal,
    disk: SimDisk,
    checker: Arc<Mutex<Checker>>,
    dice: RefCell<Dice>,
    twin: Twin,
    written: Cell<u64>,
}

const FILE_BYTES: u64 = 3_000;

impl World {
    fn new(seed: u64, twin: Twin) -> Self {
        let disk = SimDisk::new(seed);
        break_flushes(&disk, twin);
        let journal = start(&disk, FILE_BYTES);
        let checker = Checker {
            expected: Default::default(),
            dice: Dice::new(!seed),
            violation: None,
        };
        let mut world = Self {
            logs: Vec::new(),
            journal,
            disk,
            checker: Arc::new(Mutex::new(checker)),
            dice: Dice::new(seed).into(),
            twin,
            written: Cell::new(0),
        };
        world.logs = (0..LOGS).map(|shard| world.open(shard)).collect();
        world.watch();
        world
    }

    fn watch(&self) {
        let (disk, checker, twin) = (self.disk.clone(), Arc::clone(&self.checker), self.twin);
        let was_cut = AtomicBool::new(false);
        self.disk.set_hook(Some(Arc::new(move |call| {
            if twin == Twin::FailedWriteNotUndone {
                let follows_cut = was_cut.swap(call.kind == CallKind::SetLen, Ordering::Relaxed);
                disk.ignore_syncs(move |path| follows_cut && is_segment(path));
            }
            let checker = &mut *checker.lock().unwrap();
            if call.kind.changes() && checker.violation.is_none() {
                let checked = check_power_cut(&disk, &checker.expected, &mut checker.dice, twin);
                checker.violation = checked.err().map(|why| format!("before {call:?}: {why}"));
            }
        })));
    }

    fn below(&self, end: u64) -> u64 {
        self.dice.borrow_mut().below(end)
    }

    fn expect(&self, shard: usize, change: impl FnOnce(&mut Expected)) {
        change(&mut self.checker.lock().unwrap().expected[shard]);
    }

    /// Opens a log. Whatever it holds then counts as acknowledged.
    fn open(&self, shard: usize) -> OpenLog {
        let log = OpenLog::open(&self.journal, shard).unwrap();
        let reader = log.handle.reader();
        let found = crate::common::values(&reader, reader.start());
        self.expect(shard, |it| {
            assert!(self.twin != Twin::None || reader.end().0 as usize >= it.now.acknowledged);
            it.now
                .values
                .resize(reader.start().0 as usize, String::new());
            it.now
                .values
                .extend(found.into_iter().map(|(_, value)| value));
            it.now.acknowledged = it.now.values.len();
            it.earlier.clear();
        });
        log
    }

    fn close(&self, shard: usize) {
        let _ = self.logs[shard].handle.close();
        // The twin's old ticket would keep the log from opening.
        if self.twin == Twin::TicketKeptThroughRemoval {
            for ticket in tickets(&self.disk, shard) {
                durable::unlink(&self.disk, &ticket).unwrap();
            }
        }
    }

    fn step(&mut self) {
        let shard = self.below(LOGS as u64) as usize;
        let end = self.logs[shard].handle.reader().end().0;
        let start = self.logs[shard].handle.reader().start().0;
        let offset = start + self.below(end - start + 1);
        match self.below(30) {
            0 => self.truncate(shard, offset),
            1 => self.purge(shard, offset),
            2 => self.while_closed(shard, State::default(), |disk, dir| {
                repair::drop_log(&**disk, dir).unwrap()
            }),
            // A move replaces the directory with one that was built beside it.
            3 => self.while_closed(shard, State::default(), |disk, dir| {
                replica::truncate(disk, dir, Offset::ZERO).unwrap()
            }),
            4 => self.restart(),
            5..10 => {
                let kinds = [CallKind::Write, CallKind::Sync, CallKind::SyncDir];
                match self.below(4) as usize {
                    3 => self
                        .disk
                        .fail(self.disk.calls() + self.below(20), Fault::Io),
                    kind => self.disk.fail_next(kinds[kind], Fault::Io),
                }
                self.write();
            }
            _ => self.write(),
        }
    }

    /// Writes to every log at once, and waits for the answers.
    fn write(&mut self) {
        let seen: Vec<_> = self.logs.iter().map(|log| log.events.all().len()).collect();
        let mut ends: Vec<_> = self
            .logs
            .iter()
            .map(|it| it.handle.reader().end().0)
            .collect();
        if self.below(2) == 0 || !self.submit_chain(&mut ends) {
            for (shard, end) in ends.iter_mut().enumerate() {
                *end = self.submit(shard, *end);
            }
        }
        let answers: Vec<_> = (0..LOGS)
            .map(|shard| self.await_answer(shard, seen[shard], ends[shard]))
            .collect();
        self.disk.heal();
        break_flushes(&self.disk, self.twin);
        for (shard, answer) in answers.into_iter().enumerate() {
            // A flush waits for whatever the log still does after its answer, and reports if that failed.
            let is_refused = matches!(answer, Event::Failed(_, WriteFailure::Io));
            if self.logs[shard].handle.flush().is_err() {
                self.close(shard);
                self.logs[shard] = self.open(shard);
            } else if let (true, Event::Failed(from, _)) = (is_refused, answer) {
                self.expect(shard, |it| {
                    it.earlier.push(it.now.clone());
                    it.now.values.truncate(from as usize);
                });
            }
        }
        (0..LOGS).for_each(|shard| self.expect(shard, |it| it.steps.clear()));
    }

    /// Queues four steps, in which the first log takes turns with the others, as a coordinator does with its
    /// participants. Returns `false` if the logs cannot form a chain.
    fn submit_chain(&self, ends: &mut [u64]) -> bool {
        let Some(chain) = chain(&self.journal, &self.logs) else {
            return false;
        };
        let mut chain = Some(chain).filter(|_| self.twin != Twin::ChainWrittenLikeOtherBatches);
        if self.twin == Twin::ChainNotFlushedInTurn {
            self.disk.ignore_syncs(is_segment);
        }
        let mut steps = Vec::new();
        for step in 0..4 {
            for (shard, end) in ends.iter_mut().enumerate() {
                let base = *end;
                if (shard == 0) == (step % 2 == 0) {
                    *end = self.submit(shard, base);
                }
                steps.push((shard, base..*end));
            }
            chain.iter_mut().for_each(Chain::end_step);
        }
        let expected = &mut self.checker.lock().unwrap().expected;
        for (shard, part) in steps {
            expected[shard].steps.push(part);
        }
        true
    }

    /// Queues a few batches of one record each, and returns their end. Most have the same length, so that one that
    /// comes back fits where it was.
    fn submit(&self, shard: usize, base: u64) -> u64 {
        let end = base + 1 + self.below(3);
        for offset in base..end {
            self.written.set(self.written.get() + 1);
            let value = format!("{:04}", self.written.get());
            let padded = value.clone() + &"x".repeat([20, 20, 20, 600][self.below(4) as usize]);
            self.expect(shard, |it| it.now.values.push(value));
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(0, None, Some(padded.as_bytes()), &[]).unwrap();
            let mut batch = builder.finish().unwrap();
            patch(&mut batch, Offset(offset), Generation(1));
            self.logs[shard]
                .handle
                .write(batch.freeze(), Offset(offset + 1));
        }
        end
    }

    fn await_answer(&self, shard: usize, seen: usize, end: u64) -> Event {
        let is_answer = |it: &Event| matches!(it, Event::Failed(..)) || *it == Event::Flushed(end);
        let answer = self.logs[shard].events.next(seen, is_answer);
        if answer == Event::Flushed(end) {
            self.expect(shard, |it| {
                it.now.acknowledged = end as usize;
                it.earlier.clear();
            });
        }
        answer
    }

    fn truncate(&mut self, shard: usize, end: u64) {
        let mut state = self.checker.lock().unwrap().expected[shard].now.clone();
        state.acknowledged = state.acknowledged.min(end as usize);
        let mut cut = state.clone();
        cut.values.truncate(end as usize);
        self.expect(shard, |it| it.earlier.push(state));
        self.while_closed(shard, cut, |disk, dir| {
            replica::truncate(disk, dir, Offset(end)).unwrap()
        });
    }

    fn purge(&self, shard: usize, before: u64) {
        self.expect(shard, |it| {
            for state in it.earlier.iter_mut().chain([&mut it.now]) {
                state.purging = state.purging.max(before);
            }
        });
        let log = &self.logs[shard].handle;
        log.forget_before(Offset(before)).unwrap();
        self.expect(shard, |it| it.now.purged = log.reader().start().0);
    }

    /// Closes a log, changes its directory so that it is in `state`, and opens it again.
    fn while_closed(
        &mut self,
        shard: usize,
        state: State,
        change: impl FnOnce(&Arc<dyn Disk>, &Path),
    ) {
        let held: Vec<PathBuf> = tickets(&self.disk, shard);
        if self.twin == Twin::TicketReturnedBeforeFlush {
            self.disk.ignore_syncs(is_segment);
        }
        self.close(shard);
        break_flushes(&self.disk, self.twin);
        self.expect(shard, |it| {
            it.earlier.push(std::mem::replace(&mut it.now, state))
        });
        change(&self.journal.disk(), &dir(shard));
        self.expect(shard, |it| it.earlier.clear());
        self.logs[shard] = self.open(shard);
        if self.twin == Twin::TicketKeptThroughRemoval {
            for ticket in held {
                durable::create(&self.disk, &ticket).unwrap();
            }
        }
    }

    /// Goes on with what a kill or a power cut leaves.
    fn restart(&mut self) {
        self.disk.set_hook(None);
        self.disk = self.disk.fork();
        match self.below(2) {
            0 => self.disk.kill(),
            _ => self.disk.power_cut(self.below(u64::MAX)),
        }
        self.watch();
        self.logs.clear();
        self.journal = start(&self.disk, FILE_BYTES);
        self.logs = (0..LOGS).map(|shard| self.open(shard)).collect();
    }
}

pub(super) fn is_write_ahead_file(path: &Path) -> bool {
    FILES.iter().any(|file| path == Path::new(file))
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "log")
}

fn break_flushes(disk: &SimDisk, twin: Twin) {
    let is_on = |prefix| {
        std::thread::current()
            .name()
            .is_some_and(|it| it.starts_with(prefix))
    };
    disk.ignore_syncs(move |path| {
        (twin == Twin::RoundNotFlushed && is_write_ahead_file(path))
            || (twin == Twin::CheckpointNotFlushed && is_segment(path) && is_on("journal-chores"))
            || (twin == Twin::TicketNotFlushed && path.ends_with("data") && is_on("journal-"))
    });
}

fn run(seed: u64, twin: Twin) -> Result<(), String> {
    let mut world = World::new(seed, twin);
    let violation = (0..25).find_map(|_| {
        world.step();
        world.checker.lock().unwrap().violation.take()
    });
    world.disk.set_hook(None);
    violation.map_or(Ok(()), |why| Err(format!("seed {seed}, {why}")))
}

#[test]
fn a_power_cut_loses_no_acknowledged_record_and_brings_no_removed_one_back() {
    let setting = std::env::var_os("FELIX_WRITE_AHEAD_SEEDS");
    let seeds = setting.map_or(10, |it| it.to_str().unwrap().parse().unwrap());
    let threads = std::thread::available_parallelism().unwrap().get();
    std::thread::scope(|scope| {
        for first in 0..threads as u64 {
            let mut own = (first..seeds).step_by(threads);
            scope.spawn(move || assert_eq!(own.try_for_each(|seed| run(seed, Twin::None)), Ok(())));
        }
    });
}

#[test]
fn each_broken_rule_is_caught() {
    for twin in [
        Twin::RoundNotFlushed,
        Twin::CheckpointNotFlushed,
        Twin::TicketNotFlushed,
        Twin::TicketReturnedBeforeFlush,
        Twin::TicketKeptThroughRemoval,
        Twin::FailedWriteNotUndone,
        Twin::NoReplay,
        Twin::DamageTakenForTear,
        Twin::ChainWrittenLikeOtherBatches,
        Twin::ChainNotFlushedInTurn,
        Twin::ReplayedRoundNotFlushed,
    ] {
        let caught = (0..300).find_map(|seed| run(seed, twin).err());
        assert!(caught.is_some(), "{twin:?}");
    }
}
