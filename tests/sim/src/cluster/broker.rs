//! One simulated broker: carries out its replica's effects, and may crash between any two.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_engine::replica::{
    AcceptedLeader, Assignment, Body, DiskOp, Effect, Event, Fault, Forgotten, History, Input,
    Limits, Loaded, MemberId, Message, Promise, Read, Replica, Upstream,
};
use felix_model::{BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, TimeMs};

use super::check::{Check, Twin};
use super::disk::Disk;
use super::world::{Step, World};

/// Small enough that windows fill up and followers are served from disk.
const LIMITS: Limits = Limits {
    commit_deadline_ms: 3_000,
    window_bytes: 600,
    append_bytes: 200,
};

#[derive(Debug)]
pub(super) struct Broker {
    id: MemberId,
    pub(super) disk: Disk,
    pub(super) backup: Disk,
    pub(super) is_up: bool,
    pub(super) paused_until: TimeMs,
    /// The broker is killed after this many more effects.
    pub(super) effects_left: Option<u64>,
    pub(super) replica: Option<Replica>,
    /// The copy with which the broker answers its leader's rounds, without asking the replica.
    followed: Option<AcceptedLeader>,
    /// The disk has refused a write, and takes none until the log is opened again.
    is_refusing: bool,
    wakes_at: Option<TimeMs>,
    /// The generation in which the broker takes no more writes, because a handover is planned.
    closed: Generation,
    /// The number of batches that the broker has acknowledged in its current generation.
    pub(super) committed: usize,
    /// Each read's round, and whether its value was out of date when it began.
    reads: Vec<(u64, bool)>,
    /// The number of batches in each copy that is being sent, by ticket.
    copies: BTreeMap<u64, usize>,
}

