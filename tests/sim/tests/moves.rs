//! The planning of moves under faults, and control planes that are broken on purpose.

use felix_sim::moves::{Check, Plan, Tally, Twin, run};

#[test]
fn the_planner_keeps_every_rule_in_a_sample_of_seeds() {
    let mut tally = Tally::default();
    for seed in 1..=20 {
        let outcome = run(Plan::of(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        tally += outcome.tally;
    }
    assert!(tally.moves > 500, "{tally:?}");
    assert!(tally.receivers_killed > 0, "{tally:?}");
    assert!(tally.receivers_filled > 0, "{tally:?}");
    assert!(tally.refused_for_room > 0, "{tally:?}");
}

#[test]
fn a_seed_has_one_transcript() {
    let hash = |seed| run(Plan::of(seed)).hash;
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}

#[test]
fn every_broken_control_plane_is_caught_by_its_rule() {
    for (twin, check) in [
        (Twin::IgnoresDisks, Check::Room),
        (Twin::IgnoresSizes, Check::Room),
        (Twin::DropsCopy, Check::Copies),
        (Twin::ExceedsLimit, Check::Limit),
        (Twin::IgnoresPause, Check::Pause),
        (Twin::RestartsMoves, Check::Converges),
        (Twin::StartsNoMoves, Check::Complete),
    ] {
        let is_caught = (1..=20).any(|seed| {
            let plan = Plan {
                twin: Some(twin),
                ..Plan::of(seed)
            };
            run(plan)
                .violation
                .is_some_and(|found| found.check == check)
        });
        assert!(is_caught, "{twin:?} is not caught by {check:?}");
    }
}
