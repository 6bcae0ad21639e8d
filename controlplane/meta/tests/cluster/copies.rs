//! The number of copies of new streams, and their placement.

use felix_meta::Observed;

use super::*;

#[test]
fn copies_that_nobody_chose_rise_to_three_as_brokers_join() {
    let mut world = World::new(1);
    world.run(&create("default")).unwrap();
    world.run(&create("changed")).unwrap();
    world.replicate("changed", 1).unwrap();
    world.create("chosen", 1, 1).unwrap();
    for (n, copies) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
        world.register(broker(n)).unwrap();
        for _ in 0..3 {
            world.cluster(ClusterCommand::AddCopies).unwrap();
        }
        world.settle();
        let held = ["default", "changed", "chosen"].map(|it| world.shards(it)[0].replicas.len());
        assert_eq!(held, [copies, 1, 1], "with {n} brokers");
        assert_eq!(world.0.decide(&create("default")), Ok(Decision::Unchanged));
    }
}

#[test]
fn no_new_field_is_stored_before_the_upgrade_is_finalized() {
    let mut world = World::new(0);
    world
        .cluster(ClusterCommand::Register(last_release(1)))
        .unwrap();
    world.run(&create("s")).unwrap();
    assert!(!world.0.stream("t", "ns", "s").unwrap().gains_copies);
}

#[test]
fn a_new_shard_takes_a_full_disk_only_if_it_would_lack_a_copy() {
    let full = Observed {
        room_mib: [(BrokerId(2), 0)].into(),
        ..Observed::default()
    };
    for (brokers, replicas) in [(4, [1, 3, 4]), (3, [1, 2, 3])] {
        let mut world = World::new(brokers);
        world.0 = world.0.observing(&full);
        world.create("s", 8, 3).unwrap();
        for shard in world.shards("s") {
            assert_eq!(shard.replicas, replicas.map(BrokerId));
            assert_ne!(shard.leader, BrokerId(2));
        }
    }
}

fn create(name: &str) -> Command {
    Command::CreateResources {
        tenant_id: "t".parse().unwrap(),
        namespace: "ns".parse().unwrap(),
        streams: vec![StreamSpec::new(name.parse().unwrap())],
        caches: vec![],
    }
}
