//! Simulates members that crash, hang, leave and return, a network that loses, delays and reorders, and a coordinator
//! that restarts. No shard ever has two workers, and once the faults stop every shard has one.

use std::collections::{BTreeMap, BTreeSet};

use felix_engine::Ticket;
use felix_engine::coordinator::{NativeAssignment, NativeRequest};
use felix_engine::membership::MembershipRefused;
use proptest::prelude::*;

use super::native::{Group, JOIN, Outcome, SESSION_MS};

const REBALANCE_MS: u64 = 60_000;

/// A small seeded random number generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }

    fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

/// A member that follows the protocol.
#[derive(Debug, Default)]
struct Member {
    alive: bool,
    /// The connection of the member's latest join, or 0 before its first.
    session: u64,
    joined: bool,
    generation: u64,
    working: BTreeSet<u32>,
    /// The shards that it must give up, with their deadlines.
    draining: BTreeMap<u32, u64>,
    /// When it sent the last request that was answered.
    answered: u64,
    asked: Option<(Ticket, u64)>,
}

impl Member {
    fn has_lease(&self, now: u64) -> bool {
        self.alive && now < self.answered + SESSION_MS
    }

    fn works_on(&self, now: u64) -> BTreeSet<u32> {
        if !self.has_lease(now) {
            return BTreeSet::new();
        }
        let draining = self.draining.iter().filter(|(_, by)| now < **by);
        let mut all: BTreeSet<u32> = draining.map(|(shard, _)| *shard).collect();
        all.extend(&self.working);
        all
    }

    fn stop(&mut self) {
        self.working.clear();
        self.draining.clear();
        self.joined = false;
    }

    fn follow(&mut self, now: u64, sent: u64, assignment: &NativeAssignment) {
        if assignment.generation < self.generation {
            return;
        }
        let give_up_by = self.answered.max(if self.joined { 0 } else { sent }) + REBALANCE_MS;
        let worked_on = self.works_on(now);
        self.joined = true;
        self.generation = assignment.generation;
        self.working = assignment.shards.iter().copied().collect();
        let kept: BTreeMap<u32, u64> = worked_on
            .difference(&self.working)
            .map(|shard| (*shard, *self.draining.get(shard).unwrap_or(&give_up_by)))
            .collect();
        self.draining = kept;
        self.answered = self.answered.max(sent);
    }
}

/// A connection, a request, and the shards held.
type Request = (u64, NativeRequest, Vec<u32>);

struct World {
    dice: Dice,
    now: u64,
    shards: u32,
    core: Group,
    members: BTreeMap<String, Member>,
    requests: Vec<(String, Ticket, Request)>,
    answers: Vec<(Ticket, Outcome)>,
    owner: BTreeMap<Ticket, String>,
    tickets: u64,
    calm: bool,
}

impl World {
    fn new(seed: u64, shards: u32, members: u64) -> Self {
        let names = (0..members).map(|number| (format!("m{number}"), Member::default()));
        Self {
            dice: Dice(seed | 1),
            now: 1,
            shards,
            core: Group::new(shards),
            members: names.collect(),
            requests: Vec::new(),
            answers: Vec::new(),
            owner: BTreeMap::new(),
            tickets: 0,
            calm: false,
        }
    }

    fn step(&mut self) {
        let name = format!("m{}", self.dice.below(self.members.len() as u64));
        match self.dice.below(20) {
            0..=5 => self.send(&name),
            6..=9 => self.carry_request(),
            10..=13 => self.carry_answer(),
            14 => self.drain_one(&name),
            15..=17 => self.pass(),
            _ if self.calm => self.pass(),
            18 => self.disturb(&name),
            _ => self.now += self.dice.below(4_000),
        }
        self.tick_if_due();
        self.check();
    }

    fn pass(&mut self) {
        let most = if self.calm { 40 } else { 200 };
        self.now += self.dice.below(most);
    }

    fn tick_if_due(&mut self) {
        self.core.pass(self.now - self.core.now);
        for member in self.members.values_mut() {
            if member.alive && member.joined && !member.has_lease(self.now) {
                member.stop();
            }
            member.draining.retain(|_, by| self.now < *by);
        }
    }

