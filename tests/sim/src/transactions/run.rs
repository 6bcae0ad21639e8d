//! Runs one seed: steps under faults, then steps without them until everything has settled.

use felix_engine::transactions::{Coordinator, Record};
use felix_model::transaction::{self, Control, ProducerEpoch, Stamp};
use felix_model::{Generation, Offset, ProducerId, TimeMs, patch};

use super::Plan;
use super::backup::Backup;
use super::check::{Check, Violation};
use super::client::Client;
use super::coordinator::encode;
use super::leader::{Leader, store};
use super::world::{
    Caller, IDS, LOGS, LeaderId, Reply, Request, STREAMS, Step, Tally, World, Writes,
};

/// The number of steps under faults, not counting ticks.
const FAULTY_STEPS: u64 = 2_000;

/// How long a run may take to settle after its faults. It is far more than any delay or timeout.
const SETTLE_MS_MAX: u64 = 20_000;

const TICK_MS: u64 = 20;

/// The results of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The first violation of each rule.
    pub violations: Vec<Violation>,
    /// The run's counts.
    pub tally: Tally,
}

pub(super) struct Simulation {
    pub(super) world: World,
    /// The current leaders and the deposed ones.
    pub(super) leaders: Vec<Leader>,
    pub(super) clients: Vec<Client>,
    pub(super) backup: Option<Backup>,
}

/// Runs one seed.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    let mut simulation = Simulation::new(World::new(plan));
    // In thousandths of the steps.
    let fault_rate = simulation.world.random.pick([10, 30, 60]);
    let mut steps = 0;
    // The limit on time ends a run in which nothing can happen any more.
    while steps < FAULTY_STEPS && simulation.world.now < TimeMs(SETTLE_MS_MAX) {
        if !simulation.step() {
            continue;
        }
        steps += 1;
        if simulation.world.random.below(1_000) < fault_rate {
            simulation.inject_fault();
        }
    }
    simulation.settle();
    let mut world = simulation.world;
    world.check_history();
    Outcome {
        violations: world.checker.violations,
        tally: world.tally,
    }
}

impl Simulation {
    fn new(mut world: World) -> Self {
        if world.random.percent(10) {
            use_up_epochs(&mut world);
        }
        world.schedule(1, Step::Tick);
        let mut simulation = Self {
            clients: (0..IDS).map(|id| Client::new(&mut world, id, id)).collect(),
            leaders: Vec::new(),
            backup: None,
            world,
        };
        (0..LOGS).for_each(|log| simulation.elect(log));
        simulation
    }

    /// Takes the next step. Returns `false` for a tick.
    fn step(&mut self) -> bool {
        let world = &mut self.world;
        let Some(((now, _), step)) = world.steps.pop_first() else {
            return false;
        };
        world.now = now;
        if let Step::Reply(Caller::Coordinator(id, _), _)
        | Step::Replicate(id)
        | Step::Input(id, _)
        | Step::Confirm(id, ..) = *step
            && let Some(leader) = self.leaders.iter().find(|it| it.id == id)
            && now < leader.frozen_until
        {
            world.schedule(leader.frozen_until.since(now), *step);
            return true;
        }
        if world.plan.is_printed && !matches!(*step, Step::Tick) {
            println!("{now:>6} {step:?}");
        }
        match *step {
            Step::Request(log, request, caller) => self.route(log, request, caller),
            Step::Reply(Caller::Client { index, serial }, reply) => {
                self.clients[index].receive(world, serial, reply);
            }
            Step::Reply(Caller::Coordinator(id, message), reply) => {
                self.with(id, |leader, world| leader.sent(world, *message, &reply));
            }
            Step::Replicate(id) => self.with(id, Leader::replicate),
            Step::Input(id, input) => self.with(id, |leader, _| leader.inputs.push_back(input)),
            Step::Confirm(id, caller, reply) if world.is_current(id) => world.reply(caller, reply),
            Step::Confirm(_, caller, _) => {
                world.count("unconfirmed answers");
                world.reply(caller, Reply::Unknown);
            }
            Step::Open(id) if world.is_current(id) && !world.logs[id.log].is_deleted => {
                let mut leader = Leader::open(world, id);
                leader.run(world);
                self.leaders.push(leader);
            }
            Step::Close(id) => self.close(|it| it == id),
            Step::Reopen(id) if world.is_current(id) => self.fail_over(id.log, 0),
            Step::Backup => self.continue_backup(),
            Step::Open(_) | Step::Reopen(_) | Step::Reply(Caller::None, _) => {}
            Step::Tick => {
                self.leaders.iter_mut().for_each(|it| it.tick(world));
                self.clients.iter_mut().for_each(|it| it.tick(world));
                world.schedule(TICK_MS, Step::Tick);
                self.abort_hanging();
                return false;
            }
        }
        true
    }

