//! Groups of the Kafka protocol: one owner for every partition, fencing, and nothing lost through a restart.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeMap, BTreeSet};

use felix_engine::coordinator::{
    Assignor, Beat, Change, Consumer, ConsumerOptions, Coordinator, GroupEffect, GroupId,
    GroupOptions, HeartbeatRefused, MemberAssignment, OffsetCommit, Partition, Pattern, Position,
    Replay, Topic, TopicName,
};
use felix_engine::membership::{ClassicInput, ClassicOptions, MemberIdentity};
use felix_engine::{Ticket, membership::ClassicJoin};
use felix_model::transaction::{self, Control, IdHash, Outcome, ProducerEpoch, Stamp};
use felix_model::{Generation, Offset, ProducerId, ShardIndex, TimeMs};
use proptest::prelude::*;

const CONSUMER: ConsumerOptions = ConsumerOptions {
    session_ms: 1_000,
    heartbeat_ms: 100,
    members_max: 8,
};

pub(crate) const OPTIONS: GroupOptions = GroupOptions {
    classic: ClassicOptions {
        session_ms_min: 1,
        session_ms_max: 100_000,
        members_max: 8,
        initial_delay_ms: 0,
    },
    consumer: CONSUMER,
    retention_ms: 10_000,
    groups_max: 100,
    groups_of_tenant_max: 40,
};

/// One group fills its tenant's limit.
const CROWDED: GroupOptions = GroupOptions {
    groups_of_tenant_max: 1,
    ..OPTIONS
};

fn topic(name: &TopicName) -> Option<Topic> {
    let width = match name.stream.as_str() {
        "a" => 5,
        "b" => 3,
        _ => return None,
    };
    Some(Topic {
        number: u64::from(width),
        width,
    })
}

fn name(stream: &str) -> TopicName {
    TopicName {
        namespace: "default".to_owned(),
        stream: stream.to_owned(),
    }
}

fn beat(member: &str, epoch: i64, held: Option<BTreeSet<Partition>>) -> Beat {
    let joins = epoch == 0;
    Beat {
        who: MemberIdentity {
            member: member.into(),
            instance: None,
        },
        epoch,
        rack: None,
        pattern: None,
        rebalance_ms: joins.then_some(500),
        reads: joins.then(|| vec![name("a"), name("b")]),
        assignor: None,
        held,
        client: String::new(),
        host: String::new(),
    }
}

/// The client's side of a member.
#[derive(Clone, Debug, Default)]
struct Client {
    epoch: i64,
    held: BTreeSet<Partition>,
    told: bool,
}

