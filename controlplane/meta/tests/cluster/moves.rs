//! Moves, drains, removals and rebalancing, with leaders that do what their assignments ask.

use felix_meta::{BrokerMode, ClusterConflict, MoveReason};

use super::*;

#[test]
fn a_leaders_copy_moves_by_growing_handing_over_and_shrinking() {
    let mut world = with_spare(3);
    world.start_move(4).unwrap();
    let sets = |shard: Assignment| (shard.leader.0, shard.replicas, shard.joining);
    assert_eq!(
        sets(world.shard()),
        (2, ids(&[1, 2, 3]), ids(&[1, 2, 3, 4]))
    );
    world.step();
    assert_eq!(world.shard().successor, Some(BrokerId(4)));
    world.step();
    assert_eq!(
        sets(world.shard()),
        (4, ids(&[1, 2, 3, 4]), ids(&[1, 3, 4]))
    );
    world.step();
    assert_eq!(world.shard(), assignment(3, 4, &[1, 3, 4], &[]));
}

#[test]
fn a_move_ends_by_itself_whichever_broker_dies_at_whichever_step() {
    for (copies, steps, dead) in [1, 3]
        .into_iter()
        .flat_map(|copies| (0..3).flat_map(move |steps| [2, 4].map(|dead| (copies, steps, dead))))
    {
        let mut world = with_spare(copies);
        world.start_move(4).unwrap();
        (0..steps).for_each(|_| world.step());
        world.down(dead);
        world.settle();
        let shard = world.shard();
        // The only copy waits for its broker.
        let waits = (copies, steps, dead) == (1, 0, 2);
        assert_eq!(
            (shard.moving, shard.replicas.len()),
            (None, copies as usize)
        );
        assert_eq!(
            world.0.cluster().is_live(shard.leader),
            !waits,
            "{copies} {steps} {dead}"
        );
    }
}

#[test]
fn a_move_drops_the_copy_of_a_broker_that_died_meanwhile() {
    let mut world = with_spare(3);
    world.start_move(4).unwrap();
    world.step();
    world.down(3);
    world.settle();
    assert_eq!(world.shard().replicas, ids(&[1, 2, 4]));
}

#[test]
fn a_cancelled_move_leaves_the_shard_where_it_was() {
    let cancel = ClusterCommand::CancelMove(resource("s"), ShardIndex(0));
    for (copies, steps) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        let mut world = with_spare(copies);
        let before = world.shard();
        world.start_move(4).unwrap();
        (0..steps).for_each(|_| world.step());
        world.cluster(cancel.clone()).unwrap();
        world.settle();
        assert_eq!(
            Assignment {
                generation: before.generation,
                ..world.shard()
            },
            before
        );
        assert_eq!(
            world.cluster(cancel.clone()),
            Err(ClusterConflict::NotMoving.into())
        );
    }
}

fn reassign(world: &mut World, to: &[u32]) -> Result<(), Refused> {
    let to = to.iter().map(|n| broker(*n).node_id).collect();
    world.cluster(ClusterCommand::Reassign(resource("s"), ShardIndex(0), to))
}

fn with_three_spares() -> World {
    let mut world = with_spare(3);
    world.register(broker(5)).unwrap();
    world.register(broker(6)).unwrap();
    world
}

#[test]
fn a_reassignment_reaches_every_replica_set_and_leader() {
    for code in 0..6 * 6 * 6 {
        let target = [code / 36 + 1, code / 6 % 6 + 1, code % 6 + 1];
        let mut world = with_three_spares();
        let before = world.shard();
        let mut sorted = target.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let started = reassign(&mut world, &target);
        world.settle();
        if sorted.len() < 3 {
            assert!(matches!(started, Err(Refused::Invalid(_))), "{target:?}");
            assert_eq!(world.shard(), before);
        } else {
            let generation = world.shard().generation.0;
            assert_eq!(
                world.shard(),
                assignment(generation, target[0], &sorted, &[])
            );
        }
    }
}

#[test]
fn a_reassignment_waits_for_a_broker_that_is_down_unless_it_is_cancelled() {
    for is_cancelled in [false, true] {
        let mut world = with_three_spares();
        reassign(&mut world, &[4, 5, 6]).unwrap();
        world.down(5);
        world.settle();
        assert_eq!(world.shard().replicas, ids(&[2, 3, 6]));
        if is_cancelled {
            let cancel = ClusterCommand::CancelMove(resource("s"), ShardIndex(0));
            world.cluster(cancel).unwrap();
        }
        world.register(broker(5)).unwrap();
        world.settle();
        let expected = if is_cancelled { [2, 3, 6] } else { [4, 5, 6] };
        assert_eq!(world.shard().replicas, ids(&expected));
        assert_eq!(world.shard().target, []);
    }
}

