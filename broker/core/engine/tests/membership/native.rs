//! Native members at a coordinator that restarts from its log.

use felix_engine::coordinator::{
    Change, Coordinator, GroupEffect, GroupId, NativeAssignment, NativeCall, NativeRequest, Origin,
    Replay, Topic, TopicName,
};
use felix_engine::membership::MembershipRefused::{self, Fenced, InvalidSession, UnknownMember};
use felix_model::TimeMs;

use crate::kafka_groups::OPTIONS;

pub(super) const SESSION_MS: u64 = 9_000;
pub(super) const JOIN: NativeRequest = NativeRequest::Join {
    session_ms: SESSION_MS,
};

pub(super) type Outcome = Result<NativeAssignment, MembershipRefused>;

#[test]
fn members_that_start_together_divide_the_shards_at_once() {
    let mut group = Group::new(4);
    let [a, b] = ["a", "b"].map(|member| group.join(member));
    assert_eq!((a.shards.len(), a.heartbeat_ms), (0, 250));
    group.pass(250);
    assert_eq!(group.beat("a", &a).unwrap().shards, [0, 1]);
    let b = group.beat("b", &b).unwrap();
    assert_eq!((b.shards, b.heartbeat_ms), (vec![2, 3], 3_000));
}

#[test]
fn a_shard_moves_only_after_its_holder_gave_it_back_also_across_a_restart() {
    let (mut group, a) = with_one_member();
    let b = group.join("b");
    let revoked = group.beat("a", &a).unwrap();
    group.restart();
    // A delayed heartbeat was sent before the member learned of the revocation.
    group
        .beat(
            "a",
            &NativeAssignment {
                shards: Vec::new(),
                ..a
            },
        )
        .unwrap();
    assert!(group.beat("b", &b).unwrap().shards.is_empty());
    group.beat("a", &revoked).unwrap();
    assert_eq!(group.beat("b", &b).unwrap().shards, [2, 3]);
}

#[test]
fn a_silent_member_keeps_its_shards_for_its_own_session_after_a_restart() {
    let (mut group, a) = with_one_member();
    group.restart();
    group.pass(SESSION_MS - 1);
    let b = group.join("b");
    assert!(b.shards.is_empty());
    group.pass(1);
    assert_eq!(group.beat("b", &b).unwrap().shards, a.shards);
    assert_eq!(group.beat("a", &a), Err(UnknownMember));
}

#[test]
fn a_shard_that_is_not_given_back_in_a_minute_moves_anyway() {
    let (mut group, a) = with_one_member();
    let b = group.join("b");
    for _ in 0..12 {
        group.beat("a", &a).unwrap();
        assert!(group.beat("b", &b).unwrap().shards.is_empty());
        group.pass(5_000);
    }
    assert_eq!(group.beat("b", &b).unwrap().shards, [2, 3]);
    assert_eq!(group.beat("a", &a).unwrap().shards, [0, 1]);
}

#[test]
fn a_replaced_process_stays_fenced_after_a_restart() {
    let (mut group, old) = with_one_member();
    let new = group.call("a", 2, JOIN, &[]).unwrap();
    assert_eq!(group.call("a", 1, NativeRequest::Leave, &[]), Err(Fenced));
    group.restart();
    assert_eq!(group.beat("a", &old), Err(Fenced));
    assert_eq!(group.beat("a", &new).unwrap().shards, old.shards);
}

#[test]
fn refused_joins_and_quiet_heartbeats_write_nothing() {
    let (mut group, a) = with_one_member();
    let written = group.log.len();
    for session_ms in [999, 300_001] {
        let refused = group.call("a", 2, NativeRequest::Join { session_ms }, &[]);
        assert!(matches!(refused, Err(InvalidSession { .. })));
    }
    assert_eq!(group.beat("a", &a), Ok(a));
    assert_eq!(group.log.len(), written);
}

#[test]
fn a_revoked_login_loses_its_members_and_others_stay() {
    let (mut group, a) = with_one_member();
    let b = group.call("b", 2, JOIN, &[]).unwrap();
    group.run(|now, core, effects| core.expel(now, 1, effects));
    group.restart();
    assert_eq!(group.beat("a", &a), Err(UnknownMember));
    assert_eq!(group.beat("b", &b).unwrap().shards, a.shards);
}

#[test]
fn a_new_member_keeps_what_it_holds_unless_another_has_it() {
    let mut group = Group::new(4);
    assert_eq!(group.call("a", 1, JOIN, &[2, 3]).unwrap().shards, [2, 3]);
    assert_eq!(group.call("b", 2, JOIN, &[1, 2]).unwrap().shards, [1]);
}

#[test]
fn new_shards_are_assigned_and_kafka_clients_see_no_native_group() {
    let (mut group, a) = with_one_member();
    group.shards = 6;
    assert_eq!(group.beat("a", &a).unwrap().shards.len(), 6);
    assert_eq!(group.core.groups("t").count(), 0);
}

/// The member `a` with all four shards.
fn with_one_member() -> (Group, NativeAssignment) {
    let mut group = Group::new(4);
    let joined = group.join("a");
    group.pass(250);
    let assignment = group.beat("a", &joined).unwrap();
    assert_eq!(assignment.shards, [0, 1, 2, 3]);
    (group, assignment)
}

pub(super) struct Group {
    core: Coordinator,
    shards: u32,
    pub(super) now: u64,
    pub(super) log: Vec<Change>,
}

impl Group {
    pub(super) fn new(shards: u32) -> Self {
        Self {
            core: Coordinator::new(OPTIONS),
            shards,
            now: 0,
            log: Vec::new(),
        }
    }

    pub(super) fn call(
        &mut self,
        member: &str,
        connection: u64,
        request: NativeRequest,
        held: &[u32],
    ) -> Outcome {
        let name = TopicName {
            namespace: "n".into(),
            stream: "s".into(),
        };
        let call = NativeCall {
            member: member.into(),
            origin: Origin {
                connection,
                login: connection,
            },
            stream: name,
            topic: Topic {
                number: 7,
                width: self.shards,
            },
            held: held.to_vec(),
            request,
        };
        self.run(|now, core, effects| {
            core.native(now, &GroupId::native("t", 7, "g"), &call, effects)
        })
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.run(|now, core, effects| core.tick(now, effects));
    }

    pub(super) fn restart(&mut self) {
        let mut replay = Replay::new(OPTIONS);
        for change in &self.log {
            replay.take(Change::read(&change.key(), change.value().as_deref()).unwrap());
        }
        self.core = replay.done(TimeMs(self.now));
    }

    fn join(&mut self, member: &str) -> NativeAssignment {
        self.call(member, 1, JOIN, &[]).unwrap()
    }

    fn beat(&mut self, member: &str, known: &NativeAssignment) -> Outcome {
        self.call(
            member,
            1,
            NativeRequest::Heartbeat {
                generation: known.generation,
            },
            &known.shards,
        )
    }

    fn run<T>(
        &mut self,
        step: impl FnOnce(TimeMs, &mut Coordinator, &mut Vec<GroupEffect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let result = step(TimeMs(self.now), &mut self.core, &mut effects);
        for effect in effects {
            if let GroupEffect::Write { changes, .. } = effect {
                self.log.extend(changes.clone());
                changes
                    .into_iter()
                    .for_each(|change| self.core.apply(change));
            }
        }
        result
    }
}
