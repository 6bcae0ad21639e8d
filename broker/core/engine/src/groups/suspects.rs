//! Keeps a job that kills its worker from using up the attempts of the jobs that ran beside it.
//!
//! A record is a *suspect* while its latest attempts ended without an answer. From the second such attempt on, a
//! worker gets only a few suspects at a time. A suspect's last attempt runs alone. If every worker is busy then, one of
//! them is *drained*: it gets no records until it has settled those that it has. A worker says if it has jobs of
//! other shards, and is then asked to drain itself.
//!
//! Nothing here is stored. A new leader suspects every record whose attempt it finds unanswered.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::TimeMs;

use super::core::{Core, Lease, Reading, WaitingPoll};
use super::fold::{Open, Phase};
use super::group::Group;
use super::limits;
use super::request::Holder;

/// Limits the other records that a worker may hold while it holds a suspect. Stricter rules sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Isolation {
    /// No other record.
    Alone,
    /// This many suspects in all, and any other records.
    Among(usize),
}

impl Isolation {
    /// The rule for a record's next attempt, if it needs one.
    pub(super) fn of(open: &Open, attempts_max: u32) -> Option<Self> {
        match open.unanswered {
            0 => None,
            _ if open.attempts + 1 >= attempts_max => Some(Self::Alone),
            1 => None,
            count => {
                let halved = limits::SUSPECTS_MAX.checked_shr(count - 2).unwrap_or(0);
                Some(Self::Among(halved.max(1)))
            }
        }
    }
}

/// Identifies a worker by its name, or else by its connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Worker {
    Member(Arc<[u8]>),
    Connection(u64),
}

impl Worker {
    fn of(holder: &Holder) -> Self {
        let member = holder.member.clone();
        member.map_or(Self::Connection(holder.connection), Self::Member)
    }

    fn of_lease(lease: &Lease) -> Self {
        let member = lease.worker();
        member.map_or_else(|| Self::of(&lease.holder), Self::Member)
    }
}

/// The records that one worker holds, or is about to get.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    is_busy: bool,
    suspects: usize,
    strictest: Option<Isolation>,
}

impl Load {
    /// Adds a record, unless that would break its rule or that of another record.
    pub(super) fn admit(&mut self, rule: Option<Isolation>) -> bool {
        let is_admitted = match (self.strictest, rule) {
            (Some(Isolation::Alone), _) => false,
            (_, None) | (None, Some(Isolation::Among(_))) => true,
            (_, Some(Isolation::Alone)) => !self.is_busy,
            (Some(Isolation::Among(held)), Some(Isolation::Among(own))) => {
                self.suspects < held.min(own)
            }
        };
        if is_admitted {
            self.add(rule);
        }
        is_admitted
    }

    fn add(&mut self, rule: Option<Isolation>) {
        self.is_busy = true;
        self.suspects += usize::from(rule.is_some());
        self.strictest = self.strictest.into_iter().chain(rule).min();
    }
}

/// The suspects that need a rule.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// The rule for each suspect's next or running attempt.
    rules: BTreeMap<u64, Isolation>,
    drained: Option<Worker>,
    /// No further worker is asked to drain itself before this time.
    next_drain: TimeMs,
}

impl Suspects {
    pub(super) fn rule(&self, offset: u64) -> Option<Isolation> {
        self.rules.get(&offset).copied()
    }

    pub(super) fn set_rule(&mut self, offset: u64, rule: Option<Isolation>) {
        match rule {
            Some(rule) => self.rules.insert(offset, rule),
            None => self.rules.remove(&offset),
        };
    }

    /// Once a worker has taken a suspect that runs alone, the next one need not wait to ask for a worker.
    pub(super) fn note_delivery(&mut self, offset: u64) {
        if self.rule(offset) == Some(Isolation::Alone) {
            self.next_drain = TimeMs::ZERO;
        }
    }

    /// Whether a worker may get any record at all.
    fn may_serve(&self, worker: &Worker, load: Load) -> bool {
        let is_drained = load.is_busy && self.drained.as_ref() == Some(worker);
        !is_drained && load.strictest != Some(Isolation::Alone)
    }
}

impl Group {
    /// Queues claimed records again, after their worker has died or gone silent.
    pub(super) fn suspect(&mut self, core: &mut Core, offsets: &[u64]) {
        for &offset in offsets {
            self.leave(core, offset);
            if let Some(open) = self.fold.open.get_mut(&offset) {
                open.unanswered += 1;
            }
        }
        self.owe(core, offsets.iter().copied());
    }

    /// Forgets the attempts that ended without an answer, because a worker has now answered one.
    pub(super) fn acquit(&mut self, offset: u64) {
        if let Some(open) = self.fold.open.get_mut(&offset) {
            open.unanswered = 0;
        }
        self.suspects.set_rule(offset, None);
    }

