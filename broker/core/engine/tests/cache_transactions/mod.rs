//! Compares a cache's shard with a serial model, under random transactions, plain operations, repeated and late
//! messages, failed writes, compaction and crashes.

mod model;
mod world;

use std::collections::BTreeSet;

use felix_engine::cache::{CacheInput, CacheOp, CacheOptions, CacheShard, TransactionWrite};
use felix_engine::keyed::Change;
use felix_engine::{CloseReason, CommitWhen, Input, ProducerTable, Shard, ShardOptions};
use felix_model::transaction::Outcome;

use self::world::{World, empty};

const SEEDS: u64 = 200;

fn write(key: &'static str, change: Change) -> TransactionWrite {
    TransactionWrite {
        key: key.into(),
        change,
        condition: None,
    }
}

#[test]
fn transactions_on_a_shard_are_atomic_and_isolated_through_failures_and_crashes() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.run();
        seen.append(&mut world.seen);
    }
    let cases = [
        "commit",
        "conflict",
        "crash with locks",
        "failed condition",
        "out of bounds",
        "late begin",
        "overflow",
        "repeated begin",
        "shared check",
        "shared counter",
        "timeout",
        "waiting read",
    ];
    assert_eq!(seen, cases.into());
}

#[test]
fn later_transactions_do_not_delay_a_waiting_read_of_their_counter() {
    let mut world = World::new(0);
    let first = world.begin(
        0,
        vec![write(
            "c",
            Change::Add {
                delta: 1,
                ttl_ms: None,
            },
        )],
    );
    world.commit_all();
    world.ask(CacheOp::Sum { key: "c".into() });
    world.begin(
        1,
        vec![write(
            "c",
            Change::Add {
                delta: 1,
                ttl_ms: None,
            },
        )],
    );
    world.commit_all();
    assert_eq!((world.locking().count(), world.asked.len()), (2, 1));
    world.end(first, Outcome::Commit);
    world.commit_all();
    assert!(world.asked.is_empty());
}

#[test]
fn a_waiting_write_goes_before_further_checks_and_gets_of_its_key() {
    let mut world = World::new(0);
    world.begin(0, vec![write("k", Change::Check)]);
    world.ask(CacheOp::Put {
        key: "k".into(),
        value: "v".into(),
        ttl_ms: None,
        condition: None,
        numbered: None,
    });
    world.begin(1, vec![write("k", Change::Check)]);
    world.ask(CacheOp::Get { key: "k".into() });
    world.commit_all();
    assert_eq!(world.seen, ["conflict"].into());
    assert_eq!(world.asked.len(), 2, "the put and the get both wait");
}

#[test]
fn a_full_shard_refuses_an_intent_but_takes_a_commit() {
    let mut world = World::new(0);
    let prepared = world.begin(
        0,
        vec![write(
            "c",
            Change::Add {
                delta: 7,
                ttl_ms: None,
            },
        )],
    );
    world.commit_all();
    world.cache.set_full(true);
    let refused = world.begin(
        1,
        vec![write(
            "d",
            Change::Add {
                delta: 1,
                ttl_ms: None,
            },
        )],
    );
    world.end(prepared, Outcome::Commit);
    world.commit_all();
    world.check();
    assert_eq!(world.transactions[refused].prepared, None);
    assert_eq!(world.sums, [("c".into(), 7)].into());
}

#[test]
fn a_shard_at_its_limit_of_bytes_in_flight_takes_a_marker() {
    let mut options = ShardOptions::durable(CommitWhen::Written);
    options.limits.in_flight_bytes_max = 1;
    let shard = Shard::new(options, ProducerTable::new(0));
    let mut world = World::new(0);
    world.cache = CacheShard::new(shard, CacheOptions::default(), empty());
    let prepared = world.begin(
        0,
        vec![write(
            "c",
            Change::Add {
                delta: 7,
                ttl_ms: None,
            },
        )],
    );
    world.commit_all();
    world.begin(
        1,
        vec![write(
            "d",
            Change::Add {
                delta: 1,
                ttl_ms: None,
            },
        )],
    );
    world.end(prepared, Outcome::Commit);
    world.commit_all();
    assert_eq!(world.sums, [("c".into(), 7)].into());
}

#[test]
fn closing_a_shard_answers_the_operations_that_wait() {
    let mut world = World::new(0);
    world.begin(0, vec![write("k", Change::Delete)]);
    world.commit_all();
    world.ask(CacheOp::Get { key: "k".into() });
    assert_eq!(world.asked.len(), 1);
    let reason = CloseReason::Moved;
    world.handle(CacheInput::Log(Input::Close { reason }));
    assert!(world.asked.is_empty());
}
