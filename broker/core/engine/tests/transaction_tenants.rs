//! Tests that a coordinator drops the ids of deleted tenants, and no others.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;

use felix_engine::Ticket;
use felix_engine::transactions::{
    Call, Coordinator, Delivery, Effect, Input, Options, Participant, ParticipantKind, Record,
    TransactionalId,
};
use felix_model::transaction::{Outcome, ProducerEpoch, Stamp, Step};
use felix_model::{Incarnation, ProducerId, ShardIndex, TimeMs};

/// The catalogue's revision when the id is taken.
const TAKEN: u64 = 10;

struct World {
    core: Coordinator,
    effects: Vec<Effect>,
    now: TimeMs,
    committed: Stamp,
    stored: Option<Record>,
    sent: Vec<Step>,
    answers: Vec<ProducerEpoch>,
}

fn id() -> TransactionalId {
    TransactionalId {
        tenant: "t".into(),
        id: "id".into(),
    }
}

fn open(committed: Stamp, stored: Option<Record>) -> Coordinator {
    let options = Options {
        wait_ms: 5_000,
        markers_wait_ms: 1_000,
        idle_ms: 1_000_000,
        ids_of_tenant_max: 10,
    };
    let records = stored.map(|it| (id(), it));
    Coordinator::open(
        TimeMs(0),
        options,
        ShardIndex(0),
        committed,
        records,
        &mut Vec::new(),
    )
}

impl World {
    /// A coordinator that has just taken over an open transaction.
    fn new() -> Self {
        let mut world = Self {
            core: open(Stamp::default(), None),
            effects: Vec::new(),
            now: TimeMs(0),
            committed: Stamp::default(),
            stored: None,
            sent: Vec::new(),
            answers: Vec::new(),
        };
        world.follow(TAKEN, Some(1));
        world.init(1);
        world.settle();
        let producer = world.answers.pop().unwrap();
        world.call(Call::Add {
            producer,
            stamp: None,
            participants: BTreeSet::from([Participant {
                kind: ParticipantKind::Offsets,
                namespace: "".into(),
                name: "".into(),
                incarnation: Incarnation(1),
                shard: ShardIndex(0),
            }]),
        });
        world.settle();
        world.core = open(world.committed, world.stored.clone());
        (world.sent, world.answers) = Default::default();
        world
    }

    fn follow(&mut self, revision: u64, created: Option<u64>) {
        (self.core).follow_catalogue(self.now, revision, |_| created, &mut self.effects);
    }

    fn input(&mut self, input: Input) {
        self.core.handle(self.now, input, &mut self.effects);
    }

    fn call(&mut self, call: Call) {
        let (ticket, id) = (Ticket(0), id());
        self.input(Input::Call { ticket, id, call });
    }

    fn init(&mut self, fresh: u64) {
        self.call(Call::Init {
            timeout_ms: 60_000,
            current: None,
            fresh: ProducerId(fresh),
        });
    }

    /// Carries out all effects, including those that are due within two seconds.
    fn settle(&mut self) {
        self.drain();
        self.now = self.now.plus(2_000);
        self.input(Input::Timeout);
        self.drain();
    }

    fn drain(&mut self) {
        while !self.effects.is_empty() {
            match self.effects.remove(0) {
                Effect::Write { id, record } => {
                    self.committed.end = self.committed.end.plus(1);
                    let decoded = record.map(|it| Record::decode(&it.encode()).unwrap());
                    self.stored = decoded.map(|it| it.written_at(self.committed));
                    let position = Some(self.committed);
                    self.input(Input::Written { id, position });
                }
                Effect::Send(message) => {
                    self.sent.push(message.control.step);
                    let delivery = Delivery::Committed;
                    self.input(Input::Sent { message, delivery });
                }
                Effect::Answer { answer, .. } => self.answers.push(answer.result.unwrap()),
            }
        }
    }
}

#[test]
fn a_deleted_tenants_transaction_is_aborted_and_its_id_deleted() {
    let mut world = World::new();
    world.follow(TAKEN + 1, None);
    world.settle();
    assert_eq!(world.sent, [Step::Marker(Outcome::Abort)]);
    assert_eq!(world.stored, None);
}

#[test]
fn a_new_tenant_with_the_same_name_starts_without_ids() {
    let mut world = World::new();
    world.follow(TAKEN + 2, Some(TAKEN + 2));
    assert_eq!(world.core.record(&id()), None);
    world.init(2);
    world.settle();
    let (id, epoch) = (ProducerId(2), 0);
    assert_eq!(world.answers, [ProducerEpoch { id, epoch }]);
    world.follow(TAKEN + 3, Some(TAKEN + 2));
    world.settle();
    assert_eq!(world.stored.unwrap().producer.id, id);
}

#[test]
fn a_catalogue_that_lags_or_still_has_the_tenant_drops_nothing() {
    for (revision, created) in [(TAKEN - 1, None), (TAKEN + 1, Some(TAKEN))] {
        let mut world = World::new();
        world.follow(revision, created);
        world.settle();
        assert!(world.sent.is_empty() && world.core.record(&id()).is_some());
    }
}
