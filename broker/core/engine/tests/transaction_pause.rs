//! Tests that a coordinator decides nothing while a backup notes the ends of the logs.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;

use felix_engine::Ticket;
use felix_engine::transactions::{
    Call, Coordinator, Delivery, Effect, Input, Options, Participant, ParticipantKind, Record,
    Refused, State, TransactionalId,
};
use felix_model::transaction::{Outcome, ProducerEpoch, Stamp};
use felix_model::{Generation, Incarnation, Offset, ProducerId, ShardIndex, TimeMs};

const LIMIT_MS: u64 = 2_000;
const BACKUP: u64 = 7;
const TIMEOUT_MS: u32 = 10_000;
const OPTIONS: Options = Options {
    wait_ms: 5_000,
    markers_wait_ms: 1_000,
    idle_ms: 1_000_000,
    ids_of_tenant_max: 10,
};

/// A coordinator with one open transaction, and its effects that were not carried out yet.
struct World {
    core: Coordinator,
    effects: Vec<Effect>,
    now: TimeMs,
    end: Offset,
}

fn id() -> TransactionalId {
    TransactionalId {
        tenant: "t".into(),
        id: "id".into(),
    }
}

impl World {
    fn new() -> Self {
        let now = TimeMs(0);
        let committed = Stamp::default();
        let mut world = Self {
            core: Coordinator::open(now, OPTIONS, ShardIndex(0), committed, [], &mut Vec::new()),
            effects: Vec::new(),
            now,
            end: Offset::ZERO,
        };
        world.init();
        world.settle();
        world.add(0);
        world.settle();
        world
    }

    fn input(&mut self, input: Input) {
        self.core.handle(self.now, input, &mut self.effects);
    }

    fn call(&mut self, call: Call) {
        let (ticket, id) = (Ticket(0), id());
        self.input(Input::Call { ticket, id, call });
    }

    fn record(&self) -> &Record {
        self.core.record(&id()).unwrap()
    }

    fn init(&mut self) {
        self.call(Call::Init {
            timeout_ms: TIMEOUT_MS,
            current: None,
            fresh: ProducerId(1),
        });
    }

    fn add(&mut self, shard: u32) {
        self.call(Call::Add {
            producer: self.record().producer,
            stamp: None,
            participants: BTreeSet::from([Participant {
                kind: ParticipantKind::Stream,
                namespace: "n".into(),
                name: "s".into(),
                incarnation: Incarnation(1),
                shard: ShardIndex(shard),
            }]),
        });
    }

    fn commit(&mut self) {
        self.call(Call::End {
            producer: self.record().producer,
            stamp: self.record().stamp,
            outcome: Outcome::Commit,
            prepared: BTreeSet::new(),
        });
    }

    fn wait_until(&mut self, now: u64) {
        self.now = TimeMs(now);
        if self.core.next_timeout().is_some_and(|due| due <= self.now) {
            self.input(Input::Timeout);
        }
    }

    /// Carries out the pending effects, but not those that follow from them.
    fn step(&mut self) {
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Write { id, .. } => {
                    self.end = self.end.plus(1);
                    let (generation, end) = (Generation(1), self.end);
                    let position = Some(Stamp { generation, end });
                    self.input(Input::Written { id, position });
                }
                Effect::Send(message) => {
                    let delivery = Delivery::Committed;
                    self.input(Input::Sent { message, delivery });
                }
                Effect::Answer { answer, .. } => assert!(answer.result.is_ok(), "{answer:?}"),
            }
        }
    }

    fn settle(&mut self) -> State {
        while !self.effects.is_empty() {
            self.step();
        }
        self.record().state()
    }
}

/// A world whose id is free, and a commit in one request for it.
fn one_request() -> (World, Call) {
    let mut world = World::new();
    let prepared = world.record().transaction.clone().unwrap().participants;
    world.commit();
    world.settle();
    let call = Call::OneRequest {
        producer: world.record().producer,
        stamp: world.record().stamp,
        outcome: Outcome::Commit,
        prepared,
    };
    (world, call)
}

#[test]
fn a_commit_in_one_flush_writes_what_four_would_and_keeps_a_backup_waiting() {
    let (mut usual, call) = one_request();
    let (mut records, mut controls) = (Vec::new(), Vec::new());
    usual.call(call);
    while !usual.effects.is_empty() {
        for effect in &usual.effects {
            match effect {
                Effect::Write { record, .. } => records.extend(record.clone()),
                Effect::Send(message) => controls.push(message.control),
                Effect::Answer { .. } => {}
            }
        }
        usual.step();
    }

    let (mut world, call) = one_request();
    let (now, effects) = (world.now, &mut world.effects);
    let steps = world
        .core
        .call_in_steps(now, Ticket(0), id(), call, effects);
    let steps = steps.unwrap();
    let [number, position] = [1, 2].map(|later| Stamp {
        generation: Generation(1),
        end: world.end.plus(later),
    });
    let record = steps.decision(number);
    assert_eq!(records, [steps.listing.clone(), record.clone()]);
    assert_eq!(
        controls,
        [steps.begin(number), steps.marker(number, position)]
    );

    world.input(Input::Pause {
        backup: BACKUP,
        limit_ms: LIMIT_MS,
    });
    assert_eq!(world.core.is_quiet(BACKUP), Some(false));
    world.input(Input::Committed {
        id: id(),
        record,
        position,
    });
    world.settle();
    assert_eq!(world.core.is_quiet(BACKUP), Some(true));
    assert_eq!(world.record(), usual.record());
}

