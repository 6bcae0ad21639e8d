//! Tests the retention state in the group log.

use felix_engine::groups::{GroupRequest, Retained};
use felix_engine::keyed::{FirstUse, Key};
use felix_model::{Offset, TimeMs};

use super::world::World;

fn retain(world: &mut World, change: Retained) {
    world.asked(GroupRequest::Retain(Box::new(change)));
}

fn key(offset: u64) -> (Key, FirstUse<i64>) {
    let known = FirstUse {
        digest: u64::MAX - offset,
        offset: Offset(offset),
        at: TimeMs(7),
        result: 0,
    };
    (offset.to_string().as_bytes().into(), known)
}

fn removed_below(start: u64) -> Retained {
    Retained {
        start: Offset(start),
        covers_commits: true,
        times: vec![(Offset(start + 10), TimeMs(5))],
        keys_from: Offset::ZERO,
        keys: vec![key(2), key(start - 1)],
    }
}

#[test]
fn retention_state_survives_late_changes_and_checkpoints() {
    let mut world = World::usual();
    world.publish(99, &[b"last"]);
    retain(&mut world, removed_below(50));
    retain(&mut world, removed_below(20));
    retain(&mut world, Retained::default());
    for _ in 0..2 {
        world.crash(0);
        assert_eq!(*world.groups.retained(), removed_below(50));
        world.compact();
    }
}

#[test]
fn new_records_do_not_inherit_the_retention_state_of_lost_ones() {
    let mut world = World::usual();
    world.publish(29, &[b"last"]);
    retain(&mut world, removed_below(50));
    world.crash(0);
    world.settle();
    world.publish(69, &[b"new"]);
    world.crash(0);
    let retained = world.groups.retained();
    assert_eq!(retained.start, Offset(30));
    assert_eq!(retained.appended_before(TimeMs(u64::MAX)), Offset::ZERO);
    assert_eq!(retained.keys, [key(2)]);
}

#[test]
fn few_append_times_date_every_record_to_an_eighth_of_its_age() {
    const MINUTE: u64 = 60_000;
    let (mut world, minutes) = (World::usual(), 3_000);
    for minute in 1..=minutes {
        let change = Retained {
            times: vec![(Offset(minute), TimeMs(minute * MINUTE))],
            ..Retained::default()
        };
        retain(&mut world, change);
    }
    let retained = world.groups.retained();
    assert!(retained.times.len() < 150, "{}", retained.times.len());
    for minute in 1..=minutes {
        let latest = minute + (minutes - minute) / 8;
        assert!(retained.appended_before(TimeMs(minute * MINUTE)) < Offset(minute));
        assert!(retained.appended_before(TimeMs(latest * MINUTE + 1)) >= Offset(minute));
    }
}