impl Client {
    fn handle_answer(&mut self, held: MemberAssignment) {
        self.epoch = held.epoch;
        if let Some(assigned) = held.assigned {
            self.told = self.held != assigned;
            self.held = assigned;
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Beat { member: usize, is_lost: bool },
    Leave { member: usize },
    Subscribe { member: usize, both: bool },
    Wait { ms: u64 },
    Crash { member: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let member = 0..4_usize;
    let step = prop_oneof![
        8 => (member.clone(), prop::bool::weighted(0.2))
            .prop_map(|(member, is_lost)| Step::Beat { member, is_lost }),
        1 => member.clone().prop_map(|member| Step::Leave { member }),
        1 => (member.clone(), any::<bool>())
            .prop_map(|(member, both)| Step::Subscribe { member, both }),
        2 => (1..400_u64).prop_map(|ms| Step::Wait { ms }),
        1 => member.prop_map(|member| Step::Crash { member }),
    ];
    prop::collection::vec(step, 1..120)
}

/// Checks that no partition has two owners, in the group's view or in its live members' views.
fn check(group: &Consumer, clients: &BTreeMap<usize, Client>) {
    let mut owned = BTreeMap::new();
    for (member, partition) in group.owners() {
        let before = owned.insert(partition, member.clone());
        assert_eq!(before, None, "{partition:?} has two owners");
    }
    for (place, client) in clients {
        let id = format!("m{place}");
        let is_member = group.members().any(|it| it.who.member.as_str() == id);
        for partition in client.held.iter().filter(|_| is_member) {
            let owner = owned.get(partition).map(|owner| owner.as_str());
            assert_eq!(owner, Some(&*id), "{partition:?}");
        }
    }
}

proptest! {
    #[test]
    fn a_partition_has_one_owner_whatever_gets_lost(steps in steps(), range: bool) {
        let mut group = Consumer::new(CONSUMER, 0);
        let mut clients: BTreeMap<usize, Client> = BTreeMap::new();
        let mut now = TimeMs(1);
        for step in steps {
            match step {
                Step::Wait { ms } => {
                    now = now.plus(ms);
                    group.pass(now);
                }
                Step::Crash { member } => {
                    clients.remove(&member);
                }
                Step::Leave { member } => {
                    clients.remove(&member);
                    let _ = group.beat(now, beat(&format!("m{member}"), -1, None), &topic);
                }
                Step::Subscribe { member, both } => {
                    if let Some(client) = clients.get_mut(&member).filter(|it| it.epoch > 0) {
                        let mut ask = beat(&format!("m{member}"), client.epoch, None);
                        ask.reads = Some(match both {
                            true => vec![name("a"), name("b")],
                            false => vec![name("a"), name("nowhere")],
                        });
                        ask.assignor = range.then_some(Assignor::Range);
                        settle(group.beat(now, ask, &topic), client);
                    }
                }
                Step::Beat { member, is_lost } => {
                    let client = clients.entry(member).or_default();
                    let held = (client.epoch > 0).then(|| client.held.clone());
                    let ask = beat(&format!("m{member}"), client.epoch, held);
                    let answer = group.beat(now, ask, &topic);
                    if !is_lost {
                        settle(answer, client);
                    }
                }
            }
            check(&group, &clients);
        }
        // Without further faults, every partition ends up with an owner.
        for _ in 0..12 {
            for member in 0..3_usize {
                let client = clients.entry(member).or_default();
                let held = (client.epoch > 0).then(|| client.held.clone());
                let ask = beat(&format!("m{member}"), client.epoch, held);
                settle(group.beat(now, ask, &topic), client);
                check(&group, &clients);
            }
            now = now.plus(300);
        }
        let read: BTreeSet<u64> = [5, 3].into_iter().filter(|it| group.reads(*it)).collect();
        let owned: BTreeSet<Partition> = group.owners().map(|(_, it)| it).collect();
        let all: u64 = read.iter().sum();
        prop_assert_eq!(owned.len() as u64, all);
    }
}

fn settle(answer: Result<MemberAssignment, HeartbeatRefused>, client: &mut Client) {
    match answer {
        Ok(held) => client.handle_answer(held),
        // A refused member gives up all its partitions and joins again.
        Err(_) => *client = Client::default(),
    }
}

pub(crate) fn group_id() -> GroupId {
    GroupId {
        tenant: "t".to_owned(),
        group: "g".to_owned(),
    }
}

fn position(offset: u64, at: u64) -> Position {
    Position {
        offset,
        generation: 3,
        metadata: "näher".into(),
        committed_at: TimeMs(at),
    }
}

const PARTITION: Partition = Partition {
    number: 5,
    shard: 2,
};

fn commit(who: &MemberIdentity, generation: i64, offset: u64) -> OffsetCommit {
    OffsetCommit {
        who: who.clone(),
        generation,
        positions: vec![(PARTITION, position(offset, 1))],
    }
}

/// Checks that each change round-trips, then logs and applies it.
fn write(coordinator: &mut Coordinator, log: &mut Vec<Change>, changes: Vec<Change>) {
    for change in changes {
        let read = Change::read(&change.key(), change.value().as_deref()).unwrap();
        assert_eq!(read, change);
        log.push(change.clone());
        coordinator.apply(change);
    }
}

fn replayed(log: &[Change]) -> Coordinator {
    let mut replay = Replay::new(OPTIONS);
    log.iter().for_each(|change| replay.take(change.clone()));
    replay.done(TimeMs(1))
}

fn nobody() -> MemberIdentity {
    MemberIdentity {
        member: "".into(),
        instance: None,
    }
}

#[test]
fn a_committed_position_survives_a_restart_and_a_deleted_group_does_not() {
    let (mut coordinator, mut log) = (Coordinator::new(OPTIONS), Vec::new());
    let changes = coordinator
        .commit(&group_id(), &commit(&nobody(), -1, 7))
        .unwrap();
    // The offset is not visible until it is in the log.
    assert!(coordinator.positions(&group_id()).is_none());
    write(&mut coordinator, &mut log, changes);
    let again = replayed(&log);
    assert_eq!(again.positions(&group_id()).unwrap()[&PARTITION].offset, 7);
    let changes = coordinator.delete(&group_id()).unwrap();
    write(&mut coordinator, &mut log, changes);
    assert!(coordinator.view(&group_id()).is_none());
    assert!(replayed(&log).view(&group_id()).is_none());
    assert!(coordinator.delete(&group_id()).is_err());
}

fn join(coordinator: &mut Coordinator, log: &mut Vec<Change>, now: u64, fresh: &str) -> u32 {
    let join = ClassicJoin {
        who: nobody(),
        client: felix_engine::membership::Client::default(),
        fresh: fresh.into(),
        id_required: false,
        can_skip_assignment: true,
        session_ms: 1_000,
        rebalance_ms: 1_000,
        protocol_type: "consumer".into(),
        protocols: vec![felix_engine::membership::Protocol {
            name: "range".into(),
            metadata: bytes::Bytes::from_static(b"m"),
        }],
    };
    let ticket = Ticket(now);
    let mut effects = Vec::new();
    coordinator.classic(
        TimeMs(now),
        &group_id(),
        ClassicInput::Join { ticket, join },
        &|_| None,
        0,
        &mut effects,
    );
    let mut generation = 0;
    for effect in effects {
        match effect {
            // A generation is announced only after it is in the log.
            GroupEffect::Write { changes, then } => {
                write(coordinator, log, changes);
                for (_, answer) in then {
                    if let Ok(felix_engine::membership::ClassicAnswer::Joined(joined)) = answer {
                        generation = joined.generation;
                    }
                }
            }
            GroupEffect::Answer { answer, .. } => {
                panic!("the join was answered before its generation was written: {answer:?}")
            }
        }
    }
    generation
}

#[test]
fn a_generation_is_not_reused_after_a_restart() {
    let (mut coordinator, mut log) = (Coordinator::new(OPTIONS), Vec::new());
    let first = join(&mut coordinator, &mut log, 1, "m-1");
    assert_eq!(first, 1);
    let member = MemberIdentity {
        member: "m-1".into(),
        instance: None,
    };
    let stale = commit(&member, 0, 1);
    assert!(coordinator.commit(&group_id(), &stale).is_err());
    let mut again = replayed(&log);
    assert!(again.commit(&group_id(), &commit(&member, 1, 1)).is_ok());
    let second = join(&mut again, &mut log, 2_000, "m-2");
    assert!(second > first, "{second}");
}

#[test]
fn idle_groups_keep_their_offsets_until_room_is_short_and_then_the_oldest_goes() {
    let (mut coordinator, mut log) = (Coordinator::new(OPTIONS), Vec::new());
    let of = |number: u64| GroupId {
        tenant: "t".to_owned(),
        group: format!("g{number}"),
    };
    let late = TimeMs(u64::MAX);
    for number in 0..37 {
        assert!(coordinator.sweep(late, &|_, _| true).is_empty());
        let mut ask = commit(&nobody(), -1, 7);
        ask.positions[0].1.committed_at = TimeMs(100 - number);
        let changes = coordinator.commit(&of(number), &ask).unwrap();
        write(&mut coordinator, &mut log, changes);
    }
    let changes = coordinator.sweep(late, &|_, _| true);
    write(&mut coordinator, &mut log, changes);
    let gone = (0..37).filter(|number| coordinator.positions(&of(*number)).is_none());
    assert_eq!(gone.collect::<Vec<_>>(), [36]);
}

#[test]
fn near_the_limit_the_offsets_of_an_empty_group_expire_after_the_retention_time() {
    let (mut coordinator, mut log) = (Coordinator::new(CROWDED), Vec::new());
    let changes = coordinator
        .commit(&group_id(), &commit(&nobody(), -1, 7))
        .unwrap();
    write(&mut coordinator, &mut log, changes);
    assert!(coordinator.sweep(TimeMs(10_000), &|_, _| true).is_empty());
    // A position in a deleted stream is removed at once.
    assert_eq!(coordinator.sweep(TimeMs(1), &|_, _| false).len(), 1);
    let changes = coordinator.sweep(TimeMs(10_001), &|_, _| true);
    write(&mut coordinator, &mut log, changes);
    assert!(replayed(&log).view(&group_id()).is_none());
}

#[test]
fn retention_starts_when_the_restored_members_expire() {
    let (mut coordinator, mut log) = (Coordinator::new(CROWDED), Vec::new());
    let changes = coordinator
        .commit(&group_id(), &commit(&nobody(), -1, 7))
        .unwrap();
    write(&mut coordinator, &mut log, changes);
    join(&mut coordinator, &mut log, 1, "m-1");
    // The member stays for a long time without committing.
    let now = 1_000_000;
    assert!(coordinator.sweep(TimeMs(now), &|_, _| true).is_empty());
    let mut replay = Replay::new(CROWDED);
    log.iter().for_each(|change| replay.take(change.clone()));
    let mut again = replay.done(TimeMs(now));
    let now = now + 1_000;
    again.tick(TimeMs(now), &mut Vec::new());
    assert!(again.sweep(TimeMs(now + 9_999), &|_, _| true).is_empty());
    assert!(!again.sweep(TimeMs(now + 10_000), &|_, _| true).is_empty());
}

#[test]
fn an_empty_group_without_offsets_is_removed_after_ten_minutes() {
    let mut coordinator = Coordinator::new(GroupOptions {
        retention_ms: u64::MAX,
        ..OPTIONS
    });
    join(&mut coordinator, &mut Vec::new(), 1, "m-1");
    coordinator.tick(TimeMs(2_000), &mut Vec::new());
    assert!(coordinator.sweep(TimeMs(601_999), &|_, _| true).is_empty());
    assert_eq!(coordinator.sweep(TimeMs(602_000), &|_, _| true).len(), 1);
    let changes = coordinator.commit(&group_id(), &commit(&nobody(), -1, 7));
    write(&mut coordinator, &mut Vec::new(), changes.unwrap());
    assert!(coordinator.sweep(TimeMs(602_000), &|_, _| true).is_empty());
}

const PRODUCER: ProducerId = ProducerId(1);

fn control(number: u64, step: transaction::Step) -> Control {
    let number = Stamp {
        generation: Generation(1),
        end: Offset(number),
    };
    Control {
        producer: ProducerEpoch {
            id: PRODUCER,
            epoch: 0,
        },
        coordinator: ShardIndex::ZERO,
        number,
        position: number,
        step,
    }
}

fn marker(number: u64, outcome: Outcome) -> Control {
    control(number, transaction::Step::Marker(outcome))
}

/// A coordinator in which transaction 1 has sent offset 7.
fn with_pending_offset() -> Coordinator {
    let mut coordinator = Coordinator::new(OPTIONS);
    let (id, timeout_ms) = (IdHash([0; 16]), 1);
    coordinator.apply_control(control(1, transaction::Step::Begin { id, timeout_ms }));
    let ask = commit(&nobody(), -1, 7);
    let planned = coordinator.commit_in_transaction(&group_id(), &ask, PRODUCER, 0);
    for change in planned.unwrap().0 {
        coordinator.hold(PRODUCER, 0, change);
    }
    coordinator
}

#[test]
fn pending_offsets_ignore_the_markers_of_their_producers_other_transactions() {
    let mut coordinator = with_pending_offset();
    coordinator.apply_control(marker(2, Outcome::Commit));
    coordinator.apply_control(marker(3, Outcome::Abort));
    assert_eq!(coordinator.unstable(&group_id()), [PARTITION].into());
    coordinator.apply_control(marker(1, Outcome::Commit));
    let positions = coordinator.positions(&group_id()).unwrap();
    assert_eq!(positions[&PARTITION].offset, 7);
}

#[test]
fn a_deleted_group_does_not_return_when_its_pending_offsets_commit() {
    let mut coordinator = with_pending_offset();
    let changes = coordinator.delete(&group_id()).unwrap();
    write(&mut coordinator, &mut Vec::new(), changes);
    coordinator.apply_control(marker(1, Outcome::Commit));
    assert!(coordinator.positions(&group_id()).is_none());
}

#[test]
fn a_group_with_only_aborted_offsets_expires() {
    let mut coordinator = with_pending_offset();
    assert!(coordinator.sweep(TimeMs(20_000), &|_, _| true).is_empty());
    coordinator.apply_control(marker(1, Outcome::Abort));
    assert!(coordinator.sweep(TimeMs(10_000), &|_, _| true).is_empty());
    let changes = coordinator.sweep(TimeMs(20_000), &|_, _| true);
    write(&mut coordinator, &mut Vec::new(), changes);
    assert!(coordinator.positions(&group_id()).is_none());
}

#[test]
fn one_tenant_leaves_room_for_the_groups_of_others() {
    let (mut coordinator, mut log) = (Coordinator::new(OPTIONS), Vec::new());
    let of = |tenant: &str, number: usize| GroupId {
        tenant: tenant.to_owned(),
        group: format!("g{number}"),
    };
    let ask = commit(&nobody(), -1, 7);
    let mut made = 0;
    while let Ok(changes) = coordinator.commit(&of("t", made), &ask) {
        write(&mut coordinator, &mut log, changes);
        made += 1;
    }
    assert_eq!(made, OPTIONS.groups_of_tenant_max);
    let changes = coordinator.commit(&of("u", 0), &ask).unwrap();
    write(&mut coordinator, &mut log, changes);
    // Deleting a group makes room, and existing groups stay usable at the limit.
    let changes = coordinator.delete(&of("t", 0)).unwrap();
    write(&mut coordinator, &mut log, changes);
    let mut again = replayed(&log);
    for group in [1, made] {
        let changes = again.commit(&of("t", group), &ask).unwrap();
        write(&mut again, &mut log, changes);
    }
    assert!(again.commit(&of("t", made + 1), &ask).is_err());
}

#[test]
fn an_instance_id_passes_on_with_its_partitions_only_after_its_member_left() {
    let mut group = Consumer::new(CONSUMER, 0);
    let with = |member: &str, epoch| {
        let mut ask = beat(member, epoch, None);
        ask.who.instance = Some("i".into());
        ask
    };
    let first = group.beat(TimeMs(1), with("one", 0), &topic).unwrap();
    assert_eq!(first.assigned.unwrap().len(), 8);
    let taken = group.beat(TimeMs(2), with("two", 0), &topic);
    assert_eq!(taken, Err(HeartbeatRefused::Unreleased));
    group.beat(TimeMs(3), with("one", -2), &topic).unwrap();
    let before = group.epoch();
    let back = group.beat(TimeMs(4), with("two", 0), &topic).unwrap();
    assert_eq!(back.assigned.unwrap().len(), 8);
    assert_eq!(group.epoch(), before, "the group must not rebalance");
    let fenced = group.beat(TimeMs(5), with("one", 1), &topic).unwrap_err();
    assert!(matches!(fenced, HeartbeatRefused::Membership(_)));
}

#[test]
fn a_pattern_and_names_change_independently() {
    let mut group = Consumer::new(CONSUMER, 0);
    let mut epoch = 0;
    let mut send = |names: Option<&[&str]>, pattern: Option<(&str, &[&str])>| {
        let pattern = pattern.map(|(text, matches)| Pattern {
            text: text.to_owned(),
            matches: matches.iter().copied().map(name).collect(),
        });
        let beat = Beat {
            reads: names.map(|names| names.iter().copied().map(name).collect()),
            pattern: pattern.map(|pattern| (pattern, 1)),
            ..beat("m", epoch, None)
        };
        epoch = group.beat(TimeMs(1), beat, &topic).unwrap().epoch;
        let reads = group.members().flat_map(|member| member.reads);
        reads.map(|name| name.stream).collect::<String>()
    };
    assert_eq!(send(None, Some((".", &["a"]))), "a");
    assert_eq!(send(None, None), "a");
    assert_eq!(send(Some(&["a"]), Some((".", &["a", "b"]))), "ab");
    assert_eq!(send(None, Some((".", &["c"]))), "ac");
    assert_eq!(send(None, Some(("", &[]))), "a");
}
