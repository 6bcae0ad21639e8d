//! Tests a ledger that is restored from a backup while its brokers have newer state.

use felix_meta::{ClusterConflict, Position, Registration};

use super::*;

#[test]
fn brokers_bring_back_the_newest_assignment_in_any_order() {
    let (open, seated) = (
        assignment(7, 2, &[1, 2, 3], &[2, 3, 4]),
        assignment(7, 2, &[2, 3, 4], &[]),
    );
    let older = assignment(5, 1, &[1, 2, 3], &[]);
    for order in [
        [&older, &open, &seated],
        [&seated, &open, &older],
        [&open, &seated, &open],
    ] {
        let mut world = restored();
        order
            .into_iter()
            .for_each(|known| recall(&mut world, known));
        world.down(2);
        world.settle();
        assert_eq!(
            world.shard(),
            seated,
            "nothing is assigned during the recovery"
        );
        world.cluster(ClusterCommand::EndRecovery).unwrap();
        world.cluster(ClusterCommand::Repair).unwrap();
        assert_eq!(
            (world.shard().generation, world.shard().leader),
            (Generation(8), BrokerId(3))
        );
    }
}

#[test]
fn a_recall_is_refused_by_a_ledger_that_was_not_restored() {
    let mut world = backup();
    let request = ShardRequest {
        resource: resource("s"),
        incarnation: world.0.stream("t", "ns", "s").unwrap().incarnation,
        shard: ShardIndex(0),
        generation: Generation(9),
        change: recalling(&assignment(9, 3, &[3], &[])),
    };
    let outcome = world.cluster(ClusterCommand::ChangeShards(BrokerId(3), vec![request]));
    assert_eq!(outcome, Err(ClusterConflict::NotRestored.into()));
}

#[test]
fn a_broker_cannot_recall_a_shard_while_its_holders_may_return() {
    let mut world = restored();
    world.register(broker(4)).unwrap();
    let outsider = world.0.cluster().broker_named("b4").unwrap().id.0;
    let (before, claim) = (world.shard(), assignment(9, outsider, &[outsider], &[]));
    assert_eq!(world.ask(outsider, 9, recalling(&claim)), before);
    (1..=3).for_each(|holder| world.down(holder));
    for holder in 1..=3 {
        assert_eq!(world.ask(outsider, 9, recalling(&claim)), before);
        world
            .cluster(ClusterCommand::MarkLost(BrokerId(holder)))
            .unwrap();
    }
    assert_eq!(world.ask(outsider, 9, recalling(&claim)), claim);
}

#[test]
fn each_holder_names_the_next_after_several_forgotten_moves() {
    let mut world = restored();
    let (second, third) = (assignment(5, 4, &[4], &[]), assignment(9, 5, &[5], &[]));
    recall(&mut world, &second);
    assert_eq!(world.ask(4, 9, recalling(&third)), third);
}

#[test]
fn a_malformed_recall_changes_nothing() {
    let mut world = restored();
    let before = world.shard();
    recall(&mut world, &assignment(9, 1, &[], &[]));
    recall(&mut world, &assignment(9, 1, &[2, 3], &[]));
    recall(
        &mut world,
        &assignment(9, 1, &[1, 2, 3, 4, 5, 6, 7, 8, 9], &[]),
    );
    assert_eq!(world.shard(), before);
}

#[test]
fn a_forgotten_broker_gets_its_id_back_and_no_new_broker_takes_it() {
    let mut world = restored();
    world.register(broker(9)).unwrap();
    for (n, claimed) in [(5, 4), (6, 1)] {
        let registration = Registration {
            broker_id: Some(BrokerId(claimed)),
            ..broker(n).into()
        };
        world
            .cluster(ClusterCommand::Register(registration))
            .unwrap();
    }
    let id = |name| world.0.cluster().broker_named(name).unwrap().id.0;
    assert_eq!([id("b9"), id("b5"), id("b6"), id("b1")], [104, 4, 105, 1]);
}

#[test]
fn a_forgotten_stream_is_not_deleted_and_its_incarnation_is_not_used_again() {
    let (mut original, mut world) = (backup(), restored());
    let incarnation = |world: &World, name| world.0.stream("t", "ns", name).unwrap().incarnation;
    original.create("other", 1, 1).unwrap();
    original.create("later", 1, 1).unwrap();
    world.create("later", 1, 1).unwrap();
    let (forgotten, new) = (
        incarnation(&original, "later"),
        incarnation(&world, "later"),
    );
    assert!(new > forgotten);
    world
        .run(&Command::DeleteTenant("t".parse().unwrap()))
        .unwrap();
    let deleted = [forgotten, new].map(|incarnation| {
        world
            .0
            .cluster()
            .was_deleted(&resource("later"), incarnation)
    });
    assert_eq!(deleted, [false, true]);
}

fn backup() -> World {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    world.settle();
    world
}

fn restored() -> World {
    let mut world = backup();
    let seen = Position {
        epoch: 0,
        revision: felix_meta::Revision(1000),
    };
    world
        .cluster(ClusterCommand::Restored {
            seen,
            now: TimeMs(1_800_000_000_000),
        })
        .unwrap();
    world
}

fn recall(world: &mut World, known: &Assignment) {
    world.ask(3, known.generation.0, recalling(known));
}

fn recalling(known: &Assignment) -> ShardChange {
    ShardChange::Recall {
        leader: known.leader,
        replicas: known.replicas.clone(),
        joining: known.joining.clone(),
    }
}

/// A cluster that waits for three shares. The shards of `s` are in the shares 3, 1 and 2.
fn divided() -> World {
    let mut world = World::new(3);
    world.create("s", 3, 1).unwrap();
    let holders = [(resource("s"), vec![3, 1, 2])].into();
    let shares = felix_meta::Shares::new("monday".into(), 3, holders);
    world.cluster(ClusterCommand::Restore).unwrap();
    world.cluster(ClusterCommand::AwaitShares(shares)).unwrap();
    world
}

fn with_share(n: u32, restore: &str, number: u32) -> BrokerSpec {
    let restore = restore.to_owned();
    BrokerSpec {
        standalone_data: true,
        restored_share: Some(felix_meta::Share { restore, number }),
        ..broker(n)
    }
}

#[test]
fn a_divided_backup_is_assigned_once_every_share_has_registered() {
    let mut world = divided();
    world.register(with_share(4, "monday", 2)).unwrap();
    world.register(broker(5)).unwrap();
    world.register(with_share(6, "monday", 1)).unwrap();
    assert_eq!(world.0.cluster().missing_shares(), [3]);
    assert_eq!(world.0.cluster().placements().count(), 0);
    let adopted = world.cluster(ClusterCommand::Adopt("b4".parse().unwrap()));
    assert_eq!(adopted, Err(ClusterConflict::AwaitsShares(vec![3]).into()));

    world.register(with_share(7, "monday", 3)).unwrap();
    let shards = world.shards("s");
    let leaders = shards.iter().map(|it| world.0.cluster().label(it.leader));
    assert_eq!(Vec::from_iter(leaders), ["b7", "b6", "b4"]);
}

#[test]
fn a_share_that_is_taken_or_from_another_backup_is_refused() {
    let mut world = divided();
    world.register(with_share(4, "monday", 1)).unwrap();
    for (restore, number) in [("monday", 1), ("monday", 4), ("sunday", 2)] {
        let refused = world.register(with_share(5, restore, number));
        assert_eq!(refused, Err(ClusterConflict::WrongShare(number).into()));
    }
}