#[test]
fn a_drain_is_paced_can_be_paused_and_outlasts_a_restart() {
    let mut world = with_spare(3);
    world.cluster(ClusterCommand::Pause).unwrap();
    world.set_mode(2, BrokerMode::Draining).unwrap();
    let load = world.0.cluster().load(BrokerId(2));
    world.settle();
    assert_eq!(world.0.cluster().load(BrokerId(2)), load);
    world.down(2);
    world.register(broker(2)).unwrap();
    world.cluster(ClusterCommand::Resume).unwrap();
    world.settle();
    assert_eq!(world.0.cluster().load(BrokerId(2)).replicas, 0);
}

#[test]
fn a_drain_or_removal_that_costs_a_majority_is_refused_and_names_the_shards() {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    world.settle();
    world.set_mode(1, BrokerMode::Draining).unwrap();
    world.settle();
    let cluster = world.0.cluster();
    assert_eq!(
        (
            cluster.load(BrokerId(1)).leaders,
            cluster.moves_left(BrokerId(1))
        ),
        (0, 0)
    );
    for mode in [BrokerMode::Draining, BrokerMode::Removed] {
        let refused = world.set_mode(2, mode).unwrap_err().to_string();
        assert!(refused.contains("stream:t/ns/s/0"), "{refused}");
    }
}

