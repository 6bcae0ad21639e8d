//! One run: a broker with one shard, its disk, its clients, and a clock, in one thread and from one seed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_engine::{Effect, Shard, Ticket};
use felix_journal::{Disk, LogReader, SimDisk};
use felix_model::{Generation, Offset, TimeMs};

use crate::check::{Check, Violation};
use crate::faults::Injector;
use crate::oracle::{Oracle, Uid};
use crate::plan::{Mode, Plan};
use crate::pool::Pool;
use crate::publisher::Publisher;
use crate::random::Random;
use crate::subscriber::Subscriber;
use crate::tally::Tally;
use crate::transcript::Transcript;
use crate::twin::{LyingDisk, Twin};

mod lives;
mod perform;
mod steps;

pub(crate) use lives::observed;
pub(crate) use steps::{batches, read_all};

/// Counts earlier runs, as a source of nondeterminism for [`Twin::OutsideChoice`].
static OUTSIDE: AtomicU64 = AtomicU64::new(0);

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The violations, in the order found.
    pub violations: Vec<Violation>,
    /// The run's counts.
    pub tally: Tally,
    /// The hash of the transcript.
    pub hash: u64,
}

/// The whole state of a run.
pub(crate) struct World {
    plan: Plan,
    random: Random,
    now: TimeMs,
    disk: SimDisk,
    /// The disk that the broker uses: `disk` itself, or a wrapper that skips syncs.
    driver: Arc<dyn Disk>,
    injector: Injector,
    oracle: Oracle,
    transcript: Transcript,
    tally: Tally,
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    next_producer: u64,
    next_ticket: u64,
    tickets: BTreeMap<Ticket, Asked>,
    broker: Option<Broker>,
    /// When a write or sync first failed since the last recovery.
    failed_at: Option<TimeMs>,
    /// The number of power cuts that were allowed to lose acknowledged records.
    cuts: u64,
    /// Whether file reads are being made to fail.
    reads_fail: bool,
}

/// An append that waits for its answer.
#[derive(Clone, Copy, Debug)]
struct Asked {
    publisher: usize,
    uid: Uid,
}

/// The shard and its log, from one recovery to the next.
#[derive(Debug)]
struct Broker {
    shard: Shard,
    pool: Pool,
    log: LogReader,
    generation: Generation,
    /// Pages to be read.
    reads: Vec<PageWanted>,
    /// Whether this process has created the producers' marker file.
    is_marked: bool,
    /// The shard must be opened again.
    has_failed: bool,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug)]
struct PageWanted {
    reader: felix_engine::ReaderId,
    from: Offset,
    max_bytes: u32,
    until: Offset,
}

/// Runs a plan.
pub fn run(plan: Plan) -> Outcome {
    World::new(plan).live_through()
}

/// Runs a plan twice, and reports a violation if the runs differ.
pub fn run_twice(plan: Plan) -> Outcome {
    let first = run(plan.clone());
    let mut second = run(plan);
    if first.hash != second.hash {
        let what = format!(
            "two runs of one seed differ: {:016x} and {:016x}",
            first.hash, second.hash
        );
        second.violations.push(Violation {
            check: Check::Determinism,
            at: TimeMs(0),
            what,
        });
    }
    second
}

impl World {
    fn new(plan: Plan) -> Self {
        let mut random = Random::new(plan.seed);
        if plan.is(Twin::OutsideChoice) {
            for _ in 0..OUTSIDE.fetch_add(1, Ordering::Relaxed) {
                random.next();
            }
        }
        let disk = SimDisk::new(random.next());
        let driver: Arc<dyn Disk> = if plan.is(Twin::LyingDisk) {
            Arc::new(LyingDisk(disk.clone()))
        } else {
            Arc::new(disk.clone())
        };
        let injector = Injector::new(&disk);
        let publishers = (0..plan.publishers)
            .map(|number| Publisher::new(&mut random, number))
            .collect();
        let subscribers = (0..plan.subscribers)
            .map(|number| Subscriber::new(&mut random, number))
            .collect();
        let mut transcript = Transcript::new(plan.is_printed);
        transcript.say(format_args!("{plan:?}"));
        Self {
            random,
            now: TimeMs(1),
            disk,
            driver,
            injector,
            oracle: Oracle::new(plan.mode, plan.interval_ms),
            transcript,
            tally: Tally::default(),
            publishers,
            subscribers,
            next_producer: plan.publishers,
            next_ticket: 0,
            tickets: BTreeMap::new(),
            broker: None,
            failed_at: None,
            cuts: 0,
            reads_fail: false,
            plan,
        }
    }

    fn live_through(mut self) -> Outcome {
        for _ in 0..self.plan.lives {
            self.live();
            if self.is_over() {
                break;
            }
        }
        if !self.is_over() {
            self.settle();
        }
        self.injector.leave();
        self.tally.faults = self.injector.done();
        self.tally.runs = 1;
        self.tally.virtual_ms = self.now.0;
        self.tally.events = self.transcript.lines();
        Outcome {
            violations: self.oracle.findings.take(),
            tally: self.tally,
            hash: self.transcript.hash(),
        }
    }

    /// Whether a violation has ended the run. A broken twin runs on for a while, so that every checker gets a chance.
    fn is_over(&self) -> bool {
        let findings = &self.oracle.findings;
        if self.plan.twin.is_some() {
            findings.is_full()
        } else {
            !findings.is_empty()
        }
    }

    fn log_dir() -> PathBuf {
        PathBuf::from("/data/streams/t/n/s@1/0/data")
    }

    fn producers_marker() -> PathBuf {
        PathBuf::from("/data/streams/t/n/s@1/0/producers")
    }

    fn set_now(&mut self, now: TimeMs) {
        self.now = self.now.max(now);
        self.oracle.findings.now = self.now;
    }

    fn tell(&mut self, input: felix_engine::Input) {
        let Some(broker) = self.broker.as_mut() else {
            return;
        };
        let mut effects: Vec<Effect> = Vec::new();
        broker.shard.handle(self.now, input, &mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn is_on_commit(&self) -> bool {
        self.plan.mode == Mode::OnCommit
    }
}
