//! Members of KIP-848 groups across a restart of their coordinator.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;

use felix_engine::coordinator::{
    Beat, Change, ConsumerOptions, Coordinator, GroupEffect, GroupId, GroupOptions,
    HeartbeatRefused, MemberAssignment, Partition, Replay, Topic, TopicName,
};
use felix_engine::membership::{ClassicOptions, MemberIdentity};
use felix_model::TimeMs;

pub(crate) const OPTIONS: GroupOptions = GroupOptions {
    classic: ClassicOptions {
        session_ms_min: 1,
        session_ms_max: 100_000,
        members_max: 8,
        initial_delay_ms: 0,
    },
    consumer: ConsumerOptions {
        session_ms: 1_000,
        heartbeat_ms: 100,
        members_max: 8,
    },
    retention_ms: 10_000,
    groups_max: 100,
    groups_of_tenant_max: 100,
};

fn topic(_: &TopicName) -> Option<Topic> {
    Some(Topic {
        number: 1,
        width: 4,
    })
}

fn group_id() -> GroupId {
    GroupId {
        tenant: "t".to_owned(),
        group: "g".to_owned(),
    }
}

/// The client's side of a member.
#[derive(Clone, Debug)]
struct Member {
    name: &'static str,
    epoch: i64,
    held: BTreeSet<Partition>,
    /// Its instance id.
    instance: Option<&'static str>,
}

impl Member {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            epoch: 0,
            held: BTreeSet::new(),
            instance: None,
        }
    }

    fn ask(&self) -> Beat {
        let joins = self.epoch == 0;
        Beat {
            who: MemberIdentity {
                member: self.name.into(),
                instance: self.instance.map(Into::into),
            },
            epoch: self.epoch,
            rack: None,
            pattern: None,
            rebalance_ms: joins.then_some(500),
            reads: joins.then(|| {
                vec![TopicName {
                    namespace: "n".to_owned(),
                    stream: "s".to_owned(),
                }]
            }),
            assignor: None,
            held: (!joins).then(|| self.held.clone()),
            client: "c".to_owned(),
            host: "h".to_owned(),
        }
    }

    fn handle_answer(&mut self, held: MemberAssignment) {
        self.epoch = held.epoch;
        self.held = held.assigned.unwrap_or_else(|| self.held.clone());
    }

    fn shards(&self) -> Vec<u32> {
        self.held.iter().map(|it| it.shard).collect()
    }
}

/// A coordinator and its log.
struct Served {
    core: Coordinator,
    log: Vec<Change>,
}

impl Served {
    fn new(log: Vec<Change>, now: u64) -> Self {
        let mut replay = Replay::new(OPTIONS);
        for change in &log {
            let read = Change::read(&change.key(), change.value().as_deref()).unwrap();
            assert_eq!(&read, change);
            replay.take(read);
        }
        let core = replay.done(TimeMs(now));
        Self { core, log }
    }

    fn restart(self, now: u64) -> Self {
        Self::new(self.log, now)
    }

    /// Sends a heartbeat. Returns the answer and the changes that must be written first.
    fn ask(
        &mut self,
        now: u64,
        member: &Member,
    ) -> (Result<MemberAssignment, HeartbeatRefused>, Vec<Change>) {
        let mut effects = Vec::new();
        let answer = self
            .core
            .beat(TimeMs(now), &group_id(), member.ask(), &topic, &mut effects);
        let changes = effects.into_iter().flat_map(|effect| match effect {
            GroupEffect::Write { changes, .. } => changes,
            GroupEffect::Answer { .. } => Vec::new(),
        });
        (answer, changes.collect())
    }

    fn write(&mut self, changes: Vec<Change>) {
        for change in changes {
            self.log.push(change.clone());
            self.core.apply(change);
        }
    }

    fn beat(&mut self, now: u64, member: &mut Member) {
        let (answer, changes) = self.ask(now, member);
        self.write(changes);
        member.handle_answer(answer.unwrap());
    }

    fn settle(&mut self, now: u64, members: &mut [&mut Member]) {
        for _ in 0..4 {
            for member in &mut *members {
                self.beat(now, member);
            }
        }
    }
}

fn two_members() -> (Served, Member, Member) {
    let mut served = Served::new(Vec::new(), 0);
    let (mut a, mut b) = (Member::new("a"), Member::new("b"));
    served.settle(1, &mut [&mut a, &mut b]);
    assert_eq!((a.shards(), b.shards()), (vec![0, 1], vec![2, 3]));
    (served, a, b)
}