#[test]
fn a_removed_broker_leaves_every_set_and_other_settings_keep_the_replication_factor() {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    world.settle();
    world.set_mode(1, BrokerMode::Removed).unwrap();
    world.settle();
    assert!(
        world
            .0
            .cluster()
            .shards()
            .all(|(_, _, shard)| shard.replicas == ids(&[2, 3]))
    );
    world.down(1);
    assert_eq!(
        world.register(broker(1)),
        Err(ClusterConflict::Removed(broker(1).node_id).into())
    );
    let id = StreamId::new("t", "ns", "s").unwrap();
    let patch = serde_json::from_str(r#"{"retention": {"max_age_seconds": 60}}"#).unwrap();
    world
        .run(&Command::UpdateStream(
            id.tenant,
            id.namespace,
            id.stream,
            patch,
        ))
        .unwrap();
    world
        .register(BrokerSpec {
            disk_id: "empty".into(),
            ..broker(1)
        })
        .unwrap();
    world.settle();
    assert!(
        world
            .0
            .cluster()
            .shards()
            .all(|(_, _, shard)| shard.replicas == ids(&[2, 3, 4]))
    );
}

#[test]
fn replicas_are_rebuilt_once_their_broker_is_lost_but_a_single_copy_waits() {
    let mut world = with_spare(1);
    world.down(2);
    world.settle();
    assert_eq!(world.0.cluster().load(BrokerId(2)).replicas, 33);
    world
        .cluster(ClusterCommand::MarkLost(BrokerId(2)))
        .unwrap();
    world.settle();
    assert_eq!(world.0.cluster().load(BrokerId(2)).replicas, 1);
    assert_eq!(world.shard(), assignment(1, 2, &[2], &[]));
}

#[test]
fn four_stuck_moves_do_not_hold_up_the_rebuild_of_lost_copies() {
    let mut world = with_spare(3);
    world.create("stuck", 4, 1).unwrap();
    world.register(broker(5)).unwrap();
    for index in (0..4).map(ShardIndex) {
        let stuck = ClusterCommand::Move(resource("stuck"), index, broker(5).node_id);
        world.cluster(stuck).unwrap();
    }
    world.down(3);
    world
        .cluster(ClusterCommand::MarkLost(BrokerId(3)))
        .unwrap();
    world
        .cluster(ClusterCommand::StartMoves { copies_max: 4 })
        .unwrap();
    let shards = world.0.cluster().shards();
    let moves = shards.filter_map(|(_, _, shard)| shard.moving);
    let rebuilds = moves.filter(|step| step.reason == MoveReason::Restore);
    assert_eq!(rebuilds.count(), 4);
}

#[test]
fn a_shards_own_stuck_move_does_not_hold_up_the_rebuild_of_its_lost_copy() {
    // Broker 1 has a copy and only takes over the leadership. Broker 4 needs a copy first.
    for destination in [1, 4] {
        let mut world = with_spare(3);
        world.register(broker(5)).unwrap();
        world.start_move(destination).unwrap();
        world.down(3);
        // No leader takes a step, so no move finishes.
        for command in [
            ClusterCommand::MarkLost(BrokerId(3)),
            ClusterCommand::Repair,
            ClusterCommand::StartMoves { copies_max: 1000 },
            ClusterCommand::Repair,
        ] {
            world.cluster(command).unwrap();
        }
        let shard = world.shard();
        let step = shard.moving.unwrap();
        assert_eq!(step.reason, MoveReason::Restore);
        assert_ne!(step.to, BrokerId(destination));
        assert_eq!(shard.joining, ids(&[1, 2, step.to.0]));

        world
            .cluster(ClusterCommand::StartMoves { copies_max: 1000 })
            .unwrap();
        assert_eq!(world.shard(), shard, "a rebuild is not interrupted");
    }
}

#[test]
fn a_rebalance_spreads_copies_over_zones_and_leaders_over_brokers() {
    let mut world = World::new(3);
    world.create("s", 60, 3).unwrap();
    (4..=6).for_each(|n| world.register(broker(n)).unwrap());
    world.rebalance();
    let shards = world.shards("s");
    assert!(
        shards
            .iter()
            .all(|shard| shard.replicas.iter().map(|id| (id.0 - 1) / 2).eq([0, 1, 2]))
    );
    for id in (1..=6).map(BrokerId) {
        let (load, led) = (
            world.0.cluster().load(id),
            shards.iter().filter(|shard| shard.leader == id).count(),
        );
        assert!(
            (43..=49).contains(&load.replicas) && (9..=11).contains(&led),
            "{load:?} {led}"
        );
    }
}

#[test]
fn a_rebalance_evens_out_bytes_and_leaves_memory_streams_alone() {
    let mut world = World::new(1);
    world.create("s", 1, 1).unwrap();
    world.create("memory", 4, 1).unwrap();
    world.ask(1, 1, ShardChange::Measured { mib: 100_000 });
    world.register(broker(2)).unwrap();
    let memory = world.shards("memory");
    world.rebalance();
    let cluster = world.0.cluster();
    let large = world.shard().leader;
    let groups = cluster
        .placement(&ResourceId::Stream(StreamId::kafka_groups()))
        .unwrap();
    assert!(groups.shards.iter().all(|shard| shard.leader != large));
    assert_eq!(world.shards("memory"), memory);
}

#[test]
fn a_feature_waits_for_every_broker_and_then_older_brokers_are_refused() {
    let old = |n| ClusterCommand::Register(last_release(n));
    let finalize = ClusterCommand::Finalize(felix_meta::features());
    let mut world = World::new(0);
    world.cluster(old(1)).unwrap();
    world.register(broker(2)).unwrap();
    world.cluster(finalize.clone()).unwrap();
    assert!(world.0.cluster().awaits_finalize(felix_meta::SAFE_DEFAULTS));
    world.register(broker(1)).unwrap();
    world.cluster(finalize).unwrap();
    assert_eq!(
        world.cluster(old(3)),
        Err(ClusterConflict::BrokerTooOld("safe_defaults".into()).into())
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: proptest::test_runner::RngSeed::Fixed(2), ..ProptestConfig::default() })]

    /// `World::run` checks each change of an assignment on the way.
    #[test]
    fn after_any_faults_and_commands_the_cluster_settles_with_every_copy(steps in prop::collection::vec((0..13, 1..=5_u32), 60)) {
        let mut world = World::new(5);
        world.create("s", 4, 3).unwrap();
        world.create("one", 3, 1).unwrap();
        for (step, n) in steps {
            let shard = world.shard();
            let name = if n % 2 == 0 { "s" } else { "one" };
            match step {
                0 => world.down(n),
                1 | 2 => drop(world.register(broker(n))),
                3 => drop(world.set_mode(n, BrokerMode::Draining)),
                4 => drop(world.set_mode(n, BrokerMode::Active)),
                5 => drop(world.cluster(ClusterCommand::Move(resource(name), ShardIndex(0), broker(n).node_id))),
                6 => drop(world.cluster(ClusterCommand::CancelMove(resource(name), ShardIndex(0)))),
                7 => drop(world.cluster(ClusterCommand::MarkLost(BrokerId(n)))),
                8 => drop(world.cluster(ClusterCommand::Rebalance)),
                9 => drop(world.ask(shard.leader.0, shard.generation.0, ShardChange::Resign)),
                10 => drop(world.ask(shard.leader.0, shard.generation.0, ShardChange::Measured { mib: 100 * n })),
                _ => world.step(),
            }
        }
        for n in 1..=5 {
            world.register(broker(n))?;
            world.set_mode(n, BrokerMode::Active)?;
        }
        world.rebalance();
        prop_assert!(world.0.planned_moves().is_empty());
        for (resource, _, shard) in world.0.cluster().shards() {
            prop_assert_eq!(shard.replicas.len() as u32, world.0.desired_replicas(resource));
            prop_assert!(shard.joining.is_empty() && shard.moving.is_none() && shard.successor.is_none());
        }
    }
}