    /// Passes a request to any broker that believes that it leads the log.
    fn route(&mut self, log: usize, request: Request, mut caller: Caller) {
        let world = &mut self.world;
        if world.logs[log].is_deleted {
            return world.reply(caller, Reply::Gone);
        }
        if world.now < world.logs[log].cut_until {
            world.count("requests into a cut");
            world.time_out(std::mem::replace(&mut caller, Caller::None));
            // A cut may lose only the reply.
            if world.random.percent(50) {
                return;
            }
        }
        let leaders = self.leaders.iter_mut().filter(|it| it.id.log == log);
        let mut leaders: Vec<_> = leaders.collect();
        let chosen = world.random.index(leaders.len());
        let Some(leader) = leaders.get_mut(chosen) else {
            return world.reply(caller, Reply::Unknown);
        };
        if world.now < leader.frozen_until {
            world.count("requests to a frozen leader");
            if request.may_be_late() {
                let delay = leader.frozen_until.since(world.now);
                world.schedule(delay, Step::Request(log, request, caller));
            }
            return;
        }
        leader.serve(world, request, caller);
        leader.run(world);
    }

    /// Lets a leader act, unless it has closed.
    pub(super) fn with(&mut self, id: LeaderId, act: impl FnOnce(&mut Leader, &mut World)) {
        if let Some(leader) = self.leaders.iter_mut().find(|it| it.id == id) {
            act(leader, &mut self.world);
            leader.run(&mut self.world);
        }
    }

    pub(super) fn current(&self, log: usize) -> LeaderId {
        let generation = self.world.logs[log].generation;
        LeaderId { log, generation }
    }

    pub(super) fn close(&mut self, is_closed: impl Fn(LeaderId) -> bool) {
        for leader in self.leaders.extract_if(.., |it| is_closed(it.id)) {
            leader.close(&mut self.world);
        }
    }

    fn coordinators(&self) -> impl Iterator<Item = (usize, &Coordinator)> {
        let current = self
            .leaders
            .iter()
            .filter(|it| self.world.is_current(it.id));
        current.filter_map(|it| Some((it.id.log, &it.coordinating.as_ref()?.core)))
    }

    /// Does what an operator does about the transactions that may hang, once their coordinator has finished them.
    fn abort_hanging(&mut self) {
        for index in STREAMS {
            let log = &self.world.logs[index];
            if !(log.has_forgotten || log.has_lost) || log.is_deleted {
                continue;
            }
            let is_finished = |begin: &Control| {
                let is_it = |it: &Record| {
                    (it.transaction.as_ref()).is_some_and(|it| it.number == begin.number)
                };
                self.coordinators().any(|(shard, core)| {
                    shard == begin.coordinator.0 as usize
                        && !core.unfinished().any(|(_, record)| is_it(record))
                })
            };
            let mut open = log.spans.iter().filter(|it| it.marker.is_none());
            if let Some(span) = open.find(|it| is_finished(&it.begin) && log.may_hang(it)) {
                let marker = Control {
                    position: Stamp::default(),
                    step: transaction::Step::Marker(transaction::Outcome::Abort),
                    ..span.begin
                };
                self.world.count("aborts by an operator");
                let abort = Request::Control(marker, Writes::default());
                self.world.request(index, abort, Caller::None);
            }
        }
    }

    /// Ends the faults. Each client stops after its next commit.
    fn settle(&mut self) {
        self.world.is_faulty = false;
        (self.clients.iter_mut()).for_each(|it| it.is_stopped |= it.is_zombie);
        let deadline = self.world.now.plus(SETTLE_MS_MAX);
        while let Some(unsettled) = self.unsettled() {
            if self.world.now > deadline {
                return self.world.fail(Check::Live, unsettled.to_owned());
            }
            while self.step() {}
        }
        for leader in &self.leaders {
            leader.check_replay(&mut self.world);
        }
    }

    fn unsettled(&self) -> Option<&'static str> {
        let logs = self.world.logs.iter().filter(|it| !it.is_deleted);
        let is_behind = |it: &Leader| {
            STREAMS.contains(&it.id.log) && it.position < it.core.shard().visible_end()
        };
        if self.clients.iter().any(|it| !it.is_stopped) {
            Some("a client cannot commit")
        } else if self.world.steps.len() > 1 {
            Some("messages keep being sent")
        } else if (self.coordinators()).any(|it| it.1.unfinished().next().is_some()) {
            Some("a coordinator does not finish a transaction")
        } else if logs.flat_map(|it| &it.spans).any(|it| it.marker.is_none()) {
            Some("a transaction hangs")
        } else {
            (self.leaders.iter().any(is_behind)).then_some("a subscriber does not catch up")
        }
    }
}

/// Gives the first id one of its last epochs, so that its producer id changes during the run.
fn use_up_epochs(world: &mut World) {
    let record = Record {
        producer: ProducerEpoch {
            id: ProducerId(world.unique()),
            epoch: i16::MAX - 3,
        },
        previous: None,
        revision: None,
        timeout_ms: 1,
        updated: TimeMs::ZERO,
        stamp: Stamp::default(),
        transaction: None,
    };
    let mut batch = encode(&world.ids[0], Some(&record)).unwrap_or_default();
    patch(&mut batch, Offset::ZERO, Generation::ZERO);
    store(world, 0, batch.freeze());
}
