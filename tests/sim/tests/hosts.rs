//! Runs the control plane over faulty links, with each of its rules left out in turn.

use felix_sim::hosts::{Plan, run};

#[test]
fn the_same_seed_gives_an_identical_run() {
    let plan = Plan {
        seed: 25,
        ..Plan::default()
    };
    assert_eq!(run(plan).unwrap(), run(plan).unwrap());
}
