//! Simulates one client's requests to a shard whose leader changes, through brokers that hold and forward them.
//!
//! Every broker decides with [`felix_engine::routing`]. Catalogues lag, and each tunnel has its own delay.

#![expect(
    clippy::indexing_slicing,
    reason = "every index names a broker or a stream that this run made"
)]

use std::collections::{BTreeMap, VecDeque};

use felix_engine::routing::{Decision, Location, Outage, Route};
use felix_model::TimeMs;

use crate::random::Random;

const BROKERS: usize = 3;
const TICK_MS: u64 = 5;
const HOLD_MS: u64 = 5_000;
/// Requests are sent and leaders change until then.
const LOAD_MS: u64 = 8_000;

/// The changes that the cluster goes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changes {
    /// The shard is only handed over.
    Planned,
    /// In the end it also loses its majority for good.
    Outage,
}

/// A broker that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// It takes a new route while requests are still on the old one.
    ForgetsForwarded,
    /// It lets a new request pass those that it holds.
    SkipsHeld,
    /// It refuses requests during a handover.
    NeverHolds,
    /// It never gives up waiting for a leader.
    HoldsForever,
}

/// A rule that a run broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The shard gets a client's requests in order, and each at most once.
    Order,
    /// A planned change fails no request.
    Refused,
    /// Every request is answered, at the latest when its hold times out.
    Unanswered,
}

/// Counts of how requests were handled.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Requests that the shard served.
    pub served: u64,
    /// Forwarded requests, counted at each hop.
    pub forwarded: u64,
    /// Held requests, counted at each hop.
    pub held: u64,
    /// Requests that were refused after the hold timed out.
    pub refused: u64,
}

/// The client's stream or a tunnel's stream, at the broker that reads it.
#[derive(Default)]
struct Stream {
    broker: usize,
    /// The stream that opened the tunnel.
    parent: Option<usize>,
    delay_ms: u64,
    route: Route<u64>,
    /// The held request that is being decided.
    oldest: Option<u64>,
    tunnels: BTreeMap<usize, usize>,
    /// Requests on their way here, and answers on their way back, each with its time of arrival.
    requests: VecDeque<(u64, u64)>,
    answers: VecDeque<u64>,
}

struct World {
    random: Random,
    twin: Option<Twin>,
    now: u64,
    /// The generation and the leader: as the control plane has them, and as each broker knows them.
    assigned: (u64, usize),
    known: [(u64, usize); BROKERS],
    /// The broker on which the shard is open, and in which generation.
    open: Option<(u64, usize)>,
    has_majority: bool,
    outages: [Option<Outage>; BROKERS],
    streams: Vec<Stream>,
    last_served: u64,
    answered: u64,
    tally: Tally,
}

/// Runs one seed.
///
/// # Errors
/// The first rule that the run broke.
pub fn run(seed: u64, changes: Changes, twin: Option<Twin>) -> Result<Tally, Broken> {
    let mut world = World {
        random: Random::new(seed),
        twin,
        now: 0,
        assigned: (1, 0),
        known: [(1, 0); BROKERS],
        open: None,
        has_majority: true,
        outages: [None; BROKERS],
        streams: vec![Stream::default()],
        last_served: 0,
        answered: 0,
        tally: Tally::default(),
    };
    let mut sent = 0;
    while world.now < LOAD_MS + 3 * HOLD_MS {
        world.now += TICK_MS;
        world.has_majority = changes == Changes::Planned || world.now < LOAD_MS / 2;
        world.change_leader();
        if world.now < LOAD_MS && world.random.percent(60) {
            sent += 1;
            world.streams[0].requests.push_back((world.now, sent));
        }
        for stream in 0..world.streams.len() {
            world.step(stream)?;
        }
    }
    if changes == Changes::Planned && world.tally.refused > 0 {
        return Err(Broken::Refused);
    }
    if world.answered < sent {
        return Err(Broken::Unanswered);
    }
    Ok(world.tally)
}

