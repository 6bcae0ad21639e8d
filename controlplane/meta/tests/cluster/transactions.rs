//! Tests when and where the internal stream `_transactions` is placed.

use felix_meta::{ClusterConflict, Event, SAFE_DEFAULTS};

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
    let founder = BrokerSpec {
        standalone_data: true,
        ..broker(3)
    };
    world.register(founder).unwrap();
    assert_eq!(shards(&world), vec![assignment(1, 3, &[3], &[1, 2, 3]); 16]);
}

#[test]
fn a_stream_remembers_the_first_shard_that_was_added() {
    let mut world = World::new(3);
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
    assert_eq!(grow(&mut world, 1), None);
    assert_eq!(grow(&mut world, 3), Some(1));
    assert_eq!(grow(&mut world, 5), Some(1));
}

#[test]
fn no_stream_becomes_a_queue_before_the_upgrade_is_finalized() {
    let mut world = old_cluster(3);
    let id = StreamId::new("t", "ns", "jobs").unwrap();
    let queue = Some(felix_meta::QueueSettings {
        group: "workers".into(),
        keep_ms: 1_000,
        removes_finished: true,
    });
    let create = Command::CreateResources {
        tenant_id: id.tenant,
        namespace: id.namespace,
        streams: vec![StreamSpec {
            queue,
            ..StreamSpec::new(id.stream)
        }],
        caches: vec![],
    };
    let not_finalized = ClusterConflict::NotFinalized(SAFE_DEFAULTS);
    assert_eq!(world.run(&create).err(), Some(not_finalized.into()));
}

#[test]
fn a_ledger_from_before_transactions_gets_them_without_finalize() {
    let mut world = old_cluster(3);
    assert_eq!(world.0.cluster().placement(&transactions()), None);
    (1..=3).for_each(|n| world.register(broker(n)).unwrap());
    let sets = shards(&world).into_iter().map(|shard| shard.replicas);
    assert_eq!(Vec::from_iter(sets), vec![ids(&[1, 2, 3]); 16]);
    assert!(world.0.cluster().awaits_finalize(SAFE_DEFAULTS));
}

#[test]
fn a_broker_from_before_the_last_release_cannot_join_even_its_own_old_cluster() {
    let mut world = old_cluster(3);
    let mut registration = last_release(1);
    registration.features.remove("write_series");
    let refused = world.cluster(ClusterCommand::Register(registration));
    assert_eq!(refused, Err(ClusterConflict::ReleaseTooOld.into()));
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

/// A cluster as the first release with clusters stored it: without features, and without `_transactions`.
fn old_cluster(brokers: u32) -> World {
    let mut world = World::new(0);
    for n in 1..=brokers {
        let register = Command::Cluster(ClusterCommand::Register(broker(n).into()));
        let Decision::Change(mut event) = world.0.decide(&register).unwrap() else {
            continue;
        };
        if let Event::BrokerRegistered {
            broker, assigned, ..
        } = &mut event
        {
            broker.features.clear();
            assigned.retain(|it| it.resource != transactions());
        }
        world
            .0
            .apply_entry(&Entry::new(world.0.revision().next(), TimeMs(0), event));
    }
    world
}

fn shards(world: &World) -> Vec<Assignment> {
    let placement = world.0.cluster().placement(&transactions());
    placement.unwrap().shards.clone()
}

fn transactions() -> ResourceId {
    ResourceId::Stream(StreamId::transactions())
}
