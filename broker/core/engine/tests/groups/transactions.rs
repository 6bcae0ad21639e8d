//! Groups as participants of transactions, and as readers of a stream with an open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::groups::{
    ControlRefused, Cron, GroupRefused, GroupReply, GroupRequest, Input, Item, Retained,
    ScheduleId, Ticket, Verb, limits,
};
use felix_model::transaction::{self, Outcome, is_transactional};
use felix_model::{BatchBuilder, BatchOptions, Offset, Recurrence, TimeMs};
use proptest::prelude::*;

use super::world::{BEGIN, World, control, holder, poll, settle};

fn marker(outcome: Outcome, number: u64, position: u64) -> transaction::Control {
    control(transaction::Step::Marker(outcome), number, position)
}

/// A world in which transaction 1 has reserved record 0.
fn reserved() -> World {
    let mut world = World::usual();
    world.publish(0, &[b"a"]);
    world.asked(GroupRequest::Poll(poll("g", holder(1, None), 1)));
    let (offset, attempts) = (Offset(0), 1);
    world.control(control(BEGIN, 1, 1), "g", vec![Item { offset, attempts }]);
    world.settle();
    world
}

#[test]
fn only_the_batches_of_transactions_ask_for_a_flush() {
    let mut world = reserved();
    world.control(marker(Outcome::Abort, 1, 2), "g", Vec::new());
    world.asked(settle("g", Verb::Ack, &[(0, 1)]));
    world.turn(Input::Checkpoint);
    let flushed = world.group_log.iter().map(|it| is_transactional(&it.0));
    assert_eq!(
        flushed.collect::<Vec<_>>(),
        [false, true, true, false, true]
    );
}

#[test]
fn requests_that_wait_for_a_marker_are_bounded_and_refused_on_close() {
    let mut world = reserved();
    let many = vec![(0, 1); limits::DEFERRED_MAX];
    let waiting = world.ask(settle("g", Verb::Ack, &many));
    let excess = world.asked(settle("g", Verb::Ack, &[(0, 1)]));
    assert!(matches!(
        excess,
        GroupReply::Refused(GroupRefused::Reserved)
    ));
    world.turn(Input::Close);
    let answer = world.taken(waiting).unwrap();
    assert!(matches!(answer, GroupReply::Refused(GroupRefused::Closed)));
}

#[test]
fn a_commit_does_not_finish_the_record_that_replaced_a_lost_one() {
    let mut world = reserved();
    world.cut = Some(Offset(0));
    world.crash(0);
    world.control(marker(Outcome::Commit, 1, 2), "g", Vec::new());
    let polled = world.asked(GroupRequest::Poll(poll("g", holder(1, None), 1)));
    assert!(matches!(polled, GroupReply::Records(it) if it.len() == 1));
}

#[test]
fn recovery_does_not_take_the_records_behind_an_open_transaction_for_lost() {
    let mut world = World::usual();
    world.undecided = Some(0);
    world.publish(1, &[b"a", b"b"]);
    let retained = Retained {
        times: vec![(Offset(3), TimeMs(5))],
        ..Retained::default()
    };
    world.asked(GroupRequest::Retain(Box::new(retained.clone())));
    world.crash(0);
    assert_eq!(world.groups.retained(), &retained);
}

#[test]
fn recovery_does_not_take_a_run_behind_an_open_transaction_for_the_next_one() {
    let mut world = World::usual();
    (world.undecided, world.tail) = (Some(0), 1);
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(0, None, Some(b"tick"), &[]).unwrap();
    world.asked(GroupRequest::Recur {
        id: ScheduleId::new(b"r").unwrap(),
        cron: Arc::new(Cron::new(Recurrence::new("* * * * *")).unwrap()),
        batch: batch.finish().unwrap().freeze(),
    });
    world.at(60_000);
    assert_eq!(world.records().count(), 1);
    // The second run is logged as being appended, and the crash comes before the append.
    world.now = 120_000;
    world.turn(Input::Timeout);
    world.crash(1);
    world.settle();
    assert_eq!(world.records().count(), 2);
}

