//! Transactional producers. Each reads its group's offset, and then commits output and offsets together.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use felix_engine::AppendRefused;
use felix_engine::transactions::{Call, CoordinatorReply, Refused, State, Writer};
use felix_model::transaction::{Outcome, ProducerEpoch, Stamp};
use felix_model::{ProducerId, TimeMs};

use super::check::{Attempt, Check};
use super::coordinator::participant;
use super::twin::Twin;
use super::world::{
    Batch, CACHE, COORDINATORS, Caller, GROUPS, Intent, JOBS, LOGS, Reply, Request, STREAMS, World,
    Writes,
};

/// How long a client waits for a reply. It is longer than a coordinator makes a call wait.
const REQUEST_TIMEOUT_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    /// The old Kafka protocol. It repeats a batch, and raises its epoch after it has given one up.
    Java,
    /// The old Kafka protocol. It aborts when a batch fails, and uses that sequence again in the same epoch.
    KafkaJs,
    /// Every request names its transaction, and a commit may carry a cache write and acknowledge a job.
    Native,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Op {
    Init,
    FetchOffset,
    Claim,
    Add(usize),
    Write(usize, Range<u64>),
    Offsets(u64),
    End(Outcome),
    OneRequest,
    /// Reads the counter that the transaction has added to.
    Sum,
    Stall(u64),
}

/// One process that uses a transactional id.
pub(super) struct Client {
    index: usize,
    pub(super) id: usize,
    dialect: Dialect,
    /// A successor has started. It stops once it learns that it is fenced.
    pub(super) is_zombie: bool,
    pub(super) is_stopped: bool,
    producer: Option<ProducerEpoch>,
    sequences: [i32; LOGS],
    /// The next offset of its input.
    position: u64,
    script: VecDeque<Op>,
    attempt: usize,
    /// The request whose reply it waits for.
    awaited: Option<u64>,
    due: TimeMs,
    failures: u64,
    /// For a Kafka client, the listener keeps these two with the connection.
    stamp: Option<Stamp>,
    tag: u64,
}

