//! The commit rule on its own.

use felix_pipeline::record::{Partition, Position};
use felix_pipeline::tracker::{Rule, Tracker};
use proptest::prelude::*;

fn due(tracker: &Tracker) -> Option<u64> {
    tracker.due().first().map(|commit| commit.position.offset)
}

proptest! {
    #![proptest_config(crate::parsers::seeded(200))]

    #[test]
    fn the_commit_is_the_first_unfinished_offset(order in Just((0..20).chain(0..20).collect::<Vec<u64>>()).prop_shuffle()) {
        let mut tracker = Tracker::new(Rule::OnFinish, 100);
        let ticket = tracker.assign(Partition::new("t", 0));
        tracker.admit(&ticket, (0..20).map(|number| number * 3), 2);
        for (step, number) in order.iter().enumerate() {
            tracker.finish(&ticket, &[*number]);
            let unfinished = order[step + 1..].iter().min().map(|number| number * 3);
            prop_assert_eq!(due(&tracker), Some(unfinished.unwrap_or(58)));
        }
    }
}

#[test]
fn a_partition_that_comes_back_remembers_nothing_and_ignores_its_old_task() {
    let (mut tracker, partition) = (Tracker::new(Rule::OnFinish, 100), Partition::new("t", 0));
    let old = tracker.assign(partition.clone());
    tracker.admit(&old, 0..10, 1);
    let late_commit = tracker.due().remove(0);
    tracker.remove(&partition);

    let new = tracker.assign(partition);
    tracker.resume(
        &new,
        Position {
            offset: 50,
            lineage: String::new(),
        },
    );
    tracker.admit(&new, 50..60, 1);
    assert!(!tracker.finish(&old, &[0, 1, 2]));
    tracker.confirm(late_commit);

    assert_eq!(due(&tracker), None);
    assert_eq!(tracker.progress()[0].committed, Some(50));
}

#[test]
fn only_a_confirmed_commit_makes_room() {
    let mut tracker = Tracker::new(Rule::OnFinish, 4);
    let ticket = tracker.assign(Partition::new("t", 0));
    tracker.admit(&ticket, 0..4, 1);
    tracker.finish(&ticket, &[0, 1, 3]);
    assert_eq!(tracker.room(&ticket), 0);
    let commit = tracker.due().remove(0);
    tracker.confirm(commit);
    assert_eq!(tracker.room(&ticket), 2);
}