#[test]
fn members_keep_their_epochs_and_partitions_across_a_restart() {
    let (served, mut a, mut b) = two_members();
    let epochs = (a.epoch, b.epoch);
    let mut served = served.restart(100_000);
    let log = served.log.len();
    served.settle(100_001, &mut [&mut a, &mut b]);
    assert_eq!((a.epoch, b.epoch), epochs);
    assert_eq!((a.shards(), b.shards()), (vec![0, 1], vec![2, 3]));
    assert_eq!(
        served.log.len(),
        log,
        "a heartbeat that changes nothing must write nothing"
    );
}

#[test]
fn after_a_restart_a_partition_moves_only_once_its_owner_gave_it_up() {
    let (served, mut a, mut b) = two_members();
    let mut served = served.restart(5_000);
    let mut c = Member::new("c");
    served.beat(5_001, &mut c);
    assert_eq!(c.shards(), Vec::<u32>::new());
    // Both are told to give up partitions, but the coordinator restarts before the answers arrive.
    for member in [&a, &b] {
        let (answer, changes) = served.ask(5_002, member);
        served.write(changes);
        answer.unwrap();
    }
    let mut served = served.restart(6_000);
    served.beat(6_001, &mut c);
    assert_eq!(c.shards(), Vec::<u32>::new());
    served.settle(6_002, &mut [&mut a, &mut b, &mut c]);
    let mut all: Vec<u32> = [&a, &b, &c].iter().flat_map(|it| it.shards()).collect();
    all.sort_unstable();
    assert_eq!(all, [0, 1, 2, 3]);
    assert!(!c.held.is_empty());
}

#[test]
fn a_member_that_is_silent_after_a_restart_expires_after_one_session() {
    let (served, mut a, _) = two_members();
    let mut served = served.restart(5_000);
    assert_eq!(served.core.next_deadline(), Some(TimeMs(6_000)));
    served.beat(5_999, &mut a);
    assert_eq!(a.shards(), [0, 1]);
    let mut effects = Vec::new();
    served.core.tick(TimeMs(6_000), &mut effects);
    assert_eq!(effects.len(), 1, "the removal must be written: {effects:?}");
    served.settle(6_001, &mut [&mut a]);
    assert_eq!(a.shards(), [0, 1, 2, 3]);
}

#[test]
fn a_member_is_answered_only_after_its_record_is_written() {
    let mut served = Served::new(Vec::new(), 0);
    let mut a = Member::new("a");
    let (_, lost) = served.ask(1, &a);
    assert!(!lost.is_empty());
    // The write failed, so the retry must write the member again before it is answered.
    let (answer, changes) = served.ask(2, &a);
    let is_member = |change: &Change| matches!(change, Change::Member { .. });
    assert!(changes.iter().any(is_member), "{changes:?}");
    served.write(changes);
    a.handle_answer(answer.unwrap());
    let (_, changes) = served.ask(3, &a);
    assert_eq!(changes, Vec::new());
    let mut served = served.restart(10);
    served.beat(11, &mut a);
    assert_eq!(a.shards(), [0, 1, 2, 3]);
}

#[test]
fn replay_gives_a_partition_to_the_member_with_the_later_record() {
    let mut served = Served::new(Vec::new(), 0);
    let (mut a, mut b) = (Member::new("a"), Member::new("b"));
    served.beat(1, &mut a);
    // The first member expires, but that write is lost.
    let mut effects = Vec::new();
    served.core.tick(TimeMs(1_001), &mut effects);
    served.beat(1_002, &mut b);
    assert_eq!(b.shards(), [0, 1, 2, 3]);
    // The log has both members, and only the second owns partitions. The second is asked to give up half of them.
    let mut served = served.restart(1_003);
    let (answer, changes) = served.ask(1_004, &b);
    served.write(changes);
    assert_eq!(answer.unwrap().assigned.map(|left| left.len()), Some(2));
    // The first member learns that it owns nothing, and gets its half once the second has given that up.
    served.beat(1_005, &mut a);
    assert_eq!(a.shards(), Vec::<u32>::new());
    served.settle(1_006, &mut [&mut a, &mut b]);
    assert_eq!(a.held.len() + b.held.len(), 4);
    assert!(a.held.is_disjoint(&b.held));
}

