//! Tests classic groups step by step.

use bytes::Bytes;
use felix_engine::Ticket;
use felix_engine::membership::{
    ClassicAnswer, ClassicEffect, ClassicGroup, ClassicInput, ClassicJoin, ClassicOptions,
    ClassicState, ClassicSync, Joined, MemberId, MemberIdentity, MembershipRefused, Protocol,
};
use felix_model::TimeMs;

pub(crate) const OPTIONS: ClassicOptions = ClassicOptions {
    session_ms_min: 6_000,
    session_ms_max: 1_800_000,
    members_max: 4,
    initial_delay_ms: 0,
};

pub(crate) type Outcome = Result<ClassicAnswer, MembershipRefused>;

struct Group {
    core: ClassicGroup,
    now: u64,
    tickets: u64,
}

impl Group {
    fn new(options: ClassicOptions) -> Self {
        Self {
            core: ClassicGroup::new(options),
            now: 1,
            tickets: 0,
        }
    }

    fn give(&mut self, make: impl FnOnce(Ticket) -> ClassicInput) -> (Ticket, Vec<ClassicEffect>) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let mut effects = Vec::new();
        self.core
            .handle(TimeMs(self.now), make(ticket), &mut effects);
        (ticket, effects)
    }

    fn join(&mut self, join: ClassicJoin) -> (Ticket, Vec<ClassicEffect>) {
        self.give(|ticket| ClassicInput::Join { ticket, join })
    }

    fn sync(
        &mut self,
        who: MemberIdentity,
        generation: u32,
        assignments: &[(&str, &'static str)],
    ) -> (Ticket, Vec<ClassicEffect>) {
        let assignments = assignments
            .iter()
            .map(|(member, what)| (MemberId::from(*member), Bytes::from_static(what.as_bytes())))
            .collect();
        let sync = ClassicSync {
            who,
            generation,
            protocol_type: Some("consumer".into()),
            protocol: None,
            assignments,
        };
        self.give(|ticket| ClassicInput::Sync { ticket, sync })
    }

    fn beat(&mut self, who: MemberIdentity, generation: u32) -> Outcome {
        let (ticket, effects) = self.give(|ticket| ClassicInput::Beat {
            ticket,
            who,
            generation,
        });
        at_once(ticket, &effects)
    }

    fn leave(&mut self, who: MemberIdentity) -> Vec<ClassicEffect> {
        let members = vec![who];
        self.give(|ticket| ClassicInput::Leave { ticket, members })
            .1
    }

    fn tick(&mut self, now: u64) -> Vec<ClassicEffect> {
        self.now = now;
        self.give(|_| ClassicInput::Tick).1
    }

    /// A stable group of `a` and `b`, led by `a`.
    fn stable() -> (Self, u32) {
        let mut group = Self::new(OPTIONS);
        let (_, effects) = group.join(newcomer("a", &["range"]));
        assert_eq!(joined_in(&effects[0].outcome).leader, "a".into());
        group.join(newcomer("b", &["range"]));
        let (_, effects) = group.join(again("a", &["range"]));
        let generation = joined_in(&effects[0].outcome).generation;
        group.sync(id("b"), generation, &[]);
        group.sync(id("a"), generation, &[("a", "0"), ("b", "1")]);
        assert_eq!(group.core.state(), ClassicState::Stable);
        (group, generation)
    }
}

pub(crate) fn id(member: &str) -> MemberIdentity {
    MemberIdentity {
        member: member.into(),
        instance: None,
    }
}

fn instance(member: &str, instance: &str) -> MemberIdentity {
    MemberIdentity {
        member: member.into(),
        instance: Some(instance.into()),
    }
}

/// The join of a new member, which gets the id `fresh`.
fn newcomer(fresh: &str, protocols: &[&str]) -> ClassicJoin {
    ClassicJoin {
        fresh: fresh.into(),
        ..again("", protocols)
    }
}

pub(crate) fn again(member: &str, protocols: &[&str]) -> ClassicJoin {
    let protocols = protocols
        .iter()
        .map(|name| Protocol {
            name: (*name).into(),
            metadata: Bytes::copy_from_slice(name.as_bytes()),
        })
        .collect();
    ClassicJoin {
        who: id(member),
        client: felix_engine::membership::Client::default(),
        fresh: "unused".into(),
        id_required: false,
        can_skip_assignment: true,
        session_ms: 10_000,
        rebalance_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols,
    }
}

fn outcome(ticket: Ticket, effects: &[ClassicEffect]) -> Option<&Outcome> {
    let found = effects.iter().find(|effect| effect.ticket == ticket);
    found.map(|effect| &effect.outcome)
}

fn at_once(ticket: Ticket, effects: &[ClassicEffect]) -> Outcome {
    match outcome(ticket, effects) {
        Some(outcome) => outcome.clone(),
        None => panic!("{ticket:?} is not answered at once"),
    }
}

fn joined_in(outcome: &Outcome) -> &Joined {
    match outcome {
        Ok(ClassicAnswer::Joined(joined)) => joined,
        other => panic!("{other:?} is not the answer to a join"),
    }
}

fn synced_in(outcome: &Outcome) -> &Bytes {
    match outcome {
        Ok(ClassicAnswer::Synced { assignment, .. }) => assignment,
        other => panic!("{other:?} is not the answer to a sync"),
    }
}

#[test]
fn every_member_gets_the_assignment_that_the_leader_sent() {
    let mut group = Group::new(OPTIONS);
    let (first, effects) = group.join(newcomer("a", &["range"]));
    assert_eq!(joined_in(&at_once(first, &effects)).generation, 1);
    let (second, effects) = group.join(newcomer("b", &["range"]));
    assert_eq!(effects, []);
    assert_eq!(
        group.beat(id("a"), 1),
        Err(MembershipRefused::RebalanceInProgress)
    );
    let (third, effects) = group.join(again("a", &["range"]));
    let leader = joined_in(outcome(third, &effects).unwrap());
    let follower = joined_in(outcome(second, &effects).unwrap());
    assert_eq!((leader.members.len(), follower.members.len()), (2, 0));
    assert_eq!((leader.generation, follower.generation), (2, 2));
    assert_eq!(leader.members[1].metadata, "range");

    let (waits, effects) = group.sync(id("b"), 2, &[]);
    assert_eq!(effects, []);
    let (leads, effects) = group.sync(id("a"), 2, &[("a", "0"), ("b", "1"), ("gone", "2")]);
    assert_eq!(synced_in(outcome(leads, &effects).unwrap()), "0");
    assert_eq!(synced_in(outcome(waits, &effects).unwrap()), "1");
    assert_eq!(group.beat(id("b"), 2), Ok(ClassicAnswer::Alive));
    assert_eq!(group.core.state(), ClassicState::Stable);
}

#[test]
fn the_first_round_waits_for_others_to_join() {
    let mut group = Group::new(ClassicOptions {
        initial_delay_ms: 500,
        ..OPTIONS
    });
    assert_eq!(group.join(newcomer("a", &["range"])).1, []);
    group.now = 400;
    assert_eq!(group.join(newcomer("b", &["range"])).1, []);
    assert_eq!(group.core.next_deadline(), Some(TimeMs(900)));
    let effects = group.tick(900);
    assert_eq!(effects.len(), 2);
    assert_eq!(group.core.generation(), 1);
}

#[test]
fn the_group_picks_the_most_preferred_protocol_that_all_members_support() {
    let mut group = Group::new(ClassicOptions {
        initial_delay_ms: 10,
        ..OPTIONS
    });
    group.join(newcomer("a", &["sticky", "range", "round"]));
    group.join(newcomer("b", &["round", "range"]));
    group.join(newcomer("c", &["round", "range"]));
    let (alien, effects) = group.join(newcomer("d", &["sticky"]));
    let inconsistent = Err(MembershipRefused::InconsistentProtocol);
    assert_eq!(at_once(alien, &effects), inconsistent);
    let other_kind = ClassicJoin {
        protocol_type: "connect".into(),
        ..newcomer("e", &["round"])
    };
    let (other_kind, effects) = group.join(other_kind);
    assert_eq!(at_once(other_kind, &effects), inconsistent);
    let effects = group.tick(11);
    assert_eq!(
        joined_in(&effects[0].outcome).protocol,
        Some("round".into())
    );
}

#[test]
fn a_member_that_does_not_rejoin_is_removed_at_the_rebalance_timeout() {
    let (mut group, generation) = Group::stable();
    let (joins, effects) = group.join(again("b", &["range", "new"]));
    assert_eq!(effects, []);
    assert_eq!(group.core.state(), ClassicState::Preparing);
    group.now = 9_000;
    assert_eq!(
        group.beat(id("a"), generation),
        Err(MembershipRefused::RebalanceInProgress)
    );
    // The member's heartbeats keep it in the group only until the rebalance times out.
    group.tick(18_000);
    assert_eq!(
        group.beat(id("a"), generation),
        Err(MembershipRefused::RebalanceInProgress)
    );
    let effects = group.tick(30_001);
    assert_eq!(
        joined_in(outcome(joins, &effects).unwrap()).leader,
        "b".into()
    );
    assert_eq!(
        group.beat(id("a"), generation),
        Err(MembershipRefused::UnknownMember)
    );
}

#[test]
fn a_member_that_dies_in_any_state_is_taken_out() {
    // A member goes silent during the join phase. Its session expires, and the rebalance does not wait for its
    // rebalance timeout.
    let (mut group, _) = Group::stable();
    let (joins, _) = group.join(again("b", &["range", "new"]));
    let effects = group.tick(10_001);
    assert_eq!(
        joined_in(outcome(joins, &effects).unwrap()).leader,
        "b".into()
    );
    // The new leader never syncs.
    assert_eq!(group.core.state(), ClassicState::Completing);
    group.tick(20_001);
    assert_eq!(group.core.state(), ClassicState::Empty);
    // A member goes silent in a stable group.
    let (mut group, generation) = Group::stable();
    group.now = 6_000;
    assert_eq!(group.beat(id("a"), generation), Ok(ClassicAnswer::Alive));
    group.tick(10_001);
    assert_eq!(group.core.state(), ClassicState::Preparing);
    assert_eq!(group.core.len(), 1);
}

#[test]
fn a_leader_that_never_assigns_is_replaced() {
    let mut group = Group::new(ClassicOptions {
        initial_delay_ms: 10,
        ..OPTIONS
    });
    group.join(newcomer("a", &["range"]));
    group.join(newcomer("b", &["range"]));
    group.tick(11);
    let (waits, effects) = group.sync(id("b"), 1, &[]);
    assert_eq!(effects, []);
    // The member's heartbeats renew its session, but it is still removed when the rebalance times out.
    for now in [9_000, 18_000, 27_000] {
        group.now = now;
        assert_eq!(group.beat(id("a"), 1), Ok(ClassicAnswer::Alive));
    }
    let effects = group.tick(30_011);
    let again_please = Err(MembershipRefused::RebalanceInProgress);
    assert_eq!(outcome(waits, &effects), Some(&again_please));
    assert_eq!(
        group.beat(id("a"), 1),
        Err(MembershipRefused::UnknownMember)
    );
}

#[test]
fn a_member_that_missed_an_answer_gets_it_again_without_a_round() {
    let (mut group, generation) = Group::stable();
    let (joins, effects) = group.join(again("b", &["range"]));
    assert_eq!(joined_in(&at_once(joins, &effects)).generation, generation);
    let (syncs, effects) = group.sync(id("b"), generation, &[]);
    assert_eq!(synced_in(&at_once(syncs, &effects)), "1");
    // A join by the leader starts a rebalance.
    assert_eq!(group.join(again("a", &["range"])).1, []);
    assert_eq!(group.core.state(), ClassicState::Preparing);
}

#[test]
fn a_stale_generation_or_an_unknown_member_is_refused() {
    let (mut group, generation) = Group::stable();
    let illegal = MembershipRefused::IllegalGeneration {
        current: generation,
        named: generation - 1,
    };
    assert_eq!(group.beat(id("a"), generation - 1), Err(illegal.clone()));
    let (late, effects) = group.sync(id("a"), generation - 1, &[]);
    assert_eq!(at_once(late, &effects), Err(illegal.clone()));
    assert_eq!(
        group.core.may_commit(&id("a"), Some(generation - 1)),
        Err(illegal)
    );
    assert_eq!(
        group.beat(id("zed"), generation),
        Err(MembershipRefused::UnknownMember)
    );
}

#[test]
fn positions_may_be_stored_until_the_next_generation_begins() {
    let (mut group, generation) = Group::stable();
    group.join(again("b", &["range", "new"]));
    assert_eq!(group.core.may_commit(&id("a"), Some(generation)), Ok(()));
    group.join(again("a", &["range", "new"]));
    assert_eq!(group.core.state(), ClassicState::Completing);
    assert_eq!(
        group.core.may_commit(&id("a"), Some(generation + 1)),
        Err(MembershipRefused::RebalanceInProgress)
    );
    assert_eq!(
        group.core.may_commit(&id(""), None),
        Err(MembershipRefused::UnknownMember)
    );
    assert_eq!(ClassicGroup::new(OPTIONS).may_commit(&id(""), None), Ok(()));
}

#[test]
fn a_new_member_is_promised_an_id_for_one_session() {
    let mut group = Group::new(OPTIONS);
    let join = ClassicJoin {
        id_required: true,
        ..newcomer("a-1", &["range"])
    };
    let (asks, effects) = group.join(join.clone());
    let promised = MembershipRefused::IdRequired { id: "a-1".into() };
    assert_eq!(at_once(asks, &effects), Err(promised));
    let (joins, effects) = group.join(again("a-1", &["range"]));
    assert_eq!(joined_in(&at_once(joins, &effects)).member, "a-1".into());

    group.join(ClassicJoin {
        fresh: "b-1".into(),
        ..join
    });
    group.tick(10_001);
    let (late, effects) = group.join(again("b-1", &["range"]));
    assert_eq!(
        at_once(late, &effects),
        Err(MembershipRefused::UnknownMember)
    );
}

#[test]
fn a_static_member_returns_without_a_rebalance_and_its_old_id_is_fenced() {
    let mut group = Group::new(OPTIONS);
    let join = |fresh: &str| ClassicJoin {
        who: instance("", "pod-1"),
        ..newcomer(fresh, &["range"])
    };
    group.join(join("a-1"));
    group.sync(instance("a-1", "pod-1"), 1, &[("a-1", "0")]);
    let (back, effects) = group.join(join("a-2"));
    let joined = at_once(back, &effects);
    let joined = joined_in(&joined);
    assert_eq!((joined.generation, joined.skip_assignment), (1, true));
    assert_eq!(
        (&joined.member, &joined.leader),
        (&"a-2".into(), &"a-2".into())
    );
    let fenced = Err(MembershipRefused::Fenced);
    assert_eq!(group.beat(instance("a-1", "pod-1"), 1), fenced);
    let (syncs, effects) = group.sync(instance("a-2", "pod-1"), 1, &[]);
    assert_eq!(synced_in(&at_once(syncs, &effects)), "0");
    // Another protocol starts a rebalance.
    let (anew, effects) = group.join(ClassicJoin {
        who: instance("", "pod-1"),
        ..newcomer("a-3", &["other"])
    });
    assert_eq!(joined_in(&at_once(anew, &effects)).generation, 2);
}

/// The answer to a static leader that first joined with the topics `a` and `b`, and now returns with `metadata`.
fn return_of_static_leader(metadata: &'static [u8], can_skip_assignment: bool) -> Joined {
    let mut group = Group::new(OPTIONS);
    let join = |fresh: &str, metadata| ClassicJoin {
        who: instance("", "pod-1"),
        can_skip_assignment,
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: Bytes::from_static(metadata),
        }],
        ..newcomer(fresh, &[])
    };
    group.join(join("a-1", b"\0\0\0\0\0\x02\0\x01a\0\x01b\0\0\0\x03old"));
    group.sync(instance("a-1", "pod-1"), 1, &[("a-1", "0")]);
    let (ticket, effects) = group.join(join("a-2", metadata));
    joined_in(&at_once(ticket, &effects)).clone()
}

