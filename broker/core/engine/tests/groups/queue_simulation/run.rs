//! One seed's shards and clients, and the loop that drives them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use felix_engine::groups::{GroupReply, GroupRequest, QueueSettings, Ticket};
use felix_model::Records;

use super::clients::{Look, Sender};
use super::faults::Chore;
use super::model::{Answer, Call, Model, Serial};
use super::transactions::Transaction;
use super::workers::Claim;
use super::{KEEP_MS, Twin};
use crate::groups::queue::GROUP;
use crate::groups::world::{RecoveryStep, World, name};

const STEPS: u64 = 500;
pub(super) const ATTEMPTS_MAX: u32 = 3;

/// The names below this number are ids. A job without an id has its serial as its name.
pub(super) const IDS: Name = 6;
pub(super) type Name = u64;

/// A call that the model of a name awaits.
pub(super) type Pending = (Name, u64);

/// The purpose of a request that has no answer yet.
#[derive(Debug)]
pub(super) enum Asked {
    Add { sender: usize, attempt: u64 },
    LateAdd,
    Look(Look),
    Cancel(Pending),
    Poll { worker: u64, at: u64, number: u64 },
    Complete(Pending),
    Redrive(Pending),
    Begin(u64),
    Marker(u64),
    Ignored,
}

/// What the clients know about a job that they have sent.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) name: Name,
    pub(super) shard: usize,
    pub(super) offset: Option<u64>,
    /// The most attempts that it may have had.
    pub(super) attempts: u32,
}

pub(super) struct Run {
    pub(super) twin: Twin,
    dice: u64,
    numbers: u64,
    /// The steps that this seed takes more often, which makes rare races common.
    favourites: [usize; 4],
    /// How many ids this seed uses.
    pub(super) ids: usize,
    pub(super) now: u64,
    pub(super) shards: Vec<World>,
    pub(super) shelf_size: usize,
    pub(super) asked: BTreeMap<(usize, Ticket), Asked>,
    pub(super) models: BTreeMap<Name, Model>,
    pub(super) sent: BTreeMap<Serial, Sent>,
    /// The serial at each offset of each shard, also after the record was removed.
    pub(super) serials: Vec<Vec<Serial>>,
    pub(super) senders: Vec<Sender>,
    /// The shard that each id pointed to when it was last read.
    pub(super) pointers: BTreeMap<Name, usize>,
    /// For each id, a number that was drawn when a transaction last added it.
    pub(super) transacted: BTreeMap<Name, u64>,
    /// For each name, a number that was drawn when it last got a new job.
    pub(super) replaced: BTreeMap<Name, u64>,
    pub(super) claims: Vec<Claim>,
    pub(super) transactions: BTreeMap<u64, Transaction>,
    pub(super) chores: Vec<Chore>,
    /// Whether a look has found an unfinished job since this was reset.
    pub(super) saw_unfinished: bool,
    pub(super) events: BTreeSet<&'static str>,
    pub(super) is_traced: bool,
    fault: Option<String>,
}

impl Run {
    pub(super) fn new(seed: u64, twin: Twin) -> Self {
        let count = 2 + usize::from(seed % 2 == 1);
        let mut run = Self {
            twin,
            dice: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            numbers: IDS,
            favourites: [0; 4],
            ids: 0,
            now: 0,
            shards: Vec::new(),
            shelf_size: if seed % 3 == 1 { 2 } else { 1_000 },
            asked: BTreeMap::new(),
            models: BTreeMap::new(),
            sent: BTreeMap::new(),
            serials: vec![Vec::new(); count],
            senders: (0..2 * count).map(|it| Sender::new(it % count)).collect(),
            pointers: BTreeMap::new(),
            transacted: BTreeMap::new(),
            replaced: BTreeMap::new(),
            claims: Vec::new(),
            transactions: BTreeMap::new(),
            chores: Vec::new(),
            saw_unfinished: false,
            events: BTreeSet::new(),
            is_traced: false,
            fault: None,
        };
        run.favourites = [(); 4].map(|()| run.below(100));
        run.ids = run.pick(&[1, 2, 6]);
        run.shards = (0..count).map(|_| run.new_shard()).collect();
        run
    }