impl Broker {
    pub(super) fn new(id: MemberId) -> Self {
        Self {
            id,
            disk: Disk::default(),
            backup: Disk::default(),
            is_up: true,
            paused_until: TimeMs::ZERO,
            effects_left: None,
            replica: None,
            followed: None,
            is_refusing: false,
            wakes_at: None,
            closed: Generation::ZERO,
            committed: 0,
            reads: Vec::new(),
            copies: BTreeMap::new(),
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        self.replica.as_ref().is_some_and(Replica::is_serving)
    }

    pub(super) fn takes_writes(&self) -> bool {
        self.is_serving() && self.closed != self.disk.promise.generation && !self.disk.is_full()
    }

    pub(super) fn kill(&mut self) {
        self.disk.cut(self.disk.written);
        (self.is_up, self.replica, self.effects_left) = (false, None, None);
        self.followed = None;
        self.is_refusing = false;
    }

    pub(super) fn step(&mut self, world: &mut World, step: Step) {
        let input = match step {
            Step::Input(Input::Message(from, message)) => self.receive(world, from, message),
            Step::Input(input) => Some(input),
            Step::Learn => self.learn(world),
            Step::Written => Some(self.written(world)),
            Step::Write(value) => (self.takes_writes() && world.has_room).then(|| {
                let value =
                    value.unwrap_or_else(|| world.random.next().to_be_bytes().to_vec().into());
                Input::Propose(record(
                    self.disk.offset(self.disk.log.len()),
                    self.disk.promise.generation,
                    &value,
                ))
            }),
            Step::Read => {
                self.read(world);
                None
            }
            Step::Wake => {
                self.wakes_at.take_if(|at| *at <= world.now);
                None
            }
        };
        if let Some((replica, input)) = self.replica.as_mut().zip(input) {
            replica.handle(world.now, input);
        }
        self.poll(world);
    }

    fn receive(&mut self, world: &mut World, from: MemberId, message: Message) -> Option<Input> {
        if let Some(answer) = self.followed.and_then(|it| it.confirm(from, &message)) {
            world.send(self.id, from, answer);
            return None;
        }
        if let Body::Up(Upstream::Confirmed(round)) = message.body
            && world.is(Twin::TrustsOneFollower)
            && self.is_serving()
            && message.generation == self.disk.promise.generation
        {
            self.answer_reads(world, round);
        }
        Some(Input::Message(from, message))
    }

    fn learn(&mut self, world: &mut World) -> Option<Input> {
        let mut assignment: Assignment = world.assignment.clone();
        if world.is(Twin::ForgetsLoss) {
            assignment.loss = None;
        }
        if !assignment.members().contains(&self.id) {
            self.followed = None;
            if self.replica.take().is_some() {
                self.disk.cut(0);
                self.disk.fault = Some(Fault::Missing);
            }
            return None;
        }
        let starts_bare = world.starts_bare();
        if let Some(replica) = &mut self.replica {
            replica.start_bare(starts_bare);
            // Restoring the control plane from a backup can undo a planned change.
            if assignment.generation <= self.closed {
                self.closed = Generation::ZERO;
            }
            if world.planned != assignment.generation || world.is(Twin::HandsOverAtOnce) {
                return Some(Input::Assign(assignment));
            }
            if replica.is_serving() && assignment.generation > self.disk.promise.generation {
                self.closed = self.disk.promise.generation;
                if replica.committed_end().is_none() {
                    let pause = if world.is_faulty { 20 } else { 1 };
                    world.schedule(pause, self.id, Step::Learn);
                    return None;
                }
            }
            return Some(Input::HandOver(assignment));
        }
        let mut promise = self.disk.promise.clone();
        let is_restored = self.check_progress(world);
        if world.is(Twin::IgnoresLoss) {
            promise.forgotten = Forgotten::Nothing;
        }
        if world.is(Twin::ForgetsPromise) {
            promise.generation = promise.generation.min(Generation(1));
        }
        if world.is(Twin::ForgetsBareStarts) {
            promise.history.bare.clear();
        }
        if world.is(Twin::FlushesHistoryLate) && promise.leader != Some(self.id) {
            let end = self.disk.offset(self.disk.log.len());
            let History { starts, bare } = &mut promise.history;
            starts.retain(|(_, start)| *start < end);
            bare.retain(|bare| starts.iter().any(|(generation, _)| generation == bare));
        }
        let mut replica = Replica::new(self.id, promise, assignment, LIMITS, world.random.next());
        replica.start_bare(starts_bare);
        if !world.is(Twin::ForgetsCommitted) {
            replica.handle(world.now, Input::WasCommitted(self.disk.committed));
        }
        (self.replica, self.wakes_at) = (Some(replica), None);
        is_restored.then_some(Input::Failed(Fault::Restored))
    }

    /// Returns whether the disk has less progress than the peers remember, which means that it was rolled back.
    fn check_progress(&mut self, world: &World) -> bool {
        let remembered = world.progress.get(&self.id).copied().unwrap_or(0);
        let disk = &mut self.disk;
        disk.progress.start(world.now.plus(1));
        disk.is_rolled_back = false;
        let is_restored = disk.progress.has_lost(remembered) && !world.is(Twin::MissesRollback);
        if is_restored {
            disk.promise.forgotten = disk.promise.forgotten.max(Forgotten::Suffix);
            disk.progress.accept_loss(remembered);
        }
        is_restored
    }

    fn written(&mut self, world: &mut World) -> Input {
        let disk = &mut self.disk;
        disk.written = disk.log.len().min(disk.written + 1);
        if world.plan.flushes || (world.is_faulty && world.random.percent(3)) {
            disk.flushed = disk.written;
        }
        if world.is(Twin::AcksAlone) && self.is_serving() {
            self.commit(world, self.disk.written);
        }
        Input::Held(self.disk.offset(self.disk.written))
    }

    fn read(&mut self, world: &mut World) {
        let Some(round) = self.replica.as_mut().and_then(Replica::confirm) else {
            return;
        };
        let round = round - u64::from(world.is(Twin::JoinsOpenRound));
        self.reads
            .push((round, self.committed < world.checker.committed.len()));
        if world.is(Twin::ReadsAlone) {
            self.answer_reads(world, round);
        }
        if world.is(Twin::Chatters) {
            world.schedule(2_000, self.id, Step::Read);
        }
    }

    fn poll(&mut self, world: &mut World) {
        while let Some(replica) = &mut self.replica {
            let effects = replica.poll(world.now, world.now);
            if self.followed.is_none() || !world.is(Twin::ConfirmsOldLeader) {
                self.followed = replica.followed();
            }
            let committed = replica.stored_marks().committed;
            if let Some(due) = replica.next_timeout()
                && self.wakes_at.is_none_or(|planned| due < planned)
            {
                self.wakes_at = Some(due);
                world.schedule(due.since(world.now).max(1), self.id, Step::Wake);
            }
            let has_news = effects
                .iter()
                .any(|effect| matches!(effect, Effect::Disk(_)));
            for effect in effects {
                if self.effects_left == Some(0) {
                    return self.kill();
                }
                self.effects_left = self.effects_left.map(|left| left - 1);
                world.trace(self.id, &effect);
                self.carry_out(world, effect);
            }
            let end = self.disk.offset(self.disk.log.len());
            self.disk.committed = self.disk.committed.max(committed).min(end);
            if !has_news && !self.is_refusing {
                return;
            }
            if let Some(replica) = &mut self.replica
                && std::mem::take(&mut self.is_refusing)
            {
                replica.handle(world.now, Input::Failed(Fault::Refused));
            }
        }
    }

    fn carry_out(&mut self, world: &mut World, effect: Effect) {
        if matches!(effect, Effect::Save(_) | Effect::Write(..)) {
            self.disk.progress.advance();
            world.progress.insert(self.id, self.disk.progress.value);
        }
        match effect {
            Effect::Save(promise) => self.save(world, promise),
            Effect::Disk(op) => {
                self.check_cut(world, &op);
                world.tally.truncations +=
                    u64::from(matches!(op, DiskOp::Truncate(_) | DiskOp::SetAside(_)));
                world.tally.copies +=
                    u64::from(matches!(&op, DiskOp::Stage(chunk) if chunk.is_last()));
                let result = self.disk.perform(op, world.plan.flushes);
                if let Some(replica) = &mut self.replica {
                    replica.handle(world.now, result);
                }
            }
            Effect::Write(batch, _) => self.write(world, batch),
            Effect::Flush(ticket) => {
                if !world.is(Twin::SkipsFlush) {
                    self.disk.flushed = self.disk.written;
                }
                world.soon(self.id, Step::Input(Input::Flushed(ticket)));
            }
            Effect::Read(to, ticket, read) => {
                let loaded = match read {
                    Read::Batches(range) => self.disk.read(&range),
                    Read::Chunk(index) => {
                        let end = self
                            .copies
                            .entry(ticket)
                            .or_insert_with(|| self.disk.dense_from());
                        self.disk.chunk(ticket, index, *end)
                    }
                    Read::Survivors => Loaded::Survivors(vec![0; self.disk.dense_from()].into()),
                };
                world.soon(self.id, Step::Input(Input::Loaded(to, ticket, loaded)));
            }
            Effect::Send(to, mut message) => {
                if let Body::Up(Upstream::Promised(answer)) = &mut message.body
                    && world.is(Twin::OffersDamagedLog)
                {
                    answer.tip = self.disk.promise.history.tip(answer.tip.end);
                }
                world.send(self.id, to, message);
            }
            Effect::Trim(start) if world.is(Twin::TrimsOnlyWhatItHolds) && start < world.start => {}
            Effect::Trim(start) => self.shrink(world, start, Offset::ZERO),
            Effect::Compact(list) => self.shrink(world, Offset::ZERO, self.disk.offset(list.len())),
            Effect::Committed(end) => self.commit(world, self.disk.length(end)),
            Effect::Confirmed(round) => self.answer_reads(world, round),
            Effect::Event(event) => {
                world.tally.takeovers += u64::from(matches!(event, Event::Leading { .. }));
                if matches!(event, Event::Deposed { .. }) {
                    let failed = self.disk.log.len().saturating_sub(self.committed);
                    world.tally.failed_writes += failed as u64;
                }
                if let Event::Leading { generation } = event
                    && world.is(Twin::SeatsWithoutNewcomers)
                {
                    world.requests.push((self.id, Event::Seated { generation }));
                }
                world.requests.push((self.id, event));
            }
        }
    }

    fn save(&mut self, world: &mut World, promise: Promise) {
        let generation = promise.generation;
        let starts_bare = promise.leader == Some(self.id)
            && promise.history.bare.last() == Some(&generation)
            && !self.disk.promise.history.has_started(generation);
        self.disk.promise = promise;
        if !starts_bare {
            return;
        }
        self.start(world, generation);
        if world.is(Twin::TakesSilenceForZero) && self.disk.log.is_empty() {
            let (end, cleaned_to) = (Offset::ZERO, Offset::ZERO);
            for member in world.assignment.members() {
                let body = Body::Up(Upstream::Resume { end, cleaned_to });
                let input = Input::Message(member, Message { generation, body });
                world.schedule(0, self.id, Step::Input(input));
            }
        }
    }

    fn start(&mut self, world: &mut World, generation: Generation) {
        world.checker.start(generation, &self.disk.log);
        self.committed = 0;
        self.reads.clear();
    }

    fn check_cut(&self, world: &mut World, op: &DiskOp) {
        let was_lost = world.assignment.loss.is_some() || world.checker.may_have_lost;
        let detail = match *op {
            // A replica whose generations the leader has forgotten starts from zero.
            DiskOp::Truncate(end) if Offset::ZERO < end && end < self.disk.committed => {
                format!("{:?} deleted committed records from {end}", self.id)
            }
            DiskOp::SetAside(end) if !was_lost => {
                format!("{:?} raised a false alarm at {end}", self.id)
            }
            DiskOp::SetAside(end) => {
                world.tally.set_aside += (self.disk.log.len() - self.disk.length(end)) as u64;
                return;
            }
            DiskOp::Truncate(_) | DiskOp::Open | DiskOp::OpenIntact | DiskOp::Stage(_) => return,
        };
        world.checker.fail(Check::Kept, detail);
    }

    fn write(&mut self, world: &mut World, mut batch: Bytes) {
        let generation = self.disk.promise.generation;
        let is_control = BatchHeader::parse(&batch).is_ok_and(|header| header.is_control());
        self.is_refusing |= (self.disk.has_used_its_reserve() && !is_control)
            || (self.disk.is_full() && world.is(Twin::KeepsNoReserve));
        if self.is_refusing {
            return;
        }
        let is_start = |batch: &Bytes| {
            BatchHeader::parse(batch)
                .is_ok_and(|header| header.is_control() && header.generation() == Some(generation))
        };
        // After several losses a generation starts with several records.
        let has_started = |last: &Bytes| world.assignment.loss.is_some() && is_start(last);
        if self.disk.promise.leader != Some(self.id) {
            if world.is(Twin::AltersRecords) {
                batch = record(self.disk.offset(self.disk.log.len()), generation, b"other");
            }
        } else if is_start(&batch) && !self.disk.log.last().is_some_and(has_started) {
            self.start(world, generation);
        }
        self.disk.log.push(batch);
        world.soon(self.id, Step::Written);
    }

    /// Retention and compaction flush the log first.
    pub(super) fn shrink(&mut self, world: &mut World, start: Offset, cleaned_to: Offset) {
        world.start = world.start.max(start);
        let extent = &mut self.disk.extent;
        extent.start = extent.start.max(start);
        extent.cleaned_to = extent.cleaned_to.max(cleaned_to);
        self.disk.flushed = self.disk.written;
        if let Some(replica) = &mut self.replica {
            replica.handle(world.now, Input::Shrunk(*extent));
        }
    }

    fn commit(&mut self, world: &mut World, end: usize) {
        for (offset, record) in self
            .disk
            .log
            .iter()
            .enumerate()
            .take(end)
            .skip(self.committed)
        {
            world
                .checker
                .commit(offset, record, self.disk.promise.generation);
        }
        self.committed = self.committed.max(end);
        let generation = self.disk.promise.generation;
        world.checker.serve(generation, self.committed);
    }

    fn answer_reads(&mut self, world: &mut World, round: u64) {
        for (_, is_stale) in self.reads.extract_if(.., |(awaited, _)| *awaited <= round) {
            world.tally.reads += 1;
            if is_stale {
                world.checker.fail(
                    Check::Linearizable,
                    format!("{:?} answered with an old value", self.id),
                );
            }
        }
    }
}

pub(super) fn record(offset: Offset, generation: Generation, value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let pushed = builder.push(0, None, Some(value), &[]);
    let mut batch = pushed.and_then(|()| builder.finish()).unwrap_or_default();
    felix_model::patch(&mut batch, offset, generation);
    batch.freeze()
}
