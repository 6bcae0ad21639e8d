//! The simulated machine under a broker: randomness, a clock, a faulty disk and its logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use felix_engine::{Batch, CommitWhen, Effect, ProducerTable, Shard, ShardOptions};
use felix_journal::{Disk, Log, LogOptions, LogReader, OpenFiles, OpenRefused, SimDisk};
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, Record, Records, TimeMs};

use super::Plan;
use crate::check::{Check, Findings};
use crate::faults::Injector;
use crate::plan::Mode;
use crate::pool::Pool;
use crate::random::Random;
use crate::tally::Tally;
use crate::transcript::Transcript;
use crate::world::read_all;

/// Everything below the broker.
pub(super) struct Machine {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: TimeMs,
    pub(super) disk: SimDisk,
    pub(super) injector: Injector,
    pub(super) findings: Findings,
    pub(super) transcript: Transcript,
    pub(super) tally: Tally,
    /// Reads of files fail now.
    pub(super) reads_fail: bool,
    interval_ms: u64,
    log: LogOptions,
    open_files: usize,
    /// The last instant given to a client's history.
    instants: u64,
}

/// An open log and its contents.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) pool: Pool,
    pub(super) log: LogReader,
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) generation: Generation,
    pub(super) batches: Vec<Arc<Batch>>,
}

impl Opened {
    /// A shard that serves this log.
    pub(super) fn shard(&self, machine: &Machine, producers: ProducerTable) -> Shard {
        let mut options = ShardOptions::durable(machine.commit_when());
        (options.start, options.end) = (self.start, self.end);
        options.generation = self.generation;
        Shard::new(options, producers)
    }
}

/// Why a log was not opened.
pub(super) enum NotOpened {
    /// The machine stopped in the middle.
    Stopped,
    /// The disk failed.
    Failed(String),
    /// The log needs an operator.
    Refused(String),
}

impl Machine {
    pub(super) fn new(plan: Plan) -> Self {
        let mut random = Random::new(plan.seed ^ 0xF011_0000 ^ plan.kind as u64);
        let disk = SimDisk::new(random.next());
        let mut transcript = Transcript::new(plan.is_printed);
        transcript.say(format_args!("{plan:?}"));
        Self {
            now: TimeMs(1_000),
            injector: Injector::new(&disk),
            disk,
            findings: Findings::default(),
            transcript,
            tally: Tally::default(),
            reads_fail: false,
            interval_ms: random.pick([5, 40, 250]),
            log: LogOptions {
                segment_bytes: random.pick([1_024, 4_096, 16_384]),
                verify_bytes: random.pick([0, 4_096, u64::MAX]),
            },
            open_files: random.pick([1, 2, 64]),
            instants: 0,
            plan,
            random,
        }
    }

    /// Returns an instant later than all earlier ones.
    pub(super) fn instant(&mut self) -> u64 {
        self.instants += 1;
        self.instants
    }

    pub(super) fn is_on_commit(&self) -> bool {
        self.plan.mode == Mode::OnCommit
    }

    pub(super) fn commit_when(&self) -> CommitWhen {
        if self.is_on_commit() {
            CommitWhen::Flushed
        } else {
            CommitWhen::Written
        }
    }

    /// Returns true `percent` of the time if the plan has this twin, and false otherwise.
    pub(super) fn strikes(&mut self, twin: super::Twin, percent: u64) -> bool {
        self.plan.is(twin) && self.random.percent(percent)
    }

    /// Opens a log and reads all its batches.
    pub(super) fn open(&mut self, lane: &str) -> Result<Opened, NotOpened> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let files = OpenFiles::new(disk, self.open_files);
        let opened = Log::open_in(&files, &directory(lane), self.log);
        if self.injector.has_stopped() {
            return Err(NotOpened::Stopped);
        }
        let (log, recovered) = match opened {
            Ok(opened) => opened,
            Err(OpenRefused::Io(error)) => return Err(NotOpened::Failed(error.to_string())),
            Err(refused @ (OpenRefused::Damaged(_) | OpenRefused::InUse { .. })) => {
                return Err(NotOpened::Refused(refused.to_string()));
            }
        };
        self.transcript.say(format_args!("{lane}: {recovered:?}"));
        self.tally.recoveries += 1;
        self.tally.end_max = self.tally.end_max.max(recovered.end.0);
        if recovered.truncated_bytes > 0 {
            self.tally.torn.0 += 1;
            self.tally.torn.1 += recovered.truncated_bytes;
        }
        let reader = log.reader();
        let batches = read_all(&reader, recovered.start, recovered.end, 1 << 16);
        let batches = match batches {
            Ok(batches) => batches,
            Err(why) if self.reads_fail => return Err(NotOpened::Failed(why)),
            Err(why) => return Err(NotOpened::Refused(why)),
        };
        let generation = recovered.last_generation;
        Ok(Opened {
            pool: Pool::new(log, self.plan.mode, self.interval_ms),
            log: reader,
            start: recovered.start,
            end: recovered.end,
            generation: if recovered.clean {
                generation
            } else {
                generation.next().unwrap_or(generation)
            },
            batches,
        })
    }

    /// Every record of a log, once the faults are over.
    pub(super) fn read(&mut self, log: &LogReader) -> Vec<Record> {
        let batches = read_all(log, log.start(), log.end(), 1 << 16).unwrap_or_else(|why| {
            self.findings.report(Check::Bytes, why);
            Vec::new()
        });
        records(&batches).collect()
    }

    /// Every file of a log.
    pub(super) fn files(&self, lane: &str) -> Vec<PathBuf> {
        let directory = directory(lane);
        let entries = self.disk.list(&directory).unwrap_or_default();
        let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
        logs.map(|entry| directory.join(&entry.name)).collect()
    }
}

/// The directory of the shard.
pub(super) fn root() -> &'static Path {
    Path::new(ROOT)
}

const ROOT: &str = "/data/streams/t/n/s@1/0";

fn directory(lane: &str) -> PathBuf {
    Path::new(ROOT).join(lane)
}

/// Passes a shard's write to the first log.
pub(super) fn store(pools: &mut [Pool], effect: &Effect) {
    if let Effect::Write { batch, .. } = effect
        && let Some((pool, log)) = pools.first_mut().zip(batch.log())
    {
        pool.push(log.clone());
    }
}

/// A batch of one record whose value is this number.
pub(super) fn batch_of(number: u64) -> BytesMut {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let pushed = builder.push(0, None, Some(&number.to_be_bytes()), &[]);
    pushed.and_then(|()| builder.finish()).unwrap_or_default()
}

/// The number that a record's value begins with.
pub(super) fn number_of(record: &Record) -> Option<u64> {
    Some(u64::from_be_bytes(*record.value.as_ref()?.first_chunk()?))
}

/// The records of batches, in order.
pub(super) fn records(batches: &[Arc<Batch>]) -> impl Iterator<Item = Record> + '_ {
    batches
        .iter()
        .filter_map(|batch| batch.log())
        .filter_map(|log| Records::new(log).ok())
        .flatten()
        .filter_map(Result::ok)
}