impl Client {
    pub(super) fn new(world: &mut World, index: usize, id: usize) -> Self {
        use Dialect::{Java, KafkaJs, Native};
        Self {
            index,
            id,
            dialect: world.random.pick([Java, Java, KafkaJs, Native]),
            is_zombie: false,
            is_stopped: false,
            producer: None,
            sequences: [0; LOGS],
            position: 0,
            script: [Op::Init, Op::FetchOffset].into(),
            attempt: 0,
            awaited: None,
            due: world.now,
            failures: 0,
            stamp: None,
            tag: world.unique(),
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if self.is_stopped || world.now < self.due {
            return;
        }
        if self.awaited.take().is_some() {
            if self.dialect != Dialect::Native {
                self.stamp = None;
            }
            self.retry(world);
        }
        self.send(world);
    }

    pub(super) fn receive(&mut self, world: &mut World, serial: u64, reply: Reply) {
        if self.is_stopped || self.awaited.take_if(|it| *it == serial).is_none() {
            return;
        }
        self.due = world.now;
        match reply {
            Reply::Done => self.advance(),
            Reply::Offset(offset) => {
                self.position = offset;
                self.advance();
            }
            Reply::Claimed(claim) => {
                world.checker.attempts[self.attempt].writes.claim = claim;
                self.advance();
            }
            Reply::Sum(sum) => {
                world.count("counters read");
                if sum != Some(1) {
                    let detail =
                        format!("attempt {} committed, but its sum is {sum:?}", self.attempt);
                    world.fail(Check::Read, detail);
                }
                self.advance();
            }
            Reply::Answer(answer) => self.answered(world, answer),
            Reply::Refused(AppendRefused::NoTransaction | AppendRefused::ProducerFenced { .. }) => {
                self.fenced(world);
            }
            Reply::Refused(AppendRefused::KafkaSequence { .. }) => {
                world.count("batches out of order");
                self.run([Op::End(Outcome::Abort), Op::Init, Op::FetchOffset]);
            }
            Reply::OtherTag => {
                world.count("offsets from two connections");
                self.run([Op::End(Outcome::Abort)]);
            }
            Reply::Gone | Reply::Rejected(_) => self.run([Op::End(Outcome::Abort)]),
            Reply::Refused(_) | Reply::Unknown => return self.retry(world),
        }
        if self.failures == 0 && !self.is_stopped {
            self.send(world);
        }
    }

    fn answered(&mut self, world: &mut World, answer: CoordinatorReply) {
        if let Some(op @ Op::OneRequest) = self.script.front_mut() {
            match answer.result {
                // A repeat must have the first attempt's stamp.
                Err(Refused::Busy | Refused::NotCoordinator) => return self.retry(world),
                Err(Refused::StaleStamp) => world.count("repeated transactions in one request"),
                _ => {}
            }
            *op = Op::End(Outcome::Commit);
        }
        self.stamp = answer.stamp.or(self.stamp);
        let is_commit = self.script.front() == Some(&Op::End(Outcome::Commit));
        let attempt = world.checker.attempts.get(self.attempt);
        let is_prepared = is_commit && attempt.is_some_and(|it| it.writes.logs().count() > 0);
        match answer.result {
            Ok(_) if is_commit => self.told(world, Outcome::Commit),
            Ok(producer) => {
                if self.script.front() == Some(&Op::Init) {
                    (self.producer, self.sequences) = (Some(producer), [0; LOGS]);
                }
                self.advance();
            }
            Err(Refused::StaleStamp) => {
                world.count("stale stamps");
                self.failures = 0;
            }
            Err(Refused::Busy | Refused::NotCoordinator | Refused::TooManyIds) => self.retry(world),
            Err(Refused::Fenced | Refused::UnknownProducer) => self.fenced(world),
            Err(
                Refused::Rejected(_)
                | Refused::InvalidState(
                    State::Decided(Outcome::Abort) | State::Finished(Outcome::Abort),
                ),
            ) if is_prepared => {
                world.count("rejected commits");
                self.told(world, Outcome::Abort);
            }
            Err(refused) => {
                // Only the abort of a transaction that was never opened may be refused.
                if self.script.front() != Some(&Op::End(Outcome::Abort)) {
                    let detail = format!("{:?} was refused: {refused}", self.script.front());
                    world.fail(Check::Answers, detail);
                }
                self.run([Op::Init, Op::FetchOffset]);
            }
        }
    }

    fn told(&mut self, world: &mut World, outcome: Outcome) {
        let attempt = &mut world.checker.attempts[self.attempt];
        attempt.told = Some(outcome);
        if outcome == Outcome::Commit {
            self.position = attempt.input.as_ref().map_or(self.position, |it| it.end);
            self.script.extend(attempt.writes.intent.map(|_| Op::Sum));
            self.is_stopped = !world.is_faulty;
            world.count("commits");
        }
        self.advance();
    }

    fn fenced(&mut self, world: &mut World) {
        world.count(if self.is_zombie { "zombies" } else { "fenced" });
        let record = world.checker.records.get(&world.ids[self.id]);
        let may_lack_begin =
            matches!(self.script.front(), Some(Op::Write(log, _)) if world.logs[*log].has_lost);
        if !may_lack_begin && record.is_some_and(|it| Some(it.producer) == self.producer) {
            let detail = format!("{:?} holds its id, but was refused", self.producer);
            world.fail(Check::Answers, detail);
        }
        if self.script.front() == Some(&Op::Init) {
            self.producer = None;
        }
        self.is_stopped = self.is_zombie;
        self.run([Op::Init, Op::FetchOffset]);
    }

    /// Sends the request again at the next tick, or gives it up.
    fn retry(&mut self, world: &mut World) {
        self.failures += 1;
        let abort = Op::End(Outcome::Abort);
        let gives_up = world.fails(15 * self.failures);
        if let Some(Op::Offsets(_)) = self.script.front() {
            self.tag = world.unique();
        }
        match (self.script.front(), self.dialect) {
            (Some(Op::Write(..)), Dialect::KafkaJs) => self.run([abort]),
            _ if !gives_up => {}
            (Some(Op::Write(..)), Dialect::Native) | (Some(Op::Offsets(_)), _) => self.run([abort]),
            (Some(Op::Write(..) | Op::Add(_)), _) => self.run([abort, Op::Init, Op::FetchOffset]),
            (Some(Op::End(_) | Op::OneRequest), _) => self.run([Op::Init, Op::FetchOffset]),
            _ => {}
        }
    }

    fn run<const N: usize>(&mut self, script: [Op; N]) {
        (self.script, self.failures) = (script.into(), 0);
    }

    fn advance(&mut self) {
        self.failures = 0;
        if let Some(Op::Write(log, records)) = self.script.pop_front() {
            self.sequences[log] += (records.end - records.start) as i32;
        }
    }

    fn send(&mut self, world: &mut World) {
        if self.script.is_empty() {
            self.plan(world);
        }
        if let Some(&Op::Stall(ms)) = self.script.front() {
            self.due = world.now.plus(ms);
            return self.advance();
        }
        if let Some((log, request)) = self.request(world) {
            let (index, serial) = (self.index, world.unique());
            (self.awaited, self.due) = (Some(serial), world.now.plus(REQUEST_TIMEOUT_MS));
            world.request(log, request, Caller::Client { index, serial });
        }
    }

    fn request(&self, world: &mut World) -> Option<(usize, Request)> {
        let (id, is_native) = (self.id, self.dialect == Dialect::Native);
        let stamp = self.stamp.unwrap_or_default();
        let writer = || {
            Some(Writer {
                producer: self.producer?,
                id: world.ids[id].hashed(),
                number: is_native.then_some(stamp),
            })
        };
        let mut writes = Writes::default();
        let call = match self.script.front()?.clone() {
            Op::Init => Call::Init {
                timeout_ms: world.random.between(200, 1_200) as u32,
                current: self.producer,
                fresh: ProducerId(0),
            },
            Op::Add(log) => Call::Add {
                producer: self.producer?,
                stamp: (is_native || log == GROUPS).then_some(stamp),
                participants: [participant(log)].into(),
            },
            Op::End(outcome) => {
                if outcome == Outcome::Commit {
                    let attempt = &mut world.checker.attempts[self.attempt];
                    (attempt.has_asked_to_commit, writes) = (true, attempt.writes);
                    writes.batches = Default::default();
                }
                Call::End {
                    producer: self.producer?,
                    stamp,
                    outcome,
                    prepared: writes.logs().map(participant).collect(),
                }
            }
            Op::OneRequest => {
                let attempt = &mut world.checker.attempts[self.attempt];
                (attempt.has_asked_to_commit, writes) = (true, attempt.writes);
                Call::OneRequest {
                    producer: self.producer?,
                    stamp,
                    outcome: Outcome::Commit,
                    prepared: writes.logs().map(participant).collect(),
                }
            }
            Op::Write(log, records) => {
                let write = Request::Write {
                    writer: writer()?,
                    sequence: self.sequences[log],
                    attempt: self.attempt,
                    records,
                    may_be_late: self.dialect != Dialect::KafkaJs,
                };
                return Some((log, write));
            }
            Op::Offsets(offset) => {
                let offsets = Request::Offsets {
                    id,
                    writer: writer()?,
                    tag: self.tag,
                    offset,
                };
                return Some((GROUPS, offsets));
            }
            Op::FetchOffset => return Some((GROUPS, Request::FetchOffset { id })),
            Op::Claim => {
                let visibility_ms = if world.fails(30) { 20 } else { 1_000 };
                return Some((JOBS, Request::Claim { visibility_ms }));
            }
            Op::Sum => {
                let attempt = self.attempt;
                return Some((CACHE, Request::Sum { attempt }));
            }
            Op::Stall(_) => return None,
        };
        Some((id % COORDINATORS.len(), Request::Call { id, call, writes }))
    }

    /// Draws the next transaction. It always writes to the first stream, which is never deleted.
    fn plan(&mut self, world: &mut World) {
        self.attempt = world.checker.attempts.len();
        let mut attempt = Attempt {
            id: self.id,
            ..Attempt::default()
        };
        let is_native = self.dialect == Dialect::Native;
        // Only its record shows a new coordinator that a transaction on streams alone came in one request.
        let needs_streams_alone = world.is(Twin::ForgetsOneRequest);
        let is_one_request = is_native && (needs_streams_alone || world.random.percent(50));
        let has_streams_alone = is_one_request && (needs_streams_alone || world.random.percent(30));
        if is_native && !has_streams_alone && world.random.percent(70) {
            self.script.push_back(Op::Claim);
        }
        let mut logs = vec![STREAMS.start];
        for _ in 0..world.random.below(3) {
            let log = STREAMS.start + world.random.index(STREAMS.len());
            logs.extend(Some(log).filter(|it| !world.logs[*it].is_deleted));
        }
        if !is_one_request && world.random.percent(60) {
            logs.push(GROUPS);
        }
        let first = world.random.index(logs.len());
        logs.rotate_left(first);
        let mut added = BTreeSet::new();
        for log in logs {
            if is_one_request {
                self.add_batch(&mut attempt, log, world.random.pick([1, 1, 2]));
                continue;
            }
            self.script
                .extend(added.insert(log).then_some(Op::Add(log)));
            let count = world.random.pick([1, 1, 2]);
            if log == GROUPS {
                let input = self.position..self.position + count;
                (self.script).extend(input.clone().map(|it| Op::Offsets(it + 1)));
                attempt.input = Some(input);
            } else {
                let first = attempt.records.len() as u64;
                (attempt.records).extend((first..first + count).map(|it| (log, it)));
                self.script.push_back(Op::Write(log, first..first + count));
            }
            if world.fails(4) {
                self.script.push_back(Op::Stall(world.random.below(1_500)));
            }
        }
        if is_native && !has_streams_alone && world.random.percent(70) {
            attempt.writes.intent = Some(Intent {
                attempt: self.attempt,
                meets_condition: !world.fails(15),
            });
        }
        let outcome = match world.fails(25) {
            true => Outcome::Abort,
            false => Outcome::Commit,
        };
        self.script.push_back(match is_one_request {
            true => Op::OneRequest,
            false => Op::End(outcome),
        });
        world.checker.attempts.push(attempt);
    }

    /// Gives a transaction in one request its batch for a stream. The sequence moves on whether or not it arrives.
    fn add_batch(&mut self, attempt: &mut Attempt, log: usize, count: u64) {
        if attempt.writes.batches[log].is_none() {
            let first = attempt.records.len() as u64;
            (attempt.records).extend((first..first + count).map(|it| (log, it)));
            attempt.writes.batches[log] = Some(Batch {
                attempt: self.attempt,
                sequence: self.sequences[log],
                first,
                count,
            });
            self.sequences[log] += count as i32;
        }
    }
}
