//! Runs the control plane over faulty links, with each of its rules left out in turn.

use std::collections::BTreeMap;

use felix_sim::hosts::{Check, Plan, Twin, run};

#[test]
fn the_same_seed_gives_an_identical_run() {
    let plan = Plan {
        seed: 25,
        ..Plan::default()
    };
    assert_eq!(run(plan).unwrap(), run(plan).unwrap());
}

#[test]
fn a_leader_whose_appends_are_answered_too_late_and_that_stays_is_caught() {
    // Counting the unreachable members prevents this too.
    let twins = &[Twin::PatientProbes, Twin::OnlyComplaints];
    is_caught(325, twins, Check::Writes);
}

#[test]
fn a_leader_that_reaches_one_member_slowly_and_the_other_not_at_all_and_stays_is_caught() {
    is_caught(5618, &[Twin::OnlyComplaints], Check::Writes);
}

#[test]
fn a_member_that_stays_ready_under_a_deposed_leader_is_caught() {
    is_caught(2204, &[Twin::StaysReady], Check::Served);
}

#[test]
fn a_leader_that_takes_no_calls_and_stays_is_caught() {
    is_caught(83, &[Twin::NoViews], Check::GivesWay);
}

#[test]
fn a_slow_leader_that_stays_is_caught() {
    is_caught(8, &[Twin::NoLateness], Check::GivesWay);
}

#[test]
fn a_broker_that_leads_behind_a_firewall_is_caught() {
    is_caught(145, &[Twin::NoPortProbes], Check::GivesWay);
}

#[test]
fn marking_down_a_broker_that_another_member_hears_is_caught() {
    is_caught(33, &[Twin::NoWitnesses], Check::Blame);
}

#[test]
fn a_host_that_uses_only_its_own_member_is_caught() {
    is_caught(33, &[Twin::NoFallback], Check::Writes);
}

#[test]
fn a_broker_that_stays_with_a_stuck_member_is_caught() {
    is_caught(113, &[Twin::NoLeaving], Check::Follows);
}

#[test]
fn a_broker_that_sends_late_heartbeats_to_one_member_only_is_caught() {
    is_caught(579, &[Twin::NoCopies], Check::Blame);
}

#[test]
fn a_broker_that_believes_its_own_clock_is_caught() {
    is_caught(49, &[Twin::OwnClock], Check::Clock);
}

#[test]
fn a_returning_member_that_deposes_the_leader_is_caught() {
    // The views alone prevent this too.
    is_caught(49, &[Twin::NoPreVote, Twin::NoViews], Check::Stable);
}

/// The seed breaks the promise with all the twins, and none without the first.
fn is_caught(seed: u64, twins: &'static [Twin], by: Check) {
    assert!(violations(seed, twins).contains_key(&by));
    assert_eq!(violations(seed, &twins[1..]), [].into());
}

fn violations(seed: u64, twins: &'static [Twin]) -> BTreeMap<Check, String> {
    let plan = Plan {
        seed,
        twins,
        is_printed: false,
    };
    run(plan).unwrap().violations
}
