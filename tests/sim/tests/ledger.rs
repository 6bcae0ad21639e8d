//! A sample of seeds of the raft ledger, and ledgers that are broken on purpose.

use std::collections::BTreeSet;

use felix_sim::ledger::{Campaign, Check, Plan, Twin, run, run_twice};

#[test]
fn three_members_keep_every_promise_under_a_sample_of_seeds() {
    let campaign = Campaign {
        seeds: 24,
        seed: 1,
        twin: Twin::Sound,
    };
    let summary = campaign.run(&mut std::io::sink());
    assert!(summary.broken.is_none(), "{summary}");
    // The sample proves nothing unless it contains faults.
    let tally = summary.tally;
    assert!(
        tally.power_cuts > 10 && tally.wipes > 0 && tally.cuts > 10 && tally.done > 500,
        "{summary}"
    );
}

#[test]
fn the_same_seed_gives_an_identical_run() {
    for seed in [3, 9, 14] {
        let outcome = run_twice(Plan::of(seed));
        assert_eq!(outcome.violations, []);
    }
}

#[test]
fn a_restarted_leader_never_confirms_a_revision_older_than_its_acks() {
    // With this seed, openraft resumes leadership with an older read index.
    assert_eq!(run(Plan::of(9)).violations, []);
}

#[test]
fn an_acknowledgement_before_the_flush_is_caught() {
    is_caught(
        Twin::AckBeforeFlush,
        &[Check::Durable, Check::Agreement, Check::Confirmed],
    );
}

#[test]
fn a_wiped_voter_that_votes_and_counts_at_once_is_caught() {
    is_caught(
        Twin::WipedVotes,
        &[
            Check::Durable,
            Check::Agreement,
            Check::Confirmed,
            Check::Running,
        ],
    );
}

#[test]
fn a_confirmed_read_answered_from_local_state_is_caught() {
    is_caught(Twin::ConfirmFromLocal, &[Check::Confirmed]);
}

#[test]
fn a_leader_that_keeps_leading_although_it_takes_no_calls_is_caught() {
    // Only the last check of a run can catch it, so the random faults are left out.
    let outcomes = (1..200).map(|seed| {
        run(Plan {
            ms: 0,
            ..Plan::of(seed).broken(Twin::NoViews)
        })
    });
    let mut violations = outcomes.flat_map(|outcome| outcome.violations);
    assert!(violations.any(|it| it.check == Check::Liveness));
}

/// Panics unless one of these checks catches the twin with some seed.
fn is_caught(twin: Twin, by: &[Check]) {
    let mut fired = BTreeSet::new();
    for seed in 1..200 {
        let outcome = run(Plan::of(seed).broken(twin));
        fired.extend(outcome.violations.iter().map(|violation| violation.check));
        if by.iter().any(|check| fired.contains(check)) {
            return;
        }
    }
    panic!("{twin:?} is not caught by {by:?}, only by {fired:?}");
}
