//! The clock, network and control plane of a simulated cluster, and what a test can do to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use felix_engine::replica::{Assignment, Event, Input, MemberId, Message, Replica, Status};
use felix_model::{Generation, Offset, TimeMs};

use super::broker::Broker;
use super::campaign::Tally;
use super::check::{Checker, Twin, Violation};
use crate::random::Random;

/// The settings of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The source of every random choice.
    pub seed: u64,
    /// How many brokers there are, numbered from 1.
    pub brokers: u32,
    /// Whether replicas flush before they acknowledge.
    pub flushes: bool,
    /// How leaders start their generations.
    pub starts: Starts,
    /// A deliberate defect.
    pub twin: Option<Twin>,
    /// Whether to print every step.
    pub is_printed: bool,
}

/// How leaders start their generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starts {
    /// With a start record, as in a cache, or before `cluster finalize`.
    Recorded,
    /// In the history alone.
    Bare,
    /// Each broker chooses anew with each assignment, which covers any order in which they learn of `cluster finalize`.
    Mixed,
}

impl Plan {
    /// Consecutive seeds cover three and five brokers, with and without flushing, and each kind of start.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        Self {
            seed,
            brokers: if seed & 1 == 0 { 3 } else { 5 },
            flushes: seed & 2 == 0,
            starts: match seed & 12 {
                0 => Starts::Recorded,
                8 => Starts::Mixed,
                _ => Starts::Bare,
            },
            twin: None,
            is_printed: false,
        }
    }
}

/// Something that happens to one broker.
#[derive(Debug)]
pub(super) enum Step {
    Input(Input),
    /// The broker reads the current assignment.
    Learn,
    /// The broker's disk finishes one write.
    Written,
    /// A client writes this value, or a random one.
    Write(Option<Bytes>),
    Read,
    Wake,
}

/// Everything outside the brokers.
#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: TimeMs,
    /// While set, messages are lost, repeated and reordered, and disks are sometimes slow.
    pub(super) is_faulty: bool,
    pub(super) assignment: Assignment,
    /// The highest generation ever issued, even if the control plane has forgotten it.
    pub(super) highest: Generation,
    /// The latest generation that began while the previous leader was thought to be alive.
    pub(super) planned: Generation,
    /// The latest progress of each broker, as its peers and the control plane remember it.
    pub(super) progress: BTreeMap<MemberId, u64>,
    /// Whether a majority of the replicas has room. Leaders refuse new records otherwise.
    pub(super) has_room: bool,
    /// The highest start offset that retention has reached on any broker.
    pub(super) start: Offset,
    /// Events on their way to the control plane.
    pub(super) requests: Vec<(MemberId, Event)>,
    pub(super) checker: Checker,
    pub(super) tally: Tally,
    cuts: BTreeSet<(MemberId, MemberId)>,
    steps: BTreeMap<(TimeMs, u64), (MemberId, Step)>,
    scheduled: u64,
}

/// The brokers and their world.
#[derive(Debug)]
pub struct Cluster {
    pub(super) world: World,
    pub(super) brokers: BTreeMap<MemberId, Broker>,
}

