//! Simulates Kafka clients with crashes and lost answers. Checks that no shard is assigned twice in one generation,
//! that every rebalance ends, and that every shard finally has an owner.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_engine::Ticket;
use felix_engine::membership::{
    ClassicAnswer, ClassicGroup, ClassicInput, ClassicOptions, ClassicState, ClassicSync, MemberId,
    MemberIdentity, MembershipRefused,
};
use felix_model::TimeMs;
use proptest::prelude::*;

use super::classic::{OPTIONS, Outcome, again, id};

const SHARDS: u8 = 7;

#[derive(Debug, Default)]
struct Client {
    alive: bool,
    member: Option<MemberId>,
    generation: u32,
    phase: Phase,
    /// The members to assign shards to, if this client leads.
    classic: Vec<MemberId>,
    works_on: Vec<u8>,
    asked: Option<(Ticket, u64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Out,
    Joined,
    Working,
}

struct World {
    core: ClassicGroup,
    now: u64,
    clients: Vec<Client>,
    tickets: BTreeMap<Ticket, usize>,
    next: u64,
}

impl World {
    fn new(clients: usize) -> Self {
        Self {
            core: ClassicGroup::new(ClassicOptions {
                members_max: 16,
                initial_delay_ms: 200,
                ..OPTIONS
            }),
            now: 1,
            clients: (0..clients).map(|_| Client::default()).collect(),
            tickets: BTreeMap::new(),
            next: 0,
        }
    }

    /// Passes an input to the group. If `lost` is set, the answers do not reach the clients.
    fn give(&mut self, input: ClassicInput, lost: bool) {
        let mut effects = Vec::new();
        self.core.handle(TimeMs(self.now), input, &mut effects);
        for effect in effects {
            if let Some(client) = self.tickets.remove(&effect.ticket)
                && !lost
            {
                self.handle_answer(client, effect.ticket, effect.outcome);
            }
        }
    }

    fn act(&mut self, number: usize, lost: bool) {
        self.next += 1;
        let ticket = Ticket(self.next);
        let now = self.now;
        let Some(client) = self.clients.get_mut(number) else {
            return;
        };
        // A join can take as long as the slowest member, so wait longer than that before assuming that the answer was
        // lost and asking again.
        if !client.alive || client.asked.is_some_and(|(_, sent)| now < sent + 31_000) {
            return;
        }
        client.asked = Some((ticket, now));
        self.tickets.insert(ticket, number);
        let who = client
            .member
            .as_ref()
            .map_or_else(|| id(""), |member| id(member.as_str()));
        let input = match client.phase {
            Phase::Out => {
                let mut join = again("", &["range"]);
                join.who = who;
                join.fresh = format!("c{number}-{}", self.next).into();
                join.id_required = true;
                ClassicInput::Join { ticket, join }
            }
            Phase::Joined => ClassicInput::Sync {
                ticket,
                sync: sync(client, who),
            },
            Phase::Working => ClassicInput::Beat {
                ticket,
                who,
                generation: client.generation,
            },
        };
        self.give(input, lost);
    }

    fn handle_answer(&mut self, number: usize, ticket: Ticket, outcome: Outcome) {
        let Some(client) = self.clients.get_mut(number) else {
            return;
        };
        if client
            .asked
            .take_if(|(asked, _)| *asked == ticket)
            .is_none()
        {
            return;
        }
        match outcome {
            Ok(ClassicAnswer::Joined(joined)) => {
                client.generation = joined.generation;
                client.member = Some(joined.member);
                client.classic = joined
                    .members
                    .into_iter()
                    .map(|other| other.who.member)
                    .collect();
                client.phase = Phase::Joined;
                client.works_on.clear();
            }
            Ok(ClassicAnswer::Synced { assignment, .. }) => {
                client.works_on = assignment.to_vec();
                client.phase = Phase::Working;
            }
            Ok(ClassicAnswer::Alive | ClassicAnswer::Left(_)) => {}
            Err(MembershipRefused::IdRequired { id }) => client.member = Some(id),
            Err(MembershipRefused::RebalanceInProgress) => client.phase = Phase::Out,
            Err(_) => {
                client.phase = Phase::Out;
                client.member = None;
                client.works_on.clear();
            }
        }
    }

    fn crash(&mut self, number: usize) {
        if let Some(client) = self.clients.get_mut(number) {
            *client = Client::default();
        }
    }

    fn pass(&mut self, ms: u64) {
        let until = self.now + ms;
        while let Some(due) = self.core.next_deadline().filter(|due| due.0 <= until) {
            assert!(due.0 > self.now || self.core.state() != ClassicState::Empty);
            self.now = self.now.max(due.0);
            self.give(ClassicInput::Tick, false);
            let next = self.core.next_deadline();
            assert!(
                next.is_none_or(|next| next.0 > self.now),
                "a tick must handle every deadline that has passed"
            );
        }
        self.now = until;
    }

    fn check(&self) {
        let mut seen: BTreeMap<(u32, u8), usize> = BTreeMap::new();
        for (number, client) in self.clients.iter().enumerate() {
            for shard in &client.works_on {
                let other = seen.insert((client.generation, *shard), number);
                assert_eq!(
                    other, None,
                    "shard {shard} in generation {}",
                    client.generation
                );
            }
        }
    }
}

/// The leader assigns the shards round robin.
fn sync(client: &Client, who: MemberIdentity) -> ClassicSync {
    let count = client.classic.len();
    let assignments = client.classic.iter().enumerate().map(|(index, member)| {
        let shards = (0..SHARDS).filter(|shard| usize::from(*shard) % count == index);
        (member.clone(), Bytes::from_iter(shards))
    });
    ClassicSync {
        who,
        generation: client.generation,
        protocol_type: None,
        protocol: None,
        assignments: assignments.collect(),
    }
}

fn step() -> impl Strategy<Value = (u8, usize, u64)> {
    (0_u8..12, 0_usize..5, 0_u64..3_000)
}

proptest! {
    #[test]
    fn every_round_ends_and_no_shard_has_two_owners(
        steps in proptest::collection::vec(step(), 0..400)
    ) {
        let mut world = World::new(5);
        for (what, number, ms) in steps {
            match what {
                0..=5 => world.act(number, false),
                6 => world.act(number, true),
                7..=9 => world.pass(ms),
                10 => world.crash(number),
                _ => world.clients[number].alive = true,
            }
            world.check();
        }
        world.clients[0].alive = true;
        for _ in 0..400 {
            world.pass(500);
            (0..5).for_each(|number| world.act(number, false));
            world.check();
        }
        let alive: Vec<_> = world.clients.iter().filter(|client| client.alive).collect();
        prop_assert_eq!(world.core.state(), ClassicState::Stable);
        prop_assert_eq!(world.core.len(), alive.len());
        let generation = world.core.generation();
        prop_assert!(alive.iter().all(|client| client.generation == generation));
        let worked_on: usize = alive.iter().map(|client| client.works_on.len()).sum();
        prop_assert_eq!(worked_on, usize::from(SHARDS));
    }
}