#[test]
fn a_broker_without_room_gets_no_copy_from_a_move_a_drain_a_removal_or_a_rebalance() {
    let full = felix_meta::Observed {
        room_mib: [(BrokerId(4), 0)].into(),
        ..Default::default()
    };
    for mode in [
        BrokerMode::Active,
        BrokerMode::Draining,
        BrokerMode::Removed,
    ] {
        let mut world = with_spare(3);
        let moved = ClusterCommand::Move(resource("s"), ShardIndex(0), broker(4).node_id);
        let refused = ClusterConflict::NoRoom(broker(4).node_id).into();
        assert_eq!(world.cluster(moved.observing(full.clone())), Err(refused));
        world.set_mode(3, mode).unwrap();
        for command in [
            ClusterCommand::Rebalance,
            ClusterCommand::Repair,
            ClusterCommand::StartMoves { copies_max: 4 },
        ] {
            world.cluster(command.observing(full.clone())).unwrap();
        }
        assert_eq!(world.0.cluster().load(BrokerId(4)).replicas, 0, "{mode:?}");
        assert_eq!(world.shard().joining, [], "{mode:?}");
    }
}

/// Stream `s` has one shard, led by broker 2. Broker 4 holds nothing.
fn with_spare(copies: u32) -> World {
    let mut world = World::new(3);
    world.create("s", 1, copies).unwrap();
    world.settle();
    world.register(broker(4)).unwrap();
    world
}

impl World {
    pub(super) fn shard(&self) -> Assignment {
        self.shards("s").remove(0)
    }

    fn start_move(&mut self, to: u32) -> Result<(), Refused> {
        self.cluster(ClusterCommand::Move(
            resource("s"),
            ShardIndex(0),
            broker(to).node_id,
        ))
    }

    pub(super) fn set_mode(&mut self, n: u32, mode: BrokerMode) -> Result<(), Refused> {
        self.cluster(ClusterCommand::SetMode(broker(n).node_id, mode))
    }

    /// Every leader that has its majorities takes one step, and then the control plane does.
    fn step(&mut self) {
        let cluster = self.0.cluster().clone();
        for (resource, index, shard) in cluster.shards() {
            let change = match shard.successor {
                _ if !cluster.is_live(shard.leader) => continue,
                None if shard.replicas.len() == 2 && shard.joining == [shard.leader] => {
                    ShardChange::Seated
                }
                _ if !cluster.has_majority(&shard.replicas) => continue,
                Some(to) => ShardChange::HandOver { to },
                None if cluster.has_majority(&shard.joining) => ShardChange::Seated,
                None => continue,
            };
            let incarnation = cluster.placement(resource).unwrap().incarnation;
            let request = ShardRequest {
                resource: resource.clone(),
                incarnation,
                shard: index,
                generation: shard.generation,
                change,
            };
            self.cluster(ClusterCommand::ChangeShards(shard.leader, vec![request]))
                .unwrap();
        }
        self.cluster(ClusterCommand::Repair).unwrap();
        self.cluster(ClusterCommand::StartMoves { copies_max: 4 })
            .unwrap();
        let moves = self
            .0
            .cluster()
            .shards()
            .filter_map(|(_, _, shard)| shard.moving);
        let (rebuilds, others): (Vec<_>, Vec<_>) = moves
            .filter(|step| step.replaces.is_some() && step.reason != MoveReason::Operator)
            .partition(|step| step.reason == MoveReason::Restore);
        assert!(rebuilds.len() <= 4 && others.len() <= 4);
    }

    pub(super) fn settle(&mut self) {
        let settled = (0..500).any(|_| {
            let before = self.0.revision();
            self.step();
            self.0.revision() == before
        });
        assert!(settled, "shards keep moving");
    }

    fn rebalance(&mut self) {
        self.settle();
        self.cluster(ClusterCommand::Rebalance).unwrap();
        self.settle();
        assert!(!self.0.cluster().status().rebalancing);
    }
}

/// Checks the invariants that brokers rely on in every change except a promotion or a recall.
pub(super) fn check_change(old: &Assignment, new: &Assignment) {
    let is_seating =
        new.replicas == old.joining && new.joining.is_empty() && new.leader == old.leader;
    let keeps_sets =
        (new.leader, &new.replicas, &new.joining) == (old.leader, &old.replicas, &old.joining);
    let rules = [
        new.replicas.contains(&new.leader)
            && (new.joining.is_empty() || new.joining.contains(&new.leader)),
        new.generation > old.generation
            || (new.generation == old.generation && (is_seating || keeps_sets)),
        new.replicas == old.replicas || is_seating,
        old.replicas.contains(&new.leader),
        new.successor
            .is_none_or(|id| id != new.leader && new.replicas.contains(&id)),
    ];
    assert_eq!(rules, [true; 5], "{old:?} became {new:?}");
}