    fn send(&mut self, name: &str) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let now = self.now;
        let Some(member) = self.members.get_mut(name) else {
            return;
        };
        // An answer may be lost, so the member asks again after a while.
        let waits = member.asked.is_some_and(|(_, sent)| now < sent + 3_500);
        if !member.alive || waits {
            return;
        }
        let owned = member.works_on(now).into_iter().collect();
        let input = if member.joined {
            NativeRequest::Heartbeat {
                generation: member.generation,
            }
        } else {
            member.session = self.tickets;
            member.generation = 0;
            // A join does not overtake an earlier join of the same member.
            self.requests
                .retain(|(other, _, (_, request, _))| other != name || *request != JOIN);
            JOIN
        };
        let input = (member.session, input, owned);
        member.asked = Some((ticket, now));
        self.owner.insert(ticket, name.to_owned());
        self.requests.push((name.to_owned(), ticket, input));
    }

    fn carry_request(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let which = self.dice.below(self.requests.len() as u64) as usize;
        let (name, ticket, (connection, request, held)) = self.requests.swap_remove(which);
        if self.calm || !self.dice.once_in(12) {
            self.answers
                .push((ticket, self.core.call(&name, connection, request, &held)));
        }
    }

    fn carry_answer(&mut self) {
        if self.answers.is_empty() {
            return;
        }
        let which = self.dice.below(self.answers.len() as u64) as usize;
        let (ticket, outcome) = self.answers.swap_remove(which);
        if self.calm || !self.dice.once_in(12) {
            self.handle_answer(ticket, outcome);
        }
    }

    fn handle_answer(&mut self, ticket: Ticket, outcome: Outcome) {
        let now = self.now;
        let name = self.owner.get(&ticket).cloned().unwrap_or_default();
        let Some(member) = self.members.get_mut(&name) else {
            return;
        };
        // Ignore an answer to a dead process or an abandoned request.
        let Some((_, sent)) = member.asked.take_if(|(asked, _)| *asked == ticket) else {
            return;
        };
        match outcome {
            Ok(assignment) => member.follow(now, sent, &assignment),
            // The member keeps working until its lease ends, and joins again.
            Err(MembershipRefused::UnknownMember) => member.joined = false,
            Err(_) => member.stop(),
        }
    }

    fn drain_one(&mut self, name: &str) {
        if let Some(member) = self.members.get_mut(name) {
            member.draining.pop_first();
        }
    }

    fn disturb(&mut self, name: &str) {
        match self.dice.below(8) {
            0 => {
                // The coordinator restarts. Requests in flight are lost with its connections, but answers may still
                // arrive.
                self.requests.clear();
                self.core.restart();
            }
            1..=3 => {
                let member = self.members.entry(name.to_owned()).or_default();
                let alive = !member.alive;
                *member = Member {
                    alive,
                    ..Member::default()
                };
            }
            4 => {
                self.tickets += 1;
                let Some(member) = self.members.get_mut(name) else {
                    return;
                };
                member.stop();
                member.asked = None;
                let input = (
                    std::mem::take(&mut member.session),
                    NativeRequest::Leave,
                    Vec::new(),
                );
                self.requests
                    .push((name.to_owned(), Ticket(self.tickets), input));
            }
            _ => {
                let member = self.members.entry(name.to_owned()).or_default();
                member.alive = true;
            }
        }
    }

    fn check(&self) {
        let mut seen: BTreeMap<u32, &str> = BTreeMap::new();
        for (name, member) in &self.members {
            for shard in member.works_on(self.now) {
                let other = seen.insert(shard, name);
                assert!(
                    other.is_none(),
                    "shard {shard} is worked on by {name} and {other:?} at {}",
                    self.now
                );
            }
        }
    }

    /// Runs without faults for long enough to settle, then checks that the shards are balanced and stay so.
    fn calm_down(&mut self) {
        self.calm = true;
        if self.members.values().all(|member| !member.alive) {
            self.members
                .values_mut()
                .take(1)
                .for_each(|member| member.alive = true);
        }
        let until = self.now + 4 * SESSION_MS + REBALANCE_MS;
        while self.now < until {
            self.step();
        }
        let alive = self.members.values().filter(|member| member.alive);
        let counts: Vec<usize> = alive.map(|member| member.working.len()).collect();
        let worked_on: usize = counts.iter().sum();
        assert_eq!(worked_on, self.shards as usize, "{counts:?}");
        let spread = counts
            .iter()
            .max()
            .zip(counts.iter().min())
            .map(|(most, least)| most - least);
        assert!(spread <= Some(1), "{counts:?}");
        let written = self.core.log.len();
        for _ in 0..500 {
            self.step();
        }
        assert_eq!(
            self.core.log.len(),
            written,
            "a settled group must write nothing"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]
    #[test]
    fn no_shard_ever_has_two_workers_and_each_ends_up_with_one(
        seed in any::<u64>(), shards in 0_u32..20, members in 1_u64..7, steps in 0_usize..1_500
    ) {
        let mut world = World::new(seed, shards, members);
        for _ in 0..steps {
            world.step();
        }
        world.calm_down();
    }
}

#[test]
fn a_worker_that_joins_and_leaves_twenty_times_leaves_no_shard_behind() {
    let mut world = World::new(7, 2, 2);
    world
        .members
        .values_mut()
        .for_each(|member| member.alive = true);
    for _ in 0..20 {
        let member = world.members.get_mut("m1").expect("member m1 exists");
        let alive = !member.alive;
        *member = Member {
            alive,
            ..Member::default()
        };
        for _ in 0..400 {
            world.calm = true;
            world.step();
        }
    }
    world.calm_down();
    assert!(
        world
            .members
            .values()
            .all(|member| member.working.len() == 1)
    );
}
