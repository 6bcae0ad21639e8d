//! Scheduled records stay in the order of their due times when an append is lost or refused.

use felix_engine::groups::{Input, limits};

use super::shelves::{add, appended};
use super::world::World;

/// Schedules the jobs 1 to 5, which are due 10 ms apart, in reverse order. The stream has room for the first only.
fn nearly_full() -> World {
    let mut world = World::usual();
    for number in (1..=5).rev() {
        world.asked(add(number, number * 10));
    }
    world.full_at = Some(1);
    world
}

/// Starts to append the jobs that are due at `now`, and reads their records.
fn fire(world: &mut World, now: u64) {
    world.now = now;
    world.turn(Input::Timeout);
    while world.report() {}
}

#[test]
fn a_job_that_a_crash_interrupted_comes_before_those_that_fell_due_later() {
    let mut world = nearly_full();
    fire(&mut world, 30);
    world.commit_one();
    assert_eq!(appended(&world), [1]);

    (world.now, world.full_at) = (50, None);
    world.crash(0);
    world.settle();
    assert_eq!(appended(&world), [1, 2, 3, 4, 5]);
}

#[test]
fn a_refused_job_comes_before_those_that_fell_due_later() {
    let mut world = nearly_full();
    world.at(30);
    world.full_at = None;
    world.at(50);
    assert_eq!(appended(&world), [1]);

    world.at(30 + limits::FIRE_AGAIN_MS);
    assert_eq!(appended(&world), [1, 2, 3, 4, 5]);
}

#[test]
fn a_refused_job_comes_before_those_that_were_being_read() {
    let mut world = nearly_full();
    fire(&mut world, 30);
    world.commit_one();

    // The answers to the appends are still in the inbox.
    (world.now, world.full_at) = (50, None);
    world.turn(Input::Timeout);
    world.settle();
    world.at(50 + limits::FIRE_AGAIN_MS);
    assert_eq!(appended(&world), [1, 2, 3, 4, 5]);
}
