//! Runs a queue's shards under random calls and faults. A job that was added must be in exactly one state, and be found
//! by its id until `keep` after its end. One id must be one job.
//!
//! `FELIX_QUEUE_SEEDS` sets the number of seeds, and `FELIX_QUEUE_SEED` prints the steps of a single one.

mod clients;
mod faults;
mod model;
mod run;
mod transactions;
mod workers;

use std::collections::BTreeMap;

use self::run::Run;

const SEEDS: u64 = 200;
const KEEP_MS: u64 = 20_000;

/// A rule that the simulation breaks on purpose, to prove that the checker needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Twin {
    Sound,
    RecoveryWithoutStreamScan,
    RecoveryWithoutEarlierBatches,
    RepeatWithNewNumber,
    LateRequestWithNewNumber,
    RemovalBeyondBound,
    CompactionWithoutLiveRecords,
    HalfOfKeep,
    AckWithoutResult,
    ExpiryLeftOut,
    AddAwayFromHome,
    PointersDroppedUnchecked,
    TransactionWithoutPointer,
    TransactionWithoutOldShard,
    TransactionWithoutResult,
}

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var_os(name)?.to_str()?.parse().unwrap())
}

#[test]
fn every_job_has_one_state_and_every_id_one_job() {
    if let Some(seed) = setting("FELIX_QUEUE_SEED") {
        let mut run = Run::new(seed, Twin::Sound);
        run.is_traced = true;
        return assert_eq!(run.complete(), Ok(()));
    }
    let seeds = setting("FELIX_QUEUE_SEEDS").unwrap_or(SEEDS);
    let mut events = BTreeMap::<&str, u64>::new();
    let mut faults = Vec::new();
    for seed in 0..seeds {
        let mut run = Run::new(seed, Twin::Sound);
        faults.extend(run.complete().err().map(|it| format!("seed {seed}: {it}")));
        for event in run.events {
            *events.entry(event).or_default() += 1;
        }
    }
    let first = &faults[..faults.len().min(25)];
    assert!(
        first.is_empty(),
        "{} failed:\n{}",
        faults.len(),
        first.join("\n")
    );
    for event in [
        "aborted",
        "cancelled",
        "committed",
        "dead",
        "delivered from a copy",
        "expired",
        "found elsewhere",
        "pointer dropped",
        "redriven",
        "repeated",
        "stale add",
    ] {
        let count = events.get(event).copied().unwrap_or(0);
        assert!(count > seeds / 50, "few runs had `{event}`: {events:?}");
    }
}

#[test]
fn the_checker_catches_each_broken_twin() {
    for twin in [
        Twin::RecoveryWithoutStreamScan,
        Twin::RecoveryWithoutEarlierBatches,
        Twin::RepeatWithNewNumber,
        Twin::LateRequestWithNewNumber,
        Twin::RemovalBeyondBound,
        Twin::CompactionWithoutLiveRecords,
        Twin::HalfOfKeep,
        Twin::AckWithoutResult,
        Twin::ExpiryLeftOut,
        Twin::AddAwayFromHome,
        Twin::PointersDroppedUnchecked,
        Twin::TransactionWithoutPointer,
        Twin::TransactionWithoutOldShard,
        Twin::TransactionWithoutResult,
    ] {
        let is_caught = |seed| Run::new(seed, twin).complete().is_err();
        assert!((0..SEEDS).any(is_caught), "{twin:?}");
    }
}