#[test]
fn partitions_are_reassigned_even_if_the_record_of_a_leave_is_lost() {
    let (mut served, mut a, mut b) = two_members();
    b.epoch = -1;
    let (_, lost) = served.ask(2, &b);
    assert!(!lost.is_empty());
    let mut c = Member::new("c");
    served.beat(3, &mut c);
    // The log still has the member that left, so it keeps its partitions until its session expires.
    let mut served = served.restart(10);
    served.settle(11, &mut [&mut a, &mut c]);
    let mut effects = Vec::new();
    served.core.tick(TimeMs(1_010), &mut effects);
    served.settle(1_010, &mut [&mut a, &mut c]);
    assert_eq!(a.held.len() + c.held.len(), 4);
    assert!(a.held.is_disjoint(&c.held));
}

#[test]
fn replay_gives_an_instance_id_to_the_member_that_joined_last() {
    let mut served = Served::new(Vec::new(), 0);
    let mut a = Member::new("a");
    a.instance = Some("i");
    served.beat(1, &mut a);
    // The member expires, that write is lost, and another process takes its instance id.
    served.core.tick(TimeMs(1_001), &mut Vec::new());
    let mut b = Member::new("b");
    b.instance = Some("i");
    served.beat(1_002, &mut b);
    let mut served = served.restart(1_003);
    served.settle(1_004, &mut [&mut b]);
    let mut served = served.restart(1_005);
    served.settle(1_006, &mut [&mut b]);
    assert_eq!(b.shards(), [0, 1, 2, 3]);
    let (refused, _) = served.ask(1_007, &a);
    assert!(refused.is_err(), "{refused:?}");
}

#[test]
fn a_member_that_missed_several_epochs_may_use_the_last_one_it_knows() {
    let mut served = Served::new(Vec::new(), 0);
    let mut a = Member::new("a");
    served.beat(1, &mut a);
    let first = a.epoch;
    for other in ["b", "c", "d"] {
        let (answer, changes) = served.ask(2, &Member::new(other));
        served.write(changes);
        answer.unwrap();
        // Each answer to `a` is lost.
        let (answer, changes) = served.ask(3, &a);
        served.write(changes);
        answer.unwrap();
        a.held = a.held.iter().copied().take(a.held.len() / 2).collect();
    }
    assert_eq!(a.epoch, first);
    served.beat(4, &mut a);
    assert!(a.epoch > first);
}

#[test]
fn rejoining_with_another_instance_id_frees_the_old_one() {
    let mut served = Served::new(Vec::new(), 0);
    let mut a = Member::new("a");
    a.instance = Some("i");
    served.beat(1, &mut a);
    a.epoch = 0;
    a.instance = Some("j");
    served.beat(2, &mut a);
    // The old instance id is free, even after a restart.
    let mut served = served.restart(3);
    let mut b = Member::new("b");
    b.instance = Some("i");
    served.settle(4, &mut [&mut a, &mut b]);
    assert_eq!((a.shards(), b.shards()), (vec![0, 1], vec![2, 3]));
}

#[test]
fn a_member_that_takes_over_an_instance_id_frees_its_own_partitions() {
    let (mut served, mut a, mut b) = two_members();
    b.epoch = 0;
    b.instance = Some("i");
    served.settle(2, &mut [&mut a, &mut b]);
    // `b` leaves temporarily, and `a` rejoins with its instance id.
    let (answer, changes) = served.ask(
        3,
        &Member {
            epoch: -2,
            ..b.clone()
        },
    );
    served.write(changes);
    answer.unwrap();
    a.epoch = 0;
    a.instance = Some("i");
    served.settle(4, &mut [&mut a]);
    assert_eq!(a.shards(), [0, 1, 2, 3]);
}

#[test]
fn deleting_a_group_also_deletes_members_whose_leave_was_not_written() {
    let mut served = Served::new(Vec::new(), 0);
    let mut a = Member::new("a");
    served.beat(1, &mut a);
    a.epoch = -1;
    let (answer, lost) = served.ask(2, &a);
    answer.unwrap();
    assert!(!lost.is_empty());
    let changes = served.core.delete(&group_id()).unwrap();
    served.write(changes);
    let served = served.restart(3);
    assert_eq!(served.core.groups("t").count(), 0);
}