impl Cluster {
    /// Running brokers with no assignment yet. Every message and disk write takes one millisecond.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let world = World {
            plan,
            random: Random::new(plan.seed),
            now: TimeMs::ZERO,
            is_faulty: false,
            assignment: Assignment {
                generation: Generation::ZERO,
                leader: MemberId(1),
                replicas: Vec::new(),
                joining: Vec::new(),
                loss: None,
            },
            highest: Generation::ZERO,
            planned: Generation::ZERO,
            progress: BTreeMap::new(),
            has_room: true,
            start: Offset::ZERO,
            requests: Vec::new(),
            checker: Checker::default(),
            tally: Tally::default(),
            cuts: BTreeSet::new(),
            steps: BTreeMap::new(),
            scheduled: 0,
        };
        let brokers = (1..=plan.brokers)
            .map(MemberId)
            .map(|id| (id, Broker::new(id)))
            .collect();
        Self { world, brokers }
    }

    /// Advances the clock and runs the steps that fall due.
    pub fn run_for(&mut self, ms: u64) {
        self.share_disks();
        let world = &mut self.world;
        let until = world.now.plus(ms);
        while let Some(next) = world
            .steps
            .first_entry()
            .filter(|next| next.key().0 <= until)
        {
            let ((now, _), (id, step)) = next.remove_entry();
            world.now = now;
            match self.brokers.get_mut(&id).filter(|broker| broker.is_up) {
                Some(broker) if broker.paused_until > now => {
                    world.schedule(broker.paused_until.since(now), id, step)
                }
                Some(broker) => {
                    world.trace(id, &step);
                    broker.step(world, step);
                }
                None => {}
            }
        }
        world.now = until;
    }

    /// Raises the generation, applies `change` and tells the brokers.
    pub fn assign(&mut self, change: impl FnOnce(&mut Assignment)) {
        self.world.assignment.generation.0 += 1;
        change(&mut self.world.assignment);
        self.world.highest = self.world.highest.max(self.world.assignment.generation);
        self.announce();
    }

    /// Like [`Cluster::assign`], but some brokers are not told.
    pub fn assign_unknown_to(
        &mut self,
        brokers: &[MemberId],
        change: impl FnOnce(&mut Assignment),
    ) {
        self.assign(change);
        let steps = &mut self.world.steps;
        steps.retain(|_, (id, step)| !matches!(step, Step::Learn) || !brokers.contains(id));
    }

    /// Like [`Cluster::assign`], but as a planned handover: the current leader first finishes its writes.
    pub fn plan(&mut self, change: impl FnOnce(&mut Assignment)) {
        self.world.planned = Generation(self.world.assignment.generation.0 + 1);
        self.assign(change);
    }

    fn announce(&mut self) {
        for id in self.brokers.keys() {
            let is_late = self.world.is_faulty && self.world.random.percent(25);
            let delay = if is_late {
                self.world.random.below(4_000)
            } else if self.world.planned == self.world.assignment.generation {
                self.world.random.between(1, 20)
            } else {
                1
            };
            self.world.schedule(delay, *id, Step::Learn);
        }
    }

    /// Sends the control plane a request in a broker's name.
    pub fn request(&mut self, from: MemberId, event: Event) {
        self.world.requests.push((from, event));
    }

    /// Makes the control plane answer the pending requests.
    pub fn answer_requests(&mut self) {
        for (from, event) in std::mem::take(&mut self.world.requests) {
            let is_deaf = self.world.is(Twin::KeepsGeneration);
            let current = &mut self.world.assignment;
            match event {
                Event::NeedsGeneration { above, .. }
                    if from == current.leader && above >= current.generation && !is_deaf =>
                {
                    self.assign(|next| next.generation = Generation(above.0 + 1));
                }
                Event::Seated { generation }
                    if generation == current.generation && !current.joining.is_empty() =>
                {
                    self.check_copies();
                    let current = &mut self.world.assignment;
                    current.replicas = std::mem::take(&mut current.joining);
                    self.world.tally.set_changes += 1;
                    self.announce();
                }
                Event::NeedsGeneration { .. }
                | Event::Seated { .. }
                | Event::Leading { .. }
                | Event::Deposed { .. }
                | Event::Stalled { .. } => {}
            }
        }
    }

    /// Sends a broker a write, which it takes if it serves.
    pub fn write(&mut self, id: MemberId) {
        self.world.schedule(0, id, Step::Write(None));
    }

    /// The broker that serves the highest generation, with that generation.
    pub(crate) fn serving(&self) -> Option<(Generation, MemberId)> {
        let serving = self
            .brokers
            .iter()
            .filter(|(_, broker)| broker.is_serving());
        serving
            .map(|(id, broker)| (broker.disk.promise.generation, *id))
            .max()
    }

    /// Writes a value immediately and returns the log's new length, or `None` if the broker takes no writes now.
    pub fn propose(&mut self, id: MemberId, value: Bytes) -> Option<usize> {
        let broker = self.brokers.get_mut(&id)?;
        if !broker.takes_writes() || !self.world.has_room || broker.paused_until > self.world.now {
            return None;
        }
        let length = broker.disk.log.len() + 1;
        broker.step(&mut self.world, Step::Write(Some(value)));
        Some(length)
    }

    /// The batches that a serving broker has acknowledged or inherited.
    #[must_use]
    pub fn committed(&self, id: MemberId) -> &[Bytes] {
        let broker = self.brokers.get(&id);
        broker
            .and_then(|broker| broker.disk.log.get(..broker.committed))
            .unwrap_or_default()
    }

    /// Sends a broker a read, which it takes if it serves.
    pub fn read(&mut self, id: MemberId) {
        self.world.schedule(0, id, Step::Read);
    }

    /// Kills a broker's process. Its written data survives.
    pub fn kill(&mut self, id: MemberId) {
        self.brokers.entry(id).and_modify(Broker::kill);
    }

    /// Kills a broker and drops its unflushed data.
    pub fn cut_power(&mut self, id: MemberId) {
        self.brokers.entry(id).and_modify(|broker| {
            broker.kill();
            broker.disk.cut(broker.disk.flushed);
            broker.disk.promise.lose_unflushed();
        });
    }

    /// Gives a broker an empty disk, which makes it a new member.
    pub(super) fn swap_disk(&mut self, id: MemberId) {
        let new = MemberId(self.brokers.keys().last().map_or(1, |last| last.0 + 1));
        self.brokers.remove(&id);
        self.brokers.insert(new, Broker::new(new));
    }

    /// Starts a broker that is down.
    pub fn restart(&mut self, id: MemberId) {
        self.brokers
            .entry(id)
            .and_modify(|broker| broker.is_up = true);
        self.world.schedule(0, id, Step::Learn);
        for other in self.brokers.keys() {
            self.world.soon(*other, Step::Input(Input::Connected(id)));
        }
    }

    /// Stops a broker's process for a while.
    pub fn pause(&mut self, id: MemberId, ms: u64) {
        self.brokers
            .entry(id)
            .and_modify(|broker| broker.paused_until = self.world.now.plus(ms));
    }

    /// Drops all messages in one direction.
    pub fn cut(&mut self, from: MemberId, to: MemberId) {
        self.world.cuts.insert((from, to));
    }

    /// Drops all messages between one broker and the others.
    pub fn isolate(&mut self, id: MemberId) {
        self.world.cuts.extend(
            self.brokers
                .keys()
                .flat_map(|other| [(id, *other), (*other, id)]),
        );
    }

    /// Restores all network links.
    pub fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.world.cuts) {
            self.world.soon(from, Step::Input(Input::Connected(to)));
            self.world.soon(to, Step::Input(Input::Connected(from)));
        }
    }

    /// The state of a broker's replica.
    #[must_use]
    pub fn status(&self, id: MemberId) -> Status {
        let replica = self
            .brokers
            .get(&id)
            .and_then(|broker| broker.replica.as_ref());
        replica.map(Replica::status).unwrap_or_default()
    }

    /// The control plane's current assignment.
    #[must_use]
    pub fn assignment(&self) -> &Assignment {
        &self.world.assignment
    }

    /// The counts so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        Tally {
            committed: self.world.checker.committed.len() as u64,
            losses: self.assignment().loss.map_or(0, |loss| loss.count.into()),
            ..self.world.tally
        }
    }

    /// The first violation of each rule.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.world.checker.violations
    }
}