    /// The first suspect that waits for an idle worker.
    pub(super) fn first_to_run_alone(&self) -> Option<u64> {
        let mut rules = self.suspects.rules.iter();
        let found = rules.find(|(at, rule)| **rule == Isolation::Alone && self.owed.contains(at));
        found.map(|(offset, _)| *offset)
    }

    /// Whether to ask a poll's worker to drain itself. Few are asked, so that the others go on working.
    pub(super) fn must_drain(&mut self, core: &Core, waiting: &WaitingPoll) -> bool {
        let must_drain = waiting.poll.is_busy
            && core.now() >= self.suspects.next_drain
            && self.first_to_run_alone().is_some()
            && self.allowance(core) > 0;
        if must_drain {
            self.suspects.next_drain = core.now().plus(limits::DRAIN_PAUSE_MS);
        }
        must_drain
    }

    /// Moves the poll to serve next to the front of the queue, and returns its worker's load. Returns `None` if no
    /// waiting worker may get a record.
    pub(super) fn choose_poll(&mut self, core: &Core) -> Option<Load> {
        let open = &self.fold.open;
        self.suspects.rules.retain(|at, _| open.contains_key(at));
        if self.suspects.rules.is_empty() {
            self.suspects.drained = None;
            return Some(Load::default());
        }
        let loads = self.loads(core);
        let workers = self.waiting.iter().map(|it| Worker::of(&it.poll.holder));
        let earlier = self.suspects.drained.take();
        if self.first_to_run_alone().is_some() {
            let mut candidates = earlier.into_iter().chain(workers);
            self.suspects.drained = candidates.find(|worker| loads.contains_key(worker));
        }
        let polls = self.waiting.iter().enumerate();
        let mut servable = polls.filter_map(|(place, waiting)| {
            let worker = Worker::of(&waiting.poll.holder);
            let mut load = loads.get(&worker).copied().unwrap_or_default();
            load.is_busy |= waiting.poll.is_busy;
            let may_serve = self.suspects.may_serve(&worker, load);
            may_serve.then_some((place, waiting.mode, load))
        });
        let first = servable.clone().next()?;
        let taker = servable.find(|(_, mode, load)| !self.select_owed(*mode, 1, *load).is_empty());
        let (place, _, load) = taker.unwrap_or(first);
        let chosen = self.waiting.remove(place)?;
        self.waiting.push_front(chosen);
        Some(load)
    }

    /// The load of a poll's worker, or `None` if that worker may get no record.
    pub(super) fn load_of(&self, core: &Core, waiting: &WaitingPoll) -> Option<Load> {
        if self.suspects.rules.is_empty() {
            return Some(Load::default());
        }
        let worker = Worker::of(&waiting.poll.holder);
        let mut load = self.loads(core).remove(&worker).unwrap_or_default();
        load.is_busy |= waiting.poll.is_busy;
        self.suspects.may_serve(&worker, load).then_some(load)
    }

    /// Whether the rules may be why a poll has got nothing. Such a poll waits even if it is non-blocking. Its worker
    /// would otherwise learn that the group has records, and ask again without a pause.
    pub(super) fn is_held_back(&self, core: &Core, waiting: &WaitingPoll) -> bool {
        !self.suspects.rules.is_empty()
            && self.allowance(core) > 0
            && (!self.owed.is_empty() || self.load_of(core, waiting).is_none())
    }

    /// The loads of the busy workers.
    fn loads(&self, core: &Core) -> BTreeMap<Worker, Load> {
        let fetching = |reading: &Reading| {
            if let Reading::Poll { group, waiting, .. } = reading {
                return (*group == self.id).then(|| Worker::of(&waiting.poll.holder));
            }
            None
        };
        let leases = core.leases().filter(|lease| lease.group == self.id);
        let parked = self.parked.values().map(|it| Worker::of(&it.holder));
        let busy = leases.map(Worker::of_lease).chain(parked);
        let mut loads: BTreeMap<Worker, Load> = BTreeMap::new();
        for worker in busy.chain(core.reads.values().filter_map(fetching)) {
            loads.entry(worker).or_default().add(None);
        }
        for (offset, rule) in &self.suspects.rules {
            let worker = match self.fold.open.get(offset).map(|open| open.state) {
                Some(Phase::Claimed(lease)) => core.lease_of(lease).map(Worker::of_lease),
                Some(Phase::Fetching(read)) => core.reads.get(&read).and_then(fetching),
                Some(Phase::Reserved(_)) => {
                    self.parked.get(offset).map(|it| Worker::of(&it.holder))
                }
                Some(Phase::Owed | Phase::Resting(_) | Phase::Burying) | None => None,
            };
            if let Some(worker) = worker {
                loads.entry(worker).or_default().add(Some(*rule));
            }
        }
        loads
    }
}
