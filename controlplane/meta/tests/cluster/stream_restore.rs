//! Tests the steps that restore one stream into a running cluster.

use std::sync::Arc;

use felix_meta::backup::RestorePlan;
use felix_meta::{BrokerMode, HOLD_AFTER_RESTORE_MS, ResourceRecord, RestoreCommand, StreamRecord};
use felix_model::Incarnation;

use super::*;

#[test]
fn a_target_has_one_copy_until_its_restore_finishes() {
    let mut world = World::new(3);
    let incarnation = begin(&mut world).unwrap();
    assert!(world.0.is_restoring(&resource("s")));
    assert!(world.shards("s").iter().all(|it| it.members().count() == 1));

    finish(&mut world, incarnation, 5).unwrap();

    let stream = world.0.stream("t", "ns", "s").unwrap();
    assert_eq!((stream.restoring, stream.replication_factor), (false, 3));
    assert_eq!(
        stream.retention_held_until_ms,
        Some(TimeMs(HOLD_AFTER_RESTORE_MS))
    );
    assert_eq!(world.0.retention_held_until(), None);
    assert!(world.shards("s").iter().all(|it| it.joining.len() == 3));
}

#[test]
fn a_finished_restore_is_neither_replaced_nor_abandoned() {
    let mut world = World::new(3);
    let incarnation = begin(&mut world).unwrap();
    finish(&mut world, incarnation, 3).unwrap();
    let revision = world.0.revision();

    assert_refused(begin(&mut world), "replaces nothing");
    run(
        &mut world,
        RestoreCommand::Abandon(resource("s"), incarnation),
    )
    .unwrap();
    finish(&mut world, incarnation, 3).unwrap();
    world.create("s", 2, 3).unwrap();

    assert_eq!(world.0.revision(), revision);
}

#[test]
fn an_abandoned_restore_cannot_finish_the_one_that_follows_it() {
    let mut world = World::new(3);
    let first = begin(&mut world).unwrap();
    run(&mut world, RestoreCommand::Abandon(resource("s"), first)).unwrap();
    begin(&mut world).unwrap();
    assert_refused(finish(&mut world, first, 3), "another restore");
    assert!(world.0.is_restoring(&resource("s")));
}

#[test]
fn a_target_neither_changes_nor_moves() {
    let mut world = World::new(3);
    begin(&mut world).unwrap();
    let leader = broker(world.shards("s")[0].leader.0).node_id;
    assert_refused(world.replicate("s", 3), "being restored");
    let moving = ClusterCommand::Move(resource("s"), ShardIndex(0), leader.clone());
    assert_refused(world.cluster(moving), "being restored");
    world
        .cluster(ClusterCommand::SetMode(leader, BrokerMode::Draining))
        .unwrap();
    assert!(
        world
            .0
            .planned_moves()
            .iter()
            .all(|it| *it.resource != resource("s"))
    );
}

#[test]
fn a_target_that_gave_up_a_shard_does_not_finish() {
    let mut world = World::new(3);
    let incarnation = begin(&mut world).unwrap();
    world.down(world.shards("s")[0].leader.0);
    world
        .cluster(ClusterCommand::Promote(
            resource("s"),
            ShardIndex(0),
            TimeMs(0),
        ))
        .unwrap();
    assert_refused(finish(&mut world, incarnation, 3), "lost a shard");
}

#[test]
fn a_rehearsal_pauses_the_schedules_of_every_durable_stream() {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    world.create("memory", 1, 1).unwrap();
    let plan = RestorePlan {
        is_cluster: true,
        pauses_schedules: true,
        ..RestorePlan::default()
    };
    for command in plan.commands(&world.0) {
        world.run(&command).unwrap();
    }
    assert!(
        world
            .0
            .streams()
            .all(|it| it.schedules_paused == it.durable)
    );
}

/// Begins to restore the stream `s`, which had two shards and three copies in another cluster.
fn begin(world: &mut World) -> Result<Incarnation, Refused> {
    let mut origin = World::new(3);
    origin.create("s", 2, 3).unwrap();
    let record: &Arc<StreamRecord> = origin.0.stream("t", "ns", "s").unwrap();
    run(
        world,
        RestoreCommand::Begin(ResourceRecord::Stream(Arc::clone(record))),
    )?;
    Ok(world.0.stream("t", "ns", "s").unwrap().incarnation)
}

fn finish(world: &mut World, incarnation: Incarnation, copies: u32) -> Result<(), Refused> {
    let command = RestoreCommand::Finish {
        resource: resource("s"),
        incarnation,
        copies,
        now: TimeMs(0),
    };
    run(world, command)
}

fn run(world: &mut World, command: RestoreCommand) -> Result<(), Refused> {
    world.run(&Command::Restore(command))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Refused>, words: &str) {
    let message = outcome.unwrap_err().to_string();
    assert!(message.contains(words), "{message}");
}