#[derive(Clone, Debug)]
enum Step {
    Publish(u8),
    Claim(u32, bool),
    /// Begins a transaction with some of the claims that workers ever got.
    Begin(usize, usize),
    Decide(usize, bool),
    /// Sends a transaction's current message again, or a late copy of its first.
    Resend(usize, bool),
    Settle(usize, Verb),
    Wait(u64),
    Report,
    Commit,
    Quiesce,
    Compact,
    Crash(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pick = || 0..4_usize;
    let verb = prop_oneof![
        (0..2_u64).prop_map(|it| Verb::Nack { delay_ms: it * 500 }),
        Just(Verb::Release),
        Just(Verb::Extend { ms: 20_000 }),
    ];
    let step = prop_oneof![
        4 => (0..3_u8).prop_map(Step::Publish),
        5 => (1..4_u32, any::<bool>()).prop_map(|(most, all)| Step::Claim(most, all)),
        6 => (pick(), 1..3_usize).prop_map(|(pick, count)| Step::Begin(pick, count)),
        5 => (pick(), prop::bool::weighted(0.7)).prop_map(|(pick, it)| Step::Decide(pick, it)),
        3 => (pick(), any::<bool>()).prop_map(|(pick, is_late)| Step::Resend(pick, is_late)),
        2 => (pick(), verb).prop_map(|(pick, verb)| Step::Settle(pick, verb)),
        2 => (1..40_000_u64).prop_map(Step::Wait),
        3 => Just(Step::Report),
        3 => Just(Step::Commit),
        8 => Just(Step::Quiesce),
        1 => Just(Step::Compact),
        2 => (0..3_usize).prop_map(Step::Crash),
    ];
    proptest::collection::vec(step, 1..150)
}

#[derive(Debug)]
struct Transaction {
    number: u64,
    claims: Vec<Item>,
    is_reserved: bool,
    marker: Option<transaction::Control>,
}

/// Workers that finish records only in transactions, and their coordinator.
struct Run {
    world: World,
    /// The position of the coordinator's log.
    position: u64,
    transactions: Vec<Transaction>,
    begins: BTreeMap<Ticket, usize>,
    claims: Vec<Item>,
    keys: Vec<u8>,
    committed: BTreeSet<u64>,
}

impl Run {
    fn step(&mut self, step: Step) {
        // Picks count back from the newest claim or transaction.
        let newest = |count: usize, pick: usize| count.checked_sub(pick + 1);
        let (claims, transactions) = (self.claims.len(), self.transactions.len());
        match step {
            Step::Publish(key) => {
                self.keys.push(key);
                self.world.publish_keyed(&[key]);
            }
            Step::Claim(most, sequential) => {
                let poll = poll("g", holder(1, None), most);
                self.world.ask(GroupRequest::Claim { poll, sequential });
            }
            Step::Begin(pick, count) => {
                if let Some(first) = newest(claims, pick) {
                    self.begin(self.claims[first..claims.min(first + count)].to_vec());
                }
            }
            Step::Decide(pick, commits) => {
                if let Some(index) = newest(transactions, pick) {
                    self.decide(index, commits);
                }
            }
            Step::Resend(pick, is_late) => {
                if let Some(index) = newest(transactions, pick) {
                    self.send(index, is_late);
                }
            }
            Step::Settle(pick, verb) => {
                if let Some(claim) = newest(claims, pick).map(|it| self.claims[it]) {
                    let claim = (claim.offset.0, claim.attempts);
                    self.world.ask(settle("g", verb, &[claim]));
                }
            }
            Step::Wait(ms) => self.world.at(self.world.now + ms),
            Step::Report => drop(self.world.report()),
            Step::Commit => drop(self.world.commit_one()),
            Step::Quiesce => self.world.settle(),
            Step::Compact => self.world.compact(),
            Step::Crash(beyond) => self.world.crash(beyond),
        }
        self.take_answers();
    }

