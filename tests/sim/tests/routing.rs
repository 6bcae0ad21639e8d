//! Samples of seeds for forwarding, holding and leases, and brokers that are broken on purpose.

use felix_sim::routing::{Broken, Changes, Twin};
use felix_sim::{leases, routing};

const SEEDS: std::ops::Range<u64> = 0..50;

#[test]
fn handovers_fail_no_request_and_keep_their_order() {
    for seed in SEEDS {
        let tally = routing::run(seed, Changes::Planned, None);
        let is_exercised = |it: routing::Tally| it.served > 500 && it.forwarded > 0 && it.held > 0;
        assert!(tally.is_ok_and(is_exercised), "seed {seed}: {tally:?}");
    }
}

#[test]
fn held_requests_are_refused_when_no_leader_comes() {
    for seed in SEEDS {
        let tally = routing::run(seed, Changes::Outage, None);
        assert!(
            tally.is_ok_and(|it| it.refused > 0),
            "seed {seed}: {tally:?}"
        );
    }
}

#[test]
fn each_rule_of_routing_catches_its_twin() {
    for (twin, changes, rule) in [
        (Twin::ForgetsForwarded, Changes::Planned, Broken::Order),
        (Twin::SkipsHeld, Changes::Planned, Broken::Order),
        (Twin::NeverHolds, Changes::Planned, Broken::Refused),
        (Twin::HoldsForever, Changes::Outage, Broken::Unanswered),
    ] {
        let broken = SEEDS
            .into_iter()
            .find_map(|seed| routing::run(seed, changes, Some(twin)).err());
        assert_eq!(broken, Some(rule), "{twin:?}");
    }
}

#[test]
fn two_brokers_never_serve_the_same_in_memory_shard() {
    let served = |seed| leases::run(seed, None).map_err(|broken| (seed, broken));
    let generations: Result<u32, _> = (0..300).map(served).sum();
    assert!(
        generations.is_ok_and(|count| count > 1_000),
        "{generations:?}"
    );
}

#[test]
fn each_rule_of_leases_catches_its_twin() {
    for (twin, rule) in [
        (leases::Twin::NeverWaits, leases::Broken::TwoLeaders),
        (leases::Twin::IgnoresNewerPeers, leases::Broken::TwoLeaders),
        (leases::Twin::NeedsAllPeers, leases::Broken::Unserved),
    ] {
        let broken = SEEDS
            .into_iter()
            .find_map(|seed| leases::run(seed, Some(twin)).err());
        assert_eq!(broken, Some(rule), "{twin:?}");
    }
}