/// The topics `b` and `a`, without user data.
const SAME_TOPICS: &[u8] = b"\0\0\0\0\0\x02\0\x01b\0\x01a\0\0\0\0";

#[test]
fn a_static_member_causes_a_rebalance_only_if_it_returns_with_other_topics() {
    assert_eq!(return_of_static_leader(SAME_TOPICS, true).generation, 1);
    let other_topics = b"\0\0\0\0\0\x02\0\x01a\0\x01c\0\0\0\x03old";
    assert_eq!(return_of_static_leader(other_topics, true).generation, 2);
    let cut_short = b"\0\0\x7f\xff\xff\xff\0\x09a";
    assert_eq!(return_of_static_leader(cut_short, true).generation, 2);
}

#[test]
fn a_static_leader_that_cannot_skip_the_assignment_is_not_told_that_it_leads() {
    let joined = return_of_static_leader(SAME_TOPICS, false);
    assert_eq!(
        (joined.generation, joined.member, joined.leader),
        (1, "a-2".into(), "a-1".into())
    );
    assert!(joined.members.is_empty() && !joined.skip_assignment);
}

#[test]
fn an_instance_that_is_away_keeps_its_place_until_its_session_ends() {
    let mut group = Group::new(OPTIONS);
    let join = ClassicJoin {
        who: instance("", "pod-1"),
        session_ms: 60_000,
        rebalance_ms: 5_000,
        ..newcomer("a", &["range"])
    };
    group.join(join);
    group.sync(instance("a", "pod-1"), 1, &[("a", "0")]);
    let other = ClassicJoin {
        rebalance_ms: 5_000,
        ..newcomer("b", &["range"])
    };
    let (joins, _) = group.join(other);
    let effects = group.tick(5_001);
    let joined = joined_in(outcome(joins, &effects).unwrap());
    assert_eq!(
        (joined.leader.clone(), joined.members.len()),
        ("b".into(), 2)
    );
    group.sync(id("b"), 2, &[("b", "1"), ("a", "0")]);
    assert_eq!(group.core.state(), ClassicState::Stable);
    assert_eq!(group.core.len(), 2);
}