impl World {
    /// The old leader closes the shard when it hears of the change. Only then can the new one open it.
    fn change_leader(&mut self) {
        if self.now < LOAD_MS && self.open == Some(self.assigned) && self.random.percent(2) {
            self.assigned = (self.assigned.0 + 1, self.random.index(BROKERS));
        }
        for known in &mut self.known {
            if self.random.percent(8) {
                *known = self.assigned;
            }
        }
        let (known, has_majority) = (self.known, self.has_majority);
        self.open = self
            .open
            .filter(|open| has_majority && known[open.1] == *open);
        let is_known = known[self.assigned.1] == self.assigned;
        if self.open.is_none() && has_majority && is_known && self.random.percent(20) {
            self.open = Some(self.assigned);
        }
    }

    fn locate(&mut self, broker: usize) -> Location {
        let ((generation, leader), now) = (self.known[broker], TimeMs(self.now));
        let is_here = self.open.is_some_and(|(_, on)| on == broker);
        if is_here || leader != broker {
            self.outages[broker] = None;
            return if is_here {
                Location::Here
            } else {
                Location::Leader(generation)
            };
        }
        let outage = self.outages[broker].get_or_insert_with(|| Outage::new(now));
        match self.twin {
            Some(Twin::NeverHolds) => Location::Unavailable,
            Some(Twin::HoldsForever) => Location::Pending,
            _ if outage.may_hold(now, HOLD_MS) => Location::Pending,
            _ => Location::Unavailable,
        }
    }

    fn step(&mut self, index: usize) -> Result<(), Broken> {
        let (now, broker) = (self.now, self.streams[index].broker);
        while self.streams[index]
            .answers
            .pop_front_if(|at| *at <= now)
            .is_some()
        {
            match self.streams[index].parent {
                Some(parent) => {
                    self.streams[parent].route.answered();
                    self.answer(parent);
                }
                None => self.answered += 1,
            }
        }
        while let Some((_, request)) = self.streams[index]
            .requests
            .pop_front_if(|(at, _)| *at <= now)
        {
            let (location, stream) = (self.locate(broker), &mut self.streams[index]);
            let decision = match self.twin {
                Some(Twin::SkipsHeld) => stream.route.decide(location),
                _ => stream.route.offer(location),
            };
            if !self.carry_out(index, request, decision)? {
                self.tally.held += 1;
                let stream = &mut self.streams[index];
                if stream.route.hold(request) {
                    stream.oldest = stream.route.next_held();
                }
            }
        }
        // The task that has the held requests is not always scheduled.
        while let Some(request) = self.streams[index]
            .oldest
            .filter(|_| self.random.percent(90))
        {
            let location = self.locate(broker);
            let decision = self.streams[index].route.decide(location);
            if !self.carry_out(index, request, decision)? {
                break;
            }
            self.streams[index].oldest = self.streams[index].route.next_held();
        }
        Ok(())
    }

    /// Returns false if the request has to be held.
    fn carry_out(
        &mut self,
        index: usize,
        request: u64,
        decision: Decision,
    ) -> Result<bool, Broken> {
        match decision {
            Decision::Hold => return Ok(false),
            Decision::Serve if request <= self.last_served => return Err(Broken::Order),
            Decision::Serve => {
                self.last_served = request;
                self.tally.served += 1;
                self.answer(index);
            }
            Decision::Refuse => {
                self.tally.refused += 1;
                self.answer(index);
            }
            Decision::Forward => self.forward(index, request),
        }
        Ok(true)
    }

    fn forward(&mut self, index: usize, request: u64) {
        self.tally.forwarded += 1;
        let (leader, next) = (self.known[self.streams[index].broker].1, self.streams.len());
        let tunnel = *self.streams[index].tunnels.entry(leader).or_insert(next);
        if tunnel == next {
            self.streams.push(Stream {
                broker: leader,
                parent: Some(index),
                delay_ms: self.random.between(1, 60),
                ..Stream::default()
            });
        }
        let tunnel = &mut self.streams[tunnel];
        tunnel
            .requests
            .push_back((self.now + tunnel.delay_ms, request));
        if self.twin == Some(Twin::ForgetsForwarded) {
            self.streams[index].route.answered();
        }
    }

    fn answer(&mut self, index: usize) {
        let stream = &mut self.streams[index];
        stream.answers.push_back(self.now + stream.delay_ms);
    }
}
