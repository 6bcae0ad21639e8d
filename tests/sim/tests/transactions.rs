//! Transactions under faults, and protocols that are broken on purpose.

use felix_sim::transactions::{Check, Plan, Tally, Twin, run};

/// Every twin is caught within this many seeds.
const SEEDS_MAX: u64 = 300;

#[test]
fn transactions_keep_every_rule_in_a_sample_of_seeds() {
    let mut tally = Tally::default();
    for seed in 1..=50 {
        let outcome = run(Plan::of(seed));
        assert_eq!(outcome.violations, [], "seed {seed}");
        tally += outcome.tally;
    }
    for name in [
        "abandoned backups",
        "aborts by an operator",
        "accepted losses",
        "backups",
        "batches out of order",
        "commits",
        "compactions without some markers",
        "counters read",
        "deletions",
        "deliveries",
        "failed writes",
        "failovers",
        "fenced",
        "fetches with several aborts",
        "finished jobs",
        "late begins",
        "late requests",
        "lost claims",
        "moves",
        "offsets from two connections",
        "power cuts",
        "rejected commits",
        "repeated transactions in one request",
        "requests into a cut",
        "requests to a frozen leader",
        "rollbacks",
        "stale stamps",
        "unconfirmed answers",
        "zombies",
    ] {
        assert!(tally.0.contains_key(name), "no {name} in {tally:?}");
    }
}

#[test]
fn a_seed_has_one_outcome() {
    assert_eq!(run(Plan::of(1)), run(Plan::of(1)));
    assert_ne!(run(Plan::of(1)), run(Plan::of(2)));
}

#[test]
fn every_broken_coordinator_is_caught_by_its_rule() {
    assert_caught(&[
        (Twin::BeginsBeforeRecord, Check::Live),
        (Twin::AnswersBeforeBegin, Check::Answers),
        (Twin::MarksBeforeDecision, Check::Decision),
        (Twin::SkipsMarkers, Check::Live),
        (Twin::AnswersAlone, Check::Answers),
        (Twin::InitLeavesOpen, Check::Live),
        (Twin::InitKeepsEpoch, Check::Atomic),
        (Twin::TimeoutKeepsEpoch, Check::Atomic),
        (Twin::ServesOldEpochs, Check::Atomic),
        (Twin::ForgetsOneRequest, Check::Answers),
    ]);
}

#[test]
fn every_broken_participant_is_caught_by_its_rule() {
    assert_caught(&[
        (Twin::RefusesAlone, Check::Answers),
        (Twin::WritesOutside, Check::Read),
        (Twin::WritesOutside, Check::Marks),
        (Twin::WritesOutside, Check::Replay),
        (Twin::IgnoresBatchEpoch, Check::Atomic),
        (Twin::AcksOldDuplicate, Check::Atomic),
        (Twin::EndsAnyNumber, Check::Atomic),
        (Twin::IgnoresFence, Check::Live),
        (Twin::DropsEarlyMarker, Check::Live),
        (Twin::AppendsRepeatedMarker, Check::Read),
        (Twin::SkipsFlush, Check::Atomic),
        (Twin::IgnoresLostClaim, Check::Jobs),
        (Twin::ForgetsReservations, Check::Jobs),
    ]);
}

#[test]
fn every_missing_defence_against_late_requests_is_caught_by_its_rule() {
    assert_caught(&[
        (Twin::IgnoresEndStamp, Check::Atomic),
        (Twin::IgnoresOneRequestStamp, Check::Atomic),
        (Twin::IgnoresAddStamp, Check::Offsets),
        (Twin::TrustsMissingStamp, Check::Atomic),
        (Twin::IgnoresTags, Check::Offsets),
        (Twin::ComparesStoredTags, Check::Offsets),
    ]);
}

#[test]
fn every_broken_compaction_and_backup_is_caught_by_its_rule() {
    assert_caught(&[
        (Twin::CompactsPastStable, Check::Compaction),
        (Twin::AbortedReplaces, Check::Compaction),
        (Twin::CompactsFence, Check::Compaction),
        (Twin::BackupSkipsPause, Check::Backup),
        (Twin::BackupSkipsMarkers, Check::Backup),
        (Twin::BackupNeverRestarts, Check::Backup),
    ]);
}

fn assert_caught(twins: &[(Twin, Check)]) {
    let is_caught = |twin, check| {
        (1..=SEEDS_MAX).any(|seed| {
            let plan = Plan {
                twin: Some(twin),
                ..Plan::of(seed)
            };
            run(plan).violations.iter().any(|it| it.check == check)
        })
    };
    let missed: Vec<_> = twins.iter().filter(|it| !is_caught(it.0, it.1)).collect();
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
