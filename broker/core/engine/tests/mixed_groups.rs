//! Groups with members of both Kafka protocols: they share the partitions, and no partition has two owners.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test may panic"
)]

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use felix_engine::Ticket;
use felix_engine::coordinator::{
    Beat, Change, Coordinator, GroupAnswer, GroupEffect, GroupId, GroupView, HeartbeatRefused,
    Partition, Replay, Topic, TopicName,
};
use felix_engine::membership::{
    ClassicAnswer, ClassicInput, ClassicJoin, ClassicSync, Client, MemberId, MemberIdentity,
    MembershipRefused, Protocol,
};
use felix_model::TimeMs;
use proptest::prelude::*;

use crate::kafka_groups::OPTIONS;

/// Time stands still, so no session ends.
const NOW: TimeMs = TimeMs(1);
const TOPIC: Topic = Topic {
    number: 7,
    width: 6,
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Style {
    Eager,
    Cooperative,
    Consumer,
}

/// The next call of a classic member.
#[derive(Clone, Debug)]
enum Next {
    Join,
    Sync(Vec<(MemberId, Bytes)>),
    Heartbeat,
    Waiting,
}

#[derive(Debug)]
struct Member {
    style: Style,
    next: Next,
    generation: u32,
    /// The shards that it works on.
    held: BTreeSet<u32>,
    /// Its latest assignment. It stops work on other shards just before its next call.
    assigned: BTreeSet<u32>,
}

struct World {
    core: Coordinator,
    log: Vec<Change>,
    members: BTreeMap<u64, Member>,
    started: u64,
}

fn steps() -> impl Strategy<Value = Vec<(u8, usize)>> {
    prop::collection::vec((0..24_u8, 0..12_usize), 1..150)
}

proptest! {
    #[test]
    fn members_of_both_protocols_share_the_partitions_through_any_changes(steps in steps()) {
        let mut world = World::new();
        for (what, pick) in steps {
            let ids: Vec<u64> = world.members.keys().copied().collect();
            match what {
                0..3 if ids.len() < 5 => world.start([Style::Eager, Style::Cooperative, Style::Consumer][pick % 3]),
                _ if ids.is_empty() => {}
                3 => world.leave(ids[pick % ids.len()]),
                4 => world.restart(),
                _ => world.step(ids[pick % ids.len()]),
            }
        }
        world.settle();
    }

    #[test]
    fn a_damaged_subscription_or_assignment_causes_no_panic(
        changes in prop::collection::vec((0..40_usize, any::<u8>()), 0..4),
        length in 0..60_usize,
        damages_assignment: bool,
    ) {
        let damage = |bytes: &mut Bytes| {
            let mut damaged = bytes.to_vec();
            for (at, byte) in &changes {
                damaged[at % bytes.len()] = *byte;
            }
            damaged.truncate(length);
            *bytes = damaged.into();
        };
        let (mut world, shards) = (World::new(), BTreeSet::from([0, 3]));
        let (mut join, mut given) = (join(1, "range", &shards), assignment(&shards));
        damage(if damages_assignment { &mut given } else { &mut join.protocols[0].metadata });
        let sync = sync(1, 1, vec![(who(1).member, given)]);
        let ticket = Ticket(1);
        world.call(ClassicInput::Join { ticket, join });
        world.call(ClassicInput::Sync { ticket, sync });
        let told = world.beat(2, 0, &BTreeSet::new());
        prop_assert_eq!(told.is_err(), world.is_classic());
    }
}

#[test]
fn a_rolling_restart_converts_the_group_both_ways() {
    for classic in [Style::Eager, Style::Cooperative] {
        let mut world = World::new();
        world.start(classic);
        world.start(classic);
        world.settle();
        for style in [Style::Consumer, Style::Consumer, classic, classic] {
            world.start(style);
            world.settle();
            world.restart();
            world.leave(*world.members.keys().next().unwrap());
            world.settle();
        }
        assert!(world.is_classic());
    }
}

#[test]
fn a_group_with_a_custom_assignor_or_other_members_stays_classic() {
    for (protocol_type, assignor) in [("consumer", "stream"), ("connect", "range")] {
        let mut world = World::new();
        let mut join = join(1, assignor, &BTreeSet::new());
        join.protocol_type = protocol_type.into();
        let ticket = Ticket(1);
        world.call(ClassicInput::Join { ticket, join });
        let mut assignment = assignment(&BTreeSet::from([0])).to_vec();
        assignment.truncate(assignment.len() - 4);
        assignment.put_slice(b"\0\0\0\x05tasks");
        let sync = sync(1, 1, vec![(who(1).member, assignment.into())]);
        world.call(ClassicInput::Sync { ticket, sync });
        assert_eq!(
            world.beat(2, 0, &BTreeSet::new()),
            Err(HeartbeatRefused::OtherKind)
        );
        assert!(world.is_classic());
    }
}

#[test]
fn a_classic_heartbeat_looks_up_topics_only_after_a_change() {
    let mut world = World::new();
    world.start(Style::Eager);
    world.start(Style::Consumer);
    world.settle();
    let generation = world.members[&1].generation;
    let mut lookups = |version| {
        let count = std::cell::Cell::new(0);
        let counting = |topic: &str| {
            count.set(count.get() + 1);
            find(topic)
        };
        let input = ClassicInput::Beat {
            ticket: Ticket(1),
            who: who(1),
            generation,
        };
        world
            .core
            .classic(NOW, &group(), input, &counting, version, &mut Vec::new());
        count.get()
    };
    assert_ne!(lookups(1), 0);
    assert_eq!(lookups(1), 0);
    assert_ne!(lookups(2), 0);
}

impl World {
    fn new() -> Self {
        Self {
            core: Coordinator::new(OPTIONS),
            log: Vec::new(),
            members: BTreeMap::new(),
            started: 0,
        }
    }

    fn start(&mut self, style: Style) {
        self.started += 1;
        let member = Member {
            style,
            next: Next::Join,
            generation: 0,
            held: BTreeSet::new(),
            assigned: BTreeSet::new(),
        };
        self.members.insert(self.started, member);
        self.step(self.started);
    }

    fn leave(&mut self, id: u64) {
        if self.members.remove(&id).unwrap().style == Style::Consumer {
            self.beat(id, -1, &BTreeSet::new()).unwrap();
        } else {
            self.call(ClassicInput::Leave {
                ticket: Ticket(id),
                members: vec![who(id)],
            });
        }
    }

    /// Restarts from the newest record of each key, as after a compaction.
    fn restart(&mut self) {
        let mut replay = Replay::new(OPTIONS);
        let keys: Vec<Bytes> = self.log.iter().map(Change::key).collect();
        for (at, (change, key)) in self.log.iter().zip(&keys).enumerate() {
            if !keys[at + 1..].contains(key) {
                replay.take(Change::read(key, change.value().as_deref()).unwrap());
            }
        }
        self.core = replay.done(NOW);
        for member in self.members.values_mut() {
            if matches!(member.next, Next::Waiting) {
                member.next = Next::Join;
            }
        }
        // A classic group does not store a leave that happens during a rebalance. Remove such members here, as their
        // session timeout would.
        let gone = (1..=self.started).filter(|id| !self.members.contains_key(id));
        let (ticket, members) = (Ticket(0), gone.map(who).collect());
        self.call(ClassicInput::Leave { ticket, members });
    }

    /// Runs all members until each has its share, in a group of the right kind.
    fn settle(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids.iter().cycle().take(30 * ids.len()) {
            self.step(*id);
        }
        let counts: Vec<usize> = self.members.values().map(|it| it.held.len()).collect();
        if let (Some(least), Some(most)) = (counts.iter().min(), counts.iter().max()) {
            assert!(
                most - least <= 1 && counts.iter().sum::<usize>() == 6,
                "{:?}",
                self.members
            );
            let all_classic = self.members.values().all(|it| it.style != Style::Consumer);
            assert_eq!(self.is_classic(), all_classic);
        }
    }

    fn is_classic(&self) -> bool {
        matches!(self.core.view(&group()), Some((_, GroupView::Classic(_))))
    }

    /// One call of one member.
    fn step(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        member.held.clone_from(&member.assigned);
        let (ticket, generation, held) = (Ticket(id), member.generation, member.held.clone());
        if member.style == Style::Consumer {
            let (epoch, assigned) = self.beat(id, generation.into(), &held).unwrap();
            let member = self.members.get_mut(&id).unwrap();
            member.generation = u32::try_from(epoch).unwrap();
            member.assigned = assigned.unwrap_or(held);
            member.held.extend(&member.assigned);
        } else {
            let input = match std::mem::replace(&mut member.next, Next::Waiting) {
                Next::Waiting => return,
                Next::Join => {
                    if member.style == Style::Eager {
                        member.held.clear();
                        member.assigned.clear();
                    }
                    let mut join = join(id, "range", &member.held);
                    if generation > 0 {
                        join.who = who(id);
                    }
                    ClassicInput::Join { ticket, join }
                }
                Next::Sync(shares) => ClassicInput::Sync {
                    ticket,
                    sync: sync(id, generation, shares),
                },
                Next::Heartbeat => ClassicInput::Beat {
                    ticket,
                    who: who(id),
                    generation,
                },
            };
            self.call(input);
        }
        let held = self.members.values().flat_map(|it| &it.held);
        let mut owned = BTreeSet::new();
        for shard in held {
            assert!(
                owned.insert(shard),
                "{shard} has two owners: {:?}",
                self.members
            );
        }
    }

    fn beat(
        &mut self,
        id: u64,
        epoch: i64,
        held: &BTreeSet<u32>,
    ) -> Result<(i64, Option<BTreeSet<u32>>), HeartbeatRefused> {
        let number = TOPIC.number;
        let beat = Beat {
            who: who(id),
            epoch,
            rack: None,
            pattern: None,
            rebalance_ms: Some(500),
            reads: find("t").map(|(name, _)| vec![name]),
            assignor: None,
            held: Some(
                held.iter()
                    .map(|&shard| Partition { number, shard })
                    .collect(),
            ),
            client: String::new(),
            host: String::new(),
        };
        let mut effects = Vec::new();
        self.core.upgrade(NOW, &group(), &beat, &find, &mut effects);
        let told = self
            .core
            .beat(NOW, &group(), beat, &|_| Some(TOPIC), &mut effects);
        self.perform(effects);
        let shards = |assigned: BTreeSet<Partition>| assigned.iter().map(|it| it.shard).collect();
        told.map(|told| (told.epoch, told.assigned.map(shards)))
    }

    fn call(&mut self, input: ClassicInput) {
        let mut effects = Vec::new();
        self.core
            .classic(NOW, &group(), input, &find, 0, &mut effects);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<GroupEffect>) {
        for effect in effects {
            let (changes, answers) = match effect {
                GroupEffect::Write { changes, then } => (changes, then),
                GroupEffect::Answer { ticket, answer } => (Vec::new(), vec![(ticket, answer)]),
            };
            self.log.extend(changes.iter().cloned());
            changes
                .into_iter()
                .for_each(|change| self.core.apply(change));
            for (ticket, answer) in answers {
                if let Some(member) = self.members.get_mut(&ticket.0) {
                    member.handle_answer(answer);
                }
            }
        }
    }
}

impl Member {
    fn handle_answer(&mut self, answer: GroupAnswer) {
        self.next = match answer {
            Ok(ClassicAnswer::Joined(joined)) => {
                self.generation = joined.generation;
                let members = joined.members.into_iter();
                let owned = members.map(|it| (it.who.member, shards(&it.metadata[13..])));
                Next::Sync(assign(&owned.collect::<Vec<_>>()))
            }
            Ok(ClassicAnswer::Synced { assignment, .. }) => {
                self.assigned = assignment.get(2..).map(shards).unwrap_or_default();
                self.held.extend(&self.assigned);
                if self.held == self.assigned {
                    Next::Heartbeat
                } else {
                    Next::Join
                }
            }
            Ok(ClassicAnswer::Alive | ClassicAnswer::Left(_)) => Next::Heartbeat,
            Err(refused) => {
                // No member is ever dropped or left at an old generation.
                assert_eq!(refused, MembershipRefused::RebalanceInProgress);
                Next::Join
            }
        };
    }
}

/// Assigns partitions round robin, as a group's leader would. A partition stays unassigned while another member owns
/// it.
fn assign(owned: &[(MemberId, BTreeSet<u32>)]) -> Vec<(MemberId, Bytes)> {
    let shares = owned.iter().enumerate().map(|(at, (id, _))| {
        let share = (0..TOPIC.width).filter(|shard| {
            *shard as usize % owned.len() == at
                && owned
                    .iter()
                    .all(|(other, has)| other == id || !has.contains(shard))
        });
        (id.clone(), assignment(&share.collect()))
    });
    shares.collect()
}

fn group() -> GroupId {
    GroupId {
        tenant: "t".to_owned(),
        group: "g".to_owned(),
    }
}

fn who(id: u64) -> MemberIdentity {
    MemberIdentity {
        member: format!("m{id}").into(),
        instance: None,
    }
}

fn find(topic: &str) -> Option<(TopicName, Topic)> {
    let name = TopicName {
        namespace: "default".to_owned(),
        stream: topic.to_owned(),
    };
    (topic == "t").then_some((name, TOPIC))
}

/// The join of a new member.
fn join(id: u64, assignor: &str, owned: &BTreeSet<u32>) -> ClassicJoin {
    let metadata = [
        &b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff"[..],
        &partitions(owned),
    ]
    .concat();
    ClassicJoin {
        who: MemberIdentity {
            member: "".into(),
            instance: None,
        },
        client: Client::default(),
        fresh: who(id).member,
        id_required: false,
        can_skip_assignment: true,
        session_ms: 1_000,
        rebalance_ms: 500,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol {
            name: assignor.into(),
            metadata: metadata.into(),
        }],
    }
}

fn sync(id: u64, generation: u32, assignments: Vec<(MemberId, Bytes)>) -> ClassicSync {
    ClassicSync {
        who: who(id),
        generation,
        protocol_type: None,
        protocol: None,
        assignments,
    }
}

fn assignment(shards: &BTreeSet<u32>) -> Bytes {
    [&[0, 0][..], &partitions(shards), &[0xff; 4]]
        .concat()
        .into()
}

fn partitions(shards: &BTreeSet<u32>) -> Vec<u8> {
    let mut out = b"\0\0\0\x01\0\x01t".to_vec();
    out.put_u32(u32::try_from(shards.len()).unwrap());
    shards.iter().for_each(|shard| out.put_u32(*shard));
    out
}

fn shards(mut partitions: &[u8]) -> BTreeSet<u32> {
    if partitions.get_u32() == 0 {
        return BTreeSet::new();
    }
    partitions.advance(3);
    (0..partitions.get_u32())
        .map(|_| partitions.get_u32())
        .collect()
}
