//! Tests when and where the internal stream `_transactions` is placed.

use felix_meta::{BrokerMode, FEATURES, Registration, TRANSACTIONS};

use super::*;

#[test]
fn a_new_cluster_places_transactions_like_groups() {
    let mut world = World::new(3);
    world.settle();
    let cluster = world.0.cluster();
    let groups = cluster.placement(&ResourceId::Stream(StreamId::kafka_groups()));
    assert_eq!(groups.unwrap().shards.len(), 16);
    assert_eq!(cluster.placement(&transactions()), groups);
    assert!(world.0.is_durable(&transactions()));
    assert_eq!(world.0.desired_replicas(&transactions()), 3);
}

#[test]
fn a_standalone_broker_keeps_its_transactions_when_it_founds_a_cluster() {
    let mut world = World::new(0);
    world.create("s", 1, 1).unwrap();
    (1..=2).for_each(|n| world.register(broker(n)).unwrap());
    assert!(!world.0.cluster().awaits_finalize(TRANSACTIONS));
    let founder = BrokerSpec {
        standalone_data: true,
        ..broker(3)
    };
    world.register(founder).unwrap();
    assert_eq!(shards(&world), vec![assignment(1, 3, &[3], &[1, 2, 3]); 16]);
}

#[test]
fn the_catalogue_does_not_name_transactions_while_a_broker_is_old() {
    let mut world = old_cluster(3);
    (1..=2).for_each(|n| world.register(broker(n)).unwrap());
    world.down(3);
    finalize(&mut world);
    world.settle();
    assert!(world.0.cluster().awaits_finalize(TRANSACTIONS));
    let snapshot = serde_json::to_string(&world.0).unwrap();
    assert!(!snapshot.contains("_transactions"), "{snapshot}");
}

#[test]
fn a_stream_cannot_spread_records_without_a_key_before_finalize() {
    let mut world = old_cluster(3);
    let create = Command::CreateResources {
        tenant_id: "t".parse().unwrap(),
        namespace: "ns".parse().unwrap(),
        streams: vec![StreamSpec {
            spread_keyless: Some(true),
            ..StreamSpec::new("jobs".parse().unwrap())
        }],
        caches: vec![],
    };
    let refused = world.run(&create).unwrap_err().to_string();
    assert!(refused.contains("cluster finalize"), "{refused}");
    (1..=3).for_each(|n| world.register(broker(n)).unwrap());
    finalize(&mut world);
    world.run(&create).unwrap();
}

#[test]
fn a_stream_remembers_the_first_shard_that_was_added_after_finalize() {
    let mut world = old_cluster(3);
    let id = StreamId::new("t", "ns", "jobs").unwrap();
    let create = Command::CreateResources {
        tenant_id: id.tenant.clone(),
        namespace: id.namespace.clone(),
        streams: vec![StreamSpec::new(id.stream.clone())],
        caches: vec![],
    };
    world.run(&create).unwrap();
    let grow = |world: &mut World, shards| {
        let patch = StreamPatch {
            grow_shards_to: Some(shards),
            ..StreamPatch::default()
        };
        let id = id.clone();
        let update = Command::UpdateStream(id.tenant, id.namespace, id.stream, patch);
        world.run(&update).unwrap();
        world.0.stream("t", "ns", "jobs").unwrap().first_added_shard
    };
    assert_eq!(grow(&mut world, 2), None);
    (1..=3).for_each(|n| world.register(broker(n)).unwrap());
    finalize(&mut world);
    assert_eq!(grow(&mut world, 2), None);
    assert_eq!(grow(&mut world, 3), Some(2));
    assert_eq!(grow(&mut world, 5), Some(2));
}

#[test]
fn finalize_spreads_transactions_over_the_brokers_that_outlived_the_founder() {
    let mut world = old_cluster(4);
    world.set_mode(1, BrokerMode::Removed).unwrap();
    world.settle();
    world.down(1);
    (2..=4).for_each(|n| world.register(broker(n)).unwrap());
    world.settle();
    assert_eq!(world.0.cluster().placement(&transactions()), None);

    finalize(&mut world);
    let shards = shards(&world);
    for shard in &shards {
        assert_eq!(*shard, assignment(1, shard.leader.0, &[2, 3, 4], &[]));
    }
    for id in 2..=4 {
        let led = shards.iter().filter(|shard| shard.leader.0 == id).count();
        assert!((5..=6).contains(&led), "broker {id} leads {led}");
    }
}

#[test]
fn transactions_get_as_many_copies_as_groups_in_a_cluster_that_has_shrunk() {
    let mut world = old_cluster(3);
    world.set_mode(3, BrokerMode::Removed).unwrap();
    world.settle();
    (1..=2).for_each(|n| world.register(broker(n)).unwrap());
    finalize(&mut world);
    let sets = shards(&world).into_iter().map(|shard| shard.replicas);
    assert_eq!(Vec::from_iter(sets), vec![ids(&[1, 2]); 16]);
}

#[test]
fn a_restored_backup_of_an_old_cluster_gets_transactions_on_its_founder() {
    let mut world = old_cluster(3);
    world.cluster(ClusterCommand::Restore).unwrap();
    let founder = BrokerSpec {
        standalone_data: true,
        ..broker(4)
    };
    world.register(founder).unwrap();
    assert_eq!(shards(&world), vec![assignment(1, 1, &[1], &[]); 16]);
}

#[test]
fn the_loss_of_a_shard_of_transactions_can_be_accepted() {
    let mut world = World::new(3);
    world.settle();
    (1..=2).for_each(|n| world.down(n));
    let promote = ClusterCommand::Promote(transactions(), ShardIndex(15), TimeMs(7));
    world.cluster(promote).unwrap();
    let shard = shards(&world).remove(15);
    assert_eq!((shard.replicas, shard.losses), (ids(&[3]), 1));
    assert_eq!(shard.loss_at_ms, Some(TimeMs(7)));
}

/// A cluster whose brokers have every feature but transactions.
fn old_cluster(brokers: u32) -> World {
    let mut world = World::new(0);
    for n in 1..=brokers {
        let mut registration = Registration::from(broker(n));
        registration.features.remove(TRANSACTIONS);
        world
            .cluster(ClusterCommand::Register(registration))
            .unwrap();
    }
    world.settle();
    world
}

fn finalize(world: &mut World) {
    let features = FEATURES.map(String::from).into();
    world.cluster(ClusterCommand::Finalize(features)).unwrap();
    world.cluster(ClusterCommand::Repair).unwrap();
}

fn shards(world: &World) -> Vec<Assignment> {
    let placement = world.0.cluster().placement(&transactions());
    placement.unwrap().shards.clone()
}

fn transactions() -> ResourceId {
    ResourceId::Stream(StreamId::transactions())
}
