//! Members of classic Kafka groups across a restart of their coordinator.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use bytes::Bytes;
use felix_engine::Ticket;
use felix_engine::coordinator::{Change, Coordinator, GroupAnswer, GroupEffect, Replay};
use felix_engine::membership::{
    ClassicAnswer, ClassicInput, ClassicJoin, ClassicSync, Client, MemberIdentity,
    MembershipRefused, Protocol,
};
use felix_model::TimeMs;

use crate::kafka_groups::{OPTIONS, group_id};

const SESSION_MS: u64 = 1_000;
const REBALANCING: GroupAnswer = Err(MembershipRefused::RebalanceInProgress);

#[test]
fn a_member_keeps_its_generation_and_assignment_and_gets_a_full_session() {
    let mut broker = Broker::with_stable_member("share");
    broker.restart();
    broker.now = broker.now.plus(SESSION_MS - 1);
    assert_eq!(broker.heartbeat("a-1"), Ok(ClassicAnswer::Alive));
    assert!(
        matches!(broker.sync("a-1", ""), Ok(ClassicAnswer::Synced { assignment, .. }) if assignment == "share")
    );
}

#[test]
fn a_restored_member_that_stays_silent_expires_for_good() {
    let mut broker = Broker::with_stable_member("share");
    broker.restart();
    broker.now = broker.now.plus(SESSION_MS);
    assert_eq!(broker.core.next_deadline(), Some(broker.now));
    broker.handle(ClassicInput::Tick);
    broker.restart();
    assert_eq!(
        broker.heartbeat("a-1"),
        Err(MembershipRefused::UnknownMember)
    );
}

#[test]
fn an_open_rebalance_continues_and_a_newcomer_waits_for_the_old_owner() {
    let mut broker = Broker::with_stable_member("share");
    assert_eq!(broker.join("b-1"), None);
    broker.restart();
    assert_eq!(broker.heartbeat("a-1"), REBALANCING);
    assert_eq!(broker.join("b-2"), None);
}

#[test]
fn a_replaced_static_member_stays_fenced() {
    let mut broker = Broker::with_stable_member("share");
    broker.join("a-2").unwrap().unwrap();
    broker.restart();
    assert_eq!(broker.heartbeat("a-1"), Err(MembershipRefused::Fenced));
    assert_eq!(broker.heartbeat("a-2"), Ok(ClassicAnswer::Alive));
}

#[test]
fn an_assignment_whose_write_failed_is_written_before_it_is_given_out() {
    let mut broker = Broker::with_joined_member();
    broker.is_full = true;
    broker.sync("a-1", "share").unwrap_err();
    broker.is_full = false;
    broker.sync("a-1", "share").unwrap();
    broker.restart();
    assert_eq!(broker.heartbeat("a-1"), Ok(ClassicAnswer::Alive));
}

#[test]
fn a_group_too_large_for_a_record_works_and_rejoins_after_a_restart() {
    let mut broker = Broker::with_stable_member(&"x".repeat(5 << 20));
    broker.restart();
    assert!(
        matches!(broker.join("b-1"), Some(Ok(ClassicAnswer::Joined(joined))) if joined.generation == 2)
    );
}

#[test]
fn a_group_record_decodes_without_its_members_but_not_with_part_of_them() {
    let change = Broker::with_stable_member("share").log.pop().unwrap();
    let value = change.value().unwrap();
    let readable =
        (0..value.len()).filter(|end| Change::read(&change.key(), value.get(..*end)).is_ok());
    assert_eq!(readable.collect::<Vec<_>>(), [8 + "consumer".len()]);
}

struct Broker {
    core: Coordinator,
    log: Vec<Change>,
    now: TimeMs,
    is_full: bool,
}

/// The member `a-1` belongs to the instance `a`.
fn who(member: &str) -> MemberIdentity {
    MemberIdentity {
        member: member.into(),
        instance: member.split('-').next().map(Into::into),
    }
}

impl Broker {
    fn with_joined_member() -> Self {
        let mut broker = Self {
            core: Coordinator::new(OPTIONS),
            log: Vec::new(),
            now: TimeMs(1),
            is_full: false,
        };
        broker.join("a-1").unwrap().unwrap();
        broker
    }

    fn with_stable_member(assignment: &str) -> Self {
        let mut broker = Self::with_joined_member();
        broker.sync("a-1", assignment).unwrap();
        broker
    }

    fn restart(&mut self) {
        let mut replay = Replay::new(OPTIONS);
        for change in &self.log {
            replay.take(Change::read(&change.key(), change.value().as_deref()).unwrap());
        }
        self.now = self.now.plus(100 * SESSION_MS);
        self.core = replay.done(self.now);
    }

    fn join(&mut self, member: &str) -> Option<GroupAnswer> {
        let join = ClassicJoin {
            who: MemberIdentity {
                member: "".into(),
                ..who(member)
            },
            client: Client::default(),
            fresh: member.into(),
            id_required: false,
            can_skip_assignment: true,
            session_ms: SESSION_MS,
            rebalance_ms: SESSION_MS,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: "topics".into(),
            }],
        };
        self.handle(ClassicInput::Join {
            ticket: Ticket(0),
            join,
        })
    }

    fn sync(&mut self, member: &str, assignment: &str) -> GroupAnswer {
        let sync = ClassicSync {
            who: who(member),
            generation: 1,
            protocol_type: None,
            protocol: None,
            assignments: vec![(member.into(), Bytes::from(assignment.to_owned()))],
        };
        self.handle(ClassicInput::Sync {
            ticket: Ticket(0),
            sync,
        })
        .unwrap()
    }

    fn heartbeat(&mut self, member: &str) -> GroupAnswer {
        self.handle(ClassicInput::Beat {
            ticket: Ticket(0),
            who: who(member),
            generation: 1,
        })
        .unwrap()
    }

    fn handle(&mut self, input: ClassicInput) -> Option<GroupAnswer> {
        let mut effects = Vec::new();
        self.core
            .classic(self.now, &group_id(), input, &|_| None, 0, &mut effects);
        match effects.pop()? {
            GroupEffect::Answer { answer, .. } => Some(answer),
            GroupEffect::Write { .. } if self.is_full => {
                Some(Err(MembershipRefused::NotCoordinator))
            }
            GroupEffect::Write { changes, mut then } => {
                self.log.extend(changes.clone());
                changes
                    .into_iter()
                    .for_each(|change| self.core.apply(change));
                then.pop().map(|(_, answer)| answer)
            }
        }
    }
}