    fn begin(&mut self, claims: Vec<Item>) {
        self.position += 1;
        self.transactions.push(Transaction {
            number: self.position,
            claims,
            is_reserved: false,
            marker: None,
        });
        self.send(self.transactions.len() - 1, false);
    }

    fn send(&mut self, index: usize, is_late: bool) {
        let it = &self.transactions[index];
        if let Some(marker) = it.marker.filter(|_| !is_late) {
            self.world.control(marker, "g", Vec::new());
            return;
        }
        let position = if is_late { it.number } else { self.position };
        let begin = control(BEGIN, it.number, position);
        let ticket = self.world.control(begin, "g", it.claims.clone());
        self.begins.insert(ticket, index);
    }

    fn decide(&mut self, index: usize, commits: bool) {
        let it = &mut self.transactions[index];
        if it.marker.is_none() {
            let mut outcome = Outcome::Abort;
            if commits && it.is_reserved {
                outcome = Outcome::Commit;
                for offset in BTreeSet::from_iter(it.claims.iter().map(|it| it.offset.0)) {
                    assert!(self.committed.insert(offset), "{offset} is committed twice");
                    let key = self.keys[offset as usize];
                    let mut earlier = (0..offset).filter(|it| self.keys[*it as usize] == key);
                    let is_in_order = earlier.all(|it| self.committed.contains(&it));
                    assert!(is_in_order, "{offset} is committed out of order");
                }
            }
            self.position += 1;
            it.marker = Some(marker(outcome, it.number, self.position));
        }
        self.send(index, false);
    }

    fn take_answers(&mut self) {
        for (ticket, answer) in std::mem::take(&mut self.world.answers) {
            if let GroupReply::Control(result) = answer {
                match (self.begins.remove(&ticket), result) {
                    (Some(index), Ok(())) => self.transactions[index].is_reserved = true,
                    (Some(index), Err(ControlRefused::Rejected(_))) => self.decide(index, false),
                    (Some(_), Err(ControlRefused::OutOfTurn(_))) => {}
                    (None, result) => assert_eq!(result, Ok(()), "a marker was refused"),
                }
            } else if let GroupReply::Records(deliveries) = answer {
                for delivery in deliveries {
                    self.received(delivery.record.offset, delivery.attempts);
                }
            }
        }
    }

    fn received(&mut self, offset: Offset, attempts: u32) {
        let open = self.transactions.iter();
        let open = open.filter(|it| it.is_reserved && it.marker.is_none());
        let is_reserved = open.flat_map(|it| &it.claims).any(|it| it.offset == offset);
        assert!(!is_reserved, "{offset} is reserved");
        assert!(!self.committed.contains(&offset.0), "{offset} is committed");
        self.claims.push(Item { offset, attempts });
    }

    /// Ends every transaction, and then commits the remaining records one by one.
    fn drain(&mut self) {
        self.step(Step::Quiesce);
        for index in 0..self.transactions.len() {
            self.decide(index, true);
        }
        self.step(Step::Quiesce);
        assert_eq!(self.world.groups.open_transactions().count(), 0);
        self.step(Step::Crash(0));
        self.step(Step::Wait(60_000));
        for _ in self.committed.len()..self.keys.len() {
            let (claim, begin) = (Step::Claim(1, false), Step::Begin(0, 1));
            for step in [claim, begin, Step::Decide(0, true)] {
                self.step(step);
                self.step(Step::Quiesce);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn each_record_is_committed_exactly_once_and_in_key_order(steps in steps()) {
        let mut options = World::usual().options;
        options.attempts_max = u32::MAX;
        let mut run = Run {
            world: World::new(options),
            position: 0,
            transactions: Vec::new(),
            begins: BTreeMap::new(),
            claims: Vec::new(),
            keys: Vec::new(),
            committed: BTreeSet::new(),
        };
        steps.into_iter().for_each(|step| run.step(step));
        run.drain();
        prop_assert_eq!(run.committed.len(), run.keys.len());
        let totals = run.world.groups.totals();
        prop_assert_eq!((totals.lag, totals.in_flight, totals.owed), (0, 0, 0));
    }
}