#[test]
fn a_commit_during_a_pause_does_not_take_one_flush() {
    let (mut world, call) = one_request();
    world.input(Input::Pause {
        backup: BACKUP,
        limit_ms: LIMIT_MS,
    });
    let (now, effects) = (world.now, &mut world.effects);
    let steps = world
        .core
        .call_in_steps(now, Ticket(0), id(), call, effects);
    assert!(steps.is_none());
    assert_eq!(world.settle(), State::Open);
}

#[test]
fn every_kind_of_decision_waits_until_its_backup_resumes() {
    let decisions: [(fn(&mut World), _); 4] = [
        (World::commit, Outcome::Commit),
        (World::init, Outcome::Abort),
        (|it| it.call(Call::Abort), Outcome::Abort),
        (|it| it.wait_until(TIMEOUT_MS.into()), Outcome::Abort),
    ];
    for (decide, outcome) in decisions {
        let mut world = World::new();
        world.wait_until(u64::from(TIMEOUT_MS) - 1);
        world.input(Input::Pause {
            backup: BACKUP,
            limit_ms: LIMIT_MS,
        });
        decide(&mut world);
        world.input(Input::Resume { backup: BACKUP + 1 });
        assert_eq!(world.settle(), State::Open);
        assert_eq!(world.core.is_quiet(BACKUP), Some(true));
        world.input(Input::Resume { backup: BACKUP });
        assert_eq!(world.settle(), State::Finished(outcome));
    }
}

#[test]
fn a_pause_ends_by_itself_and_no_other_backup_extends_it() {
    let mut world = World::new();
    world.input(Input::Pause {
        backup: BACKUP,
        limit_ms: LIMIT_MS,
    });
    world.commit();
    world.wait_until(LIMIT_MS - 1);
    world.input(Input::Pause {
        backup: BACKUP + 1,
        limit_ms: LIMIT_MS,
    });
    assert_eq!(world.core.is_quiet(BACKUP + 1), None);
    assert_eq!(world.settle(), State::Open);
    world.wait_until(LIMIT_MS);
    assert_eq!(world.settle(), State::Finished(Outcome::Commit));
    assert_eq!(world.core.is_quiet(BACKUP), None);
}

#[test]
fn a_coordinator_is_not_quiet_until_an_earlier_decision_has_its_markers() {
    let mut world = World::new();
    world.commit();
    world.input(Input::Pause {
        backup: BACKUP,
        limit_ms: LIMIT_MS,
    });
    for is_quiet in [false, false, true] {
        assert_eq!(world.core.is_quiet(BACKUP), Some(is_quiet));
        world.step();
    }
}

#[test]
fn a_transaction_adds_participants_during_a_pause() {
    let mut world = World::new();
    world.input(Input::Pause {
        backup: BACKUP,
        limit_ms: LIMIT_MS,
    });
    world.add(1);
    world.settle();
    let transaction = world.record().transaction.as_ref().unwrap();
    assert_eq!(transaction.participants.len(), 2);
}

#[test]
fn a_backups_record_aborts_only_an_open_transaction() {
    let mut world = World::new();
    let open = world.record().for_backup(world.now);
    assert_eq!(open.decision(), Some(Outcome::Abort));
    world.commit();
    world.settle();
    let finished = world.record().for_backup(world.now);
    assert_eq!(finished.transaction, world.record().transaction);
    assert_eq!(finished.stamp, world.record().stamp);
}

#[test]
fn no_epoch_of_a_producer_is_valid_after_a_restore() {
    let mut world = World::new();
    world.commit();
    world.settle();
    let old = world.record().producer.id;
    let records = [(id(), world.record().for_backup(world.now))];
    let committed = world.record().stamp;
    world.core = Coordinator::open(
        world.now,
        OPTIONS,
        ShardIndex(0),
        committed,
        records,
        &mut world.effects,
    );
    for epoch in 0..=i16::MAX {
        world.call(Call::Add {
            producer: ProducerEpoch { id: old, epoch },
            stamp: None,
            participants: BTreeSet::new(),
        });
        let effects = std::mem::take(&mut world.effects);
        assert!(
            matches!(&effects[..], [Effect::Answer { answer, .. }] if answer.result == Err(Refused::Fenced)),
            "{effects:?}"
        );
    }
    world.call(Call::Init {
        timeout_ms: TIMEOUT_MS,
        current: None,
        fresh: ProducerId(2),
    });
    world.settle();
    assert_eq!(world.record().producer.id, ProducerId(2));
}