impl World {
    pub(super) fn is(&self, twin: Twin) -> bool {
        self.plan.twin == Some(twin)
    }

    /// Draws whether a broker starts its next generation without a start record.
    pub(super) fn starts_bare(&mut self) -> bool {
        match self.plan.starts {
            Starts::Recorded => false,
            Starts::Bare => !self.is(Twin::WritesStartRecords),
            Starts::Mixed => self.random.percent(50),
        }
    }

    pub(super) fn trace(&self, id: MemberId, what: &dyn Debug) {
        if self.plan.is_printed {
            println!("{:>6} {} {what:?}", self.now, id.0);
        }
    }

    pub(super) fn schedule(&mut self, delay_ms: u64, id: MemberId, step: Step) {
        self.scheduled += 1;
        self.steps
            .insert((self.now.plus(delay_ms), self.scheduled), (id, step));
    }

    pub(super) fn soon(&mut self, id: MemberId, step: Step) {
        let is_slow = self.is_faulty && self.random.percent(2);
        let longest = if is_slow {
            self.random.pick([20, 200, 3_000])
        } else {
            1
        };
        let delay = self.random.between(1, longest);
        self.schedule(delay, id, step);
    }

    pub(super) fn is_cut(&self, from: MemberId, to: MemberId) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub(super) fn send(&mut self, from: MemberId, to: MemberId, message: Message) {
        self.tally.messages += 1;
        if self.is_cut(from, to) || (self.is_faulty && self.random.percent(1)) {
            return;
        }
        if self.is_faulty && self.random.percent(3) {
            let delay = self.random.below(3_000);
            self.schedule(
                delay,
                to,
                Step::Input(Input::Message(from, message.clone())),
            );
        }
        self.soon(to, Step::Input(Input::Message(from, message)));
    }
}
