//! Transactions that schedule records.

use std::collections::BTreeMap;

use felix_engine::groups::{
    Acks, ControlRefused, GroupRefused, GroupReply, GroupRequest, Input, NewSchedule, ScheduleId,
    Ticket, schedule_of,
};
use felix_engine::transactions::RejectionKind;
use felix_model::transaction::{Outcome, Step};
use felix_model::{BatchBuilder, BatchOptions, TimeMs};
use proptest::prelude::*;

use super::world::{BEGIN, World, control};

const DUE: u64 = 1_000;

/// A record so large that a batch of the group log holds only one. A crash can then cut a commit short.
fn job(id: &str) -> NewSchedule {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(0, None, Some(&[0; 20_000]), &[]).unwrap();
    NewSchedule {
        id: ScheduleId::new(id.as_bytes()).unwrap(),
        due: TimeMs(DUE),
        batch: batch.finish().unwrap().freeze(),
    }
}

fn plain(id: &str) -> GroupRequest {
    let NewSchedule { id, due, batch } = job(id);
    GroupRequest::Schedule { id, due, batch }
}

impl World {
    fn begin(&mut self, number: u64, jobs: Vec<NewSchedule>) -> Ticket {
        self.control_with(control(BEGIN, number, 10), Acks::new(), jobs)
    }

    fn decide(&mut self, number: u64, outcome: Outcome) -> Ticket {
        let marker = control(Step::Marker(outcome), number, 10 + number);
        self.control_with(marker, Acks::new(), Vec::new())
    }

    fn answer_to(&mut self, ticket: Ticket) -> GroupReply {
        self.settle();
        self.taken(ticket).unwrap()
    }

    fn appended_ids(&mut self) -> Vec<String> {
        self.settle();
        self.at(self.now.max(DUE) + 1);
        let ids = self.records().map(|record| schedule_of(&record).unwrap());
        ids.map(|id| String::from_utf8(id.into()).unwrap())
            .collect()
    }
}

#[test]
fn records_are_appended_in_their_order_and_only_after_the_commit() {
    let mut world = World::usual();
    world.begin(1, vec![job("z"), job("a")]);
    world.begin(2, vec![job("aborted")]);
    assert_eq!(world.appended_ids(), [""; 0]);
    world.decide(1, Outcome::Commit);
    world.decide(2, Outcome::Abort);
    assert_eq!(world.appended_ids(), ["z", "a"]);
}

#[test]
fn an_id_is_scheduled_once_whoever_adds_it_first() {
    let mut world = World::usual();
    world.asked(plain("before"));
    world.begin(1, ["before", "during", "both"].map(job).into());
    world.begin(2, vec![job("both"), job("both")]);
    world.asked(plain("during"));
    world.decide(1, Outcome::Commit);
    assert_eq!(world.appended_ids(), ["before", "during", "both"]);
    world.decide(2, Outcome::Commit);
    assert_eq!(world.appended_ids().len(), 3);
}

#[test]
fn a_reserved_record_counts_as_scheduled_and_its_cancellation_must_wait() {
    let mut world = World::usual();
    world.begin(1, vec![job("a")]);
    let id = job("a").id;
    let found = world.asked(GroupRequest::FindSchedule { id: id.clone() });
    assert!(matches!(found, GroupReply::Due(Some(TimeMs(DUE)))));
    let cancelled = world.asked(GroupRequest::Cancel { id });
    assert!(matches!(
        cancelled,
        GroupReply::Refused(GroupRefused::Reserved)
    ));
}

#[test]
fn a_record_that_is_due_too_late_aborts_the_transaction() {
    let mut world = World::usual();
    let due = TimeMs(u64::MAX);
    let ticket = world.begin(1, vec![job("a"), NewSchedule { due, ..job("b") }]);
    let GroupReply::Control(Err(ControlRefused::Rejected(why))) = world.answer_to(ticket) else {
        panic!("the transaction was accepted");
    };
    assert_eq!(why.kind, RejectionKind::WriteRefused);
    assert_eq!(world.groups.open_transactions().count(), 0);
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Decide(u64),
    Write,
    Checkpoint,
    Compact,
    Crash(usize),
    Wait(u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..=3_u64).prop_map(Event::Decide),
        3 => Just(Event::Write),
        1 => Just(Event::Checkpoint),
        1 => Just(Event::Compact),
        3 => (0..3_usize).prop_map(Event::Crash),
        1 => (0..2 * DUE).prop_map(Event::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// The coordinator repeats each marker until it is answered. Transaction 2 aborts.
    #[test]
    fn through_crashes_each_committed_record_is_appended_once(events in prop::collection::vec(event(), 0..24)) {
        let outcome = |number| if number == 2 { Outcome::Abort } else { Outcome::Commit };
        let mut world = World::usual();
        for number in 1..=3 {
            world.begin(number, ["a", "b", "c"].map(|it| job(&format!("{number}{it}"))).into());
        }
        world.settle();
        for event in events {
            match event {
                Event::Decide(number) => drop(world.decide(number, outcome(number))),
                Event::Write => drop(world.commit_one()),
                Event::Checkpoint => world.turn(Input::Checkpoint),
                Event::Compact => world.compact(),
                Event::Crash(beyond) => world.crash(beyond),
                Event::Wait(until) => world.at(until),
            }
        }
        for number in 1..=3 {
            world.decide(number, outcome(number));
        }
        let mut copies = BTreeMap::<String, usize>::new();
        for id in world.appended_ids() {
            *copies.entry(id).or_default() += 1;
        }
        let once = ["1a", "1b", "1c", "3a", "3b", "3c"].map(|id| (id.to_owned(), 1));
        prop_assert_eq!(copies, BTreeMap::from(once));
    }
}