    fn new_shard(&mut self) -> World {
        let mut options = World::usual().options;
        options.attempts_max = ATTEMPTS_MAX;
        options.blocked_max = self.pick(&[1, 1_000]);
        let mut world = World::new(options);
        world.groups.set_shelf_size(self.shelf_size);
        world.queue = Some(QueueSettings {
            group: name(GROUP),
            keep_ms: KEEP_MS >> u8::from(self.twin == Twin::HalfOfKeep),
        });
        world.in_flight = Some(VecDeque::new());
        world.recovers_from_checkpoint = !self.once_in(4);
        if self.twin == Twin::RecoveryWithoutStreamScan {
            world.omitted = Some(RecoveryStep::StreamScan);
        } else if self.twin == Twin::RecoveryWithoutEarlierBatches {
            world.omitted = Some(RecoveryStep::EarlierBatches);
        }
        world
    }

    pub(super) fn complete(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            self.step();
            while self.observe() {}
            self.fault.clone().map_or(Ok(()), Err)?;
        }
        self.drain();
        self.fault.clone().map_or(Ok(()), Err)
    }

    fn step(&mut self) {
        let shard = self.any_shard();
        let (any, favourite) = (self.below(100), self.pick(&{ self.favourites }));
        match self.pick(&[any, any, favourite]) {
            0..10 => self.add(),
            10 => self.send_late_add(),
            11..19 => self.look_at_any(),
            19..21 => self.cancel(),
            21..31 => self.poll(shard),
            31..39 => self.work(),
            39..43 => self.redrive(),
            43..47 => self.start_transaction(),
            47..60 => self.advance_any_transaction(),
            60..66 => self.pass_time(),
            66..69 => self.crash(shard),
            69..74 => self.plan_chore(shard),
            74..78 => self.do_chores(),
            78 => self.shards[shard].refuse_one(),
            79..82 => drop(self.shards[shard].land_one()),
            82..85 => drop(self.shards[shard].commit_one()),
            85..88 => drop(self.shards[shard].report()),
            88..96 => self.shards[shard].settle(),
            _ => self.settle(),
        }
    }

    /// Ends the faults. Every job must then finish, and at last be forgotten.
    fn drain(&mut self) {
        for _ in 0..100 {
            self.settle();
            (0..self.senders.len()).for_each(|sender| self.repeat_add(sender));
            self.end_transactions();
            (0..self.shards.len()).for_each(|shard| self.poll(shard));
            self.settle();
            for claim in std::mem::take(&mut self.claims) {
                self.finish(claim);
            }
            self.settle();
            if self.fault.is_some() || (self.is_idle() && self.are_all_finished()) {
                return self.check_that_nothing_stays();
            }
            self.set_time(self.now + KEEP_MS / 3);
        }
        self.fail(format!("the jobs never finish: {:?}", self.asked));
    }

    fn is_idle(&self) -> bool {
        let totals = self.shards.iter().map(|it| it.groups.totals());
        self.asked.is_empty()
            && self.models.values().all(|model| model.pending() == 0)
            && totals.map(|it| it.lag + it.schedules).sum::<u64>() == 0
    }

    fn are_all_finished(&mut self) -> bool {
        self.saw_unfinished = false;
        for name in self.models.keys().copied().collect::<Vec<_>>() {
            self.look(name, 0);
        }
        self.settle();
        !self.saw_unfinished
    }

    fn check_that_nothing_stays(&mut self) {
        for _ in 0..2 {
            self.set_time(self.now + KEEP_MS + 1);
            self.settle();
        }
        for shard in 0..self.shards.len() {
            let world = &self.shards[shard];
            let (removable, tail) = (world.groups.removable_below(), world.tail);
            if removable.0 != tail {
                self.fail(format!("shard {shard} keeps {removable} to {tail}"));
            }
        }
    }

    pub(super) fn settle(&mut self) {
        loop {
            self.shards.iter_mut().for_each(World::settle);
            if !self.observe() {
                return;
            }
        }
    }

    /// Reads the new records and answers. Returns whether there was an answer.
    pub(super) fn observe(&mut self) -> bool {
        let mut has_answers = false;
        for shard in 0..self.shards.len() {
            self.read_stream(shard);
            for (ticket, reply) in std::mem::take(&mut self.shards[shard].answers) {
                let asked = self.asked.remove(&(shard, ticket));
                self.trace(format_args!("shard {shard}: {ticket:?} got {reply:?}"));
                self.answered(shard, &asked.expect("a request has one answer"), reply);
                has_answers = true;
            }
        }
        has_answers
    }

    fn read_stream(&mut self, shard: usize) {
        let from = self.serials[shard].len() as u64;
        let batches = self.shards[shard].stream.range(from..);
        let records = batches.flat_map(|(_, it)| Records::new(it.log().unwrap()).unwrap());
        for record in records.map(Result::unwrap).collect::<Vec<_>>() {
            let (serial, offset) = (number_in(&record.value.unwrap()), record.offset.0);
            self.trace(format_args!("shard {shard}: job {serial} is at {offset}"));
            self.serials[shard].push(serial);
            let sent = self.sent.get_mut(&serial).unwrap();
            if sent.offset.replace(offset).is_some() {
                self.fail(format!("job {serial} is in the stream twice"));
            }
        }
    }

    fn answered(&mut self, shard: usize, asked: &Asked, reply: GroupReply) {
        match *asked {
            Asked::Add { sender, attempt } => self.added(sender, attempt, reply),
            Asked::LateAdd => self.note("stale add", matches!(reply, GroupReply::Refused(_))),
            Asked::Look(look) => self.looked(shard, look, reply),
            Asked::Cancel(call) => self.cancelled(shard, call, reply),
            Asked::Poll { worker, at, number } => self.polled(shard, worker, at, number, reply),
            Asked::Complete(call) => {
                let is_done = matches!(&reply, GroupReply::Settled(it) if it[0].is_ok());
                self.end(
                    call,
                    if is_done {
                        Answer::Applied
                    } else {
                        Answer::Refused
                    },
                );
            }
            Asked::Redrive(call) => {
                let is_moved = matches!(reply, GroupReply::Moved { count: 1, .. });
                self.note("redriven", is_moved);
                let moved = Answer::Changed(true);
                self.end(call, if is_moved { moved } else { Answer::Refused });
            }
            Asked::Begin(number) => self.begun(shard, number, &reply),
            Asked::Marker(number) if matches!(reply, GroupReply::Control(Ok(()))) => {
                self.marked(shard, number);
            }
            Asked::Marker(_) | Asked::Ignored => {}
        }
    }

    pub(super) fn ask(&mut self, shard: usize, request: GroupRequest, asked: Asked) -> Ticket {
        self.trace(format_args!("shard {shard}: {request:?}"));
        let ticket = self.shards[shard].ask(request);
        self.trace(format_args!("  is {ticket:?}"));
        self.asked.insert((shard, ticket), asked);
        ticket
    }

    pub(super) fn begin(&mut self, name: Name, call: Call) -> Pending {
        let (number, now) = (self.number(), self.now);
        self.trace(format_args!("name {name}: call {number} is {call:?}"));
        let model = self.models.entry(name).or_default();
        model.begin(number, call, now);
        (name, number)
    }

    pub(super) fn end(&mut self, (name, number): Pending, answer: Answer) {
        self.trace(format_args!("name {name}: call {number} got {answer:?}"));
        let model = self.models.get_mut(&name).unwrap();
        if let Err(fault) = model.end(number, answer, self.now) {
            self.fail(format!("name {name}: {fault}"));
        }
    }

    /// The model's work doubles with each pending call.
    pub(super) fn is_crowded(&self, name: Name) -> bool {
        self.models.get(&name).is_some_and(|it| it.pending() >= 4)
    }

    pub(super) fn fail(&mut self, fault: String) {
        self.trace(format_args!("FAULT: {fault}"));
        self.fault.get_or_insert(fault);
    }

    pub(super) fn note(&mut self, event: &'static str, has_happened: bool) {
        self.events.extend(has_happened.then_some(event));
    }

    pub(super) fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{} {line}", self.now);
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.dice = (self.dice.wrapping_mul(0x5851_f42d_4c95_7f2d)).wrapping_add(1);
        usize::try_from(self.dice >> 33).unwrap() % bound
    }

    pub(super) fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub(super) fn any_shard(&mut self) -> usize {
        self.below(self.shards.len())
    }
}

pub(super) fn bytes_of(number: u64) -> Bytes {
    number.to_string().into()
}

pub(super) fn number_in(bytes: &[u8]) -> u64 {
    str::from_utf8(bytes).unwrap().parse().unwrap()
}