#[test]
fn leaving_is_answered_one_by_one_and_starts_a_round() {
    let (mut group, _) = Group::stable();
    let effects = group.leave(id("zed"));
    let nobody = ClassicAnswer::Left(vec![(id("zed"), Err(MembershipRefused::UnknownMember))]);
    assert_eq!(effects[0].outcome, Ok(nobody));
    assert_eq!(group.core.state(), ClassicState::Stable);
    let effects = group.leave(id("a"));
    assert_eq!(
        effects[0].outcome,
        Ok(ClassicAnswer::Left(vec![(id("a"), Ok(()))]))
    );
    assert_eq!(group.core.state(), ClassicState::Preparing);
    group.leave(id("b"));
    assert_eq!(group.core.state(), ClassicState::Empty);
}

#[test]
fn an_operator_removes_an_instance_by_its_name() {
    let mut group = Group::new(OPTIONS);
    group.join(ClassicJoin {
        who: instance("", "pod-1"),
        ..newcomer("a", &["range"])
    });
    let effects = group.leave(instance("", "pod-1"));
    let left = ClassicAnswer::Left(vec![(instance("a", "pod-1"), Ok(()))]);
    assert_eq!(effects[0].outcome, Ok(left));
    assert!(group.core.is_empty());
}

#[test]
fn a_full_group_and_a_session_out_of_bounds_are_refused() {
    let mut group = Group::new(OPTIONS);
    for name in ["a", "b", "c", "d"] {
        group.join(newcomer(name, &["range"]));
    }
    let (fifth, effects) = group.join(newcomer("e", &["range"]));
    assert_eq!(
        at_once(fifth, &effects),
        Err(MembershipRefused::Full { limit: 4 })
    );
    let short = ClassicJoin {
        session_ms: 5_999,
        ..again("a", &["range"])
    };
    let (short, effects) = group.join(short);
    let invalid = MembershipRefused::InvalidSession {
        asked: 5_999,
        min: 6_000,
        max: 1_800_000,
    };
    assert_eq!(at_once(short, &effects), Err(invalid));
}

#[test]
fn a_closed_group_answers_not_coordinator() {
    let (mut group, generation) = Group::stable();
    let (joins, _) = group.join(again("b", &["range", "new"]));
    let effects = group.give(|_| ClassicInput::Close).1;
    let away = Err(MembershipRefused::NotCoordinator);
    assert_eq!(outcome(joins, &effects), Some(&away));
    assert_eq!(group.beat(id("a"), generation), away);
    assert_eq!(group.core.next_deadline(), None);
}
