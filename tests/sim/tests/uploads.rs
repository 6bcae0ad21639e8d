//! History in a faulty object store, and protocols that are broken on purpose.

use std::collections::BTreeSet;

use felix_sim::uploads::{Check, Plan, Twin, run};

#[test]
fn history_keeps_every_rule_in_a_sample_of_seeds() {
    let mut seen = BTreeSet::new();
    for seed in 1..=30 {
        let outcome = run(Plan::of(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        seen.extend(outcome.tally.into_keys());
    }
    for event in [
        "abandoned rounds",
        "deletions by a deposed leader",
        "dropped pieces",
        "dropped sections",
        "failovers",
        "late uploads",
        "orphans",
        "power cuts",
        "refused requests",
        "restarts",
    ] {
        assert!(seen.contains(event), "no {event} in {seen:?}");
    }
}

#[test]
fn after_a_loss_an_offset_reads_as_committed_or_fails_loudly() {
    let mut seen = BTreeSet::new();
    for seed in 1..=30 {
        let outcome = run(Plan::with_loss(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        seen.extend(outcome.tally.into_keys());
    }
    assert!(seen.contains("rebuilt manifests"), "{seen:?}");
}

#[test]
fn a_wrongly_rebuilt_manifest_is_caught() {
    for (twin, check) in [
        (Twin::KeepsLostRounds, Check::Read),
        (Twin::SkipsDeletedManifest, Check::Read),
        (Twin::KeepsDeletedPiece, Check::Read),
        (Twin::TriesOneManifest, Check::Live),
    ] {
        let mut violations = (1..=1_000).filter_map(|seed| {
            let plan = Plan {
                twin: Some(twin),
                ..Plan::with_loss(seed)
            };
            run(plan).violation
        });
        assert!(
            violations.any(|it| it.check == check),
            "{twin:?} was not caught"
        );
    }
}

#[test]
fn a_piece_that_vanishes_while_its_records_are_on_disk_loses_none() {
    let mut repairs = 0;
    for seed in 1..=30 {
        let outcome = run(Plan::with_lost_pieces(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        repairs += outcome.tally.get("repairs").unwrap_or(&0);
    }
    assert_ne!(repairs, 0);
}

#[test]
fn a_missing_check_or_repair_is_caught() {
    for (twin, check) in [
        (Twin::DropsLocalUnchecked, Check::Read),
        (Twin::SkipsRepairs, Check::Live),
    ] {
        let is_caught = |seed| {
            let plan = Plan {
                twin: Some(twin),
                ..Plan::with_lost_pieces(seed)
            };
            run(plan).violation.is_some_and(|it| it.check == check)
        };
        assert!((1..=30).any(is_caught), "{twin:?} was not caught");
    }
}

#[test]
fn a_seed_has_one_outcome() {
    assert_eq!(run(Plan::of(1)), run(Plan::of(1)));
    assert_ne!(run(Plan::of(1)), run(Plan::of(2)));
}

#[test]
fn every_broken_twin_loses_a_record() {
    for twin in [
        Twin::ReusesNames,
        Twin::AppendsUnconfirmed,
        Twin::SkipsCommit,
        Twin::TrustsListing,
        Twin::SkipsFlush,
        Twin::KeepsOldManifest,
        Twin::KeepsOldUploads,
        Twin::DropsLocalEarly,
        Twin::DeletesBeforeCommit,
        Twin::DeletesLaterRounds,
    ] {
        let mut violations = (1..=300).filter_map(|seed| {
            run(Plan {
                twin: Some(twin),
                ..Plan::of(seed)
            })
            .violation
        });
        assert!(
            violations.any(|it| it.check == Check::Read),
            "{twin:?} was not caught"
        );
    }
}
