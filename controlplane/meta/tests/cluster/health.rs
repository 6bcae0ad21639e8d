//! Tests shard health from leaders' reports, and the progress counter that is stored when a broker goes down.

use felix_meta::Observed;
use felix_meta::health::{BrokerReport, ClusterHealth, Fault, ShardReport};

use super::*;

#[test]
fn a_report_covers_only_the_generations_that_its_broker_had_seen() {
    let (mut world, mut health) = reported();
    assert_eq!(code(&world, &health), None);
    world.create("other", 1, 3).unwrap();
    health.follow(&world.0);
    assert_eq!(code(&world, &health), None);

    world.down(world.shard().leader.0);
    health.follow(&world.0);
    assert_eq!(code(&world, &health), Some("not_reported"));
    health.insert(world.shard().leader, report(&world));
    assert_eq!(code(&world, &health), Some("copy_down"));
}

#[test]
fn a_shard_that_a_partial_report_leaves_out_is_not_healthy() {
    let (world, mut health) = reported();
    let partial = BrokerReport {
        is_partial: true,
        ..report(&world)
    };
    health.insert(world.shard().leader, partial);
    assert_eq!(code(&world, &health), Some("not_reported"));
    let shard = world.shard();
    for copy in health.judge(&resource("s"), ShardIndex(0), &shard).copies {
        assert_eq!(
            health.is_in_sync(&shard, &copy),
            copy.broker == shard.leader
        );
    }
}

#[test]
fn a_take_over_without_enough_trusted_copies_names_the_command() {
    let (world, mut health) = reported();
    let mut untrusted = report(&world);
    untrusted.shards.push(ShardReport {
        resource: resource("s"),
        shard: ShardIndex(0),
        fault: Some(Fault::Untrusted),
        detail: String::new(),
        copies: Vec::new(),
    });
    health.insert(world.shard().leader, untrusted);
    let judged = health.judge(&resource("s"), ShardIndex(0), &world.shard());
    let advice = judged.problem.unwrap().advice;
    assert!(advice.ends_with("/s --shard 0 --accept-loss`"), "{advice}");
}

#[test]
fn a_broker_cannot_be_stopped_while_a_leader_cannot_reach_another_copy() {
    let (world, mut health) = reported();
    let shard = world.shard();
    let mut followers = shard.members().filter(|id| *id != shard.leader);
    let (cut_off, other) = (followers.next().unwrap(), followers.next().unwrap());
    assert_eq!(health.stop_obstacles(other), []);
    let report = BrokerReport {
        unreachable: vec![cut_off],
        ..report(&world)
    };
    health.insert(shard.leader, report);
    assert_eq!(health.stop_obstacles(cut_off), []);
    assert_eq!(
        health.stop_obstacles(other)[0].problem.code,
        "copy_unreachable"
    );
}

#[test]
fn a_broker_cannot_be_stopped_while_another_copy_lies_on_a_full_disk() {
    let (world, mut health) = reported();
    let full = BrokerReport {
        is_full: true,
        ..report(&world)
    };
    health.insert(BrokerId(3), full);
    assert_eq!(health.stop_obstacles(BrokerId(3)), []);
    let obstacles = health.stop_obstacles(BrokerId(2));
    assert_eq!(obstacles[0].problem.code, "copy_full");
}

#[test]
fn a_broker_that_is_marked_down_may_still_be_needed() {
    let (mut world, mut health) = reported();
    world.down(2);
    world.down(3);
    health.follow(&world.0);
    let obstacles = health.stop_obstacles(BrokerId(2));
    assert_eq!(obstacles[0].problem.code, "no_majority");
}

#[test]
fn the_progress_of_a_broker_is_stored_when_it_is_marked_down() {
    let mut world = World::new(3);
    let observed = Observed {
        progress: [(BrokerId(2), 7)].into(),
        ..Observed::default()
    };
    let down = ClusterCommand::MarkDown(BrokerId(2)).observing(observed);
    world.cluster(down).unwrap();
    world.register(broker(2)).unwrap();
    world.down(2);
    assert_eq!(world.0.cluster().progress(BrokerId(2)), 7);
}

/// Stream `s` has three copies, and no broker reports an exception.
fn reported() -> (World, ClusterHealth) {
    let (mut world, mut health) = (World::new(3), ClusterHealth::default());
    world.create("s", 1, 3).unwrap();
    world.settle();
    health.follow(&world.0);
    for id in ids(&[1, 2, 3]) {
        health.insert(id, report(&world));
    }
    (world, health)
}

fn report(world: &World) -> BrokerReport {
    BrokerReport {
        seen: world.0.position(),
        ..BrokerReport::default()
    }
}

fn code(world: &World, health: &ClusterHealth) -> Option<&'static str> {
    let judged = health.judge(&resource("s"), ShardIndex(0), &world.shard());
    judged.problem.map(|problem| problem.code)
}
