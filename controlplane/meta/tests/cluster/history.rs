//! Tests the rules for the history store and for the streams that use it.

use felix_meta::{Cleanup, HistoryCommand, HistoryStore};

use super::*;

#[test]
fn history_needs_a_store_and_a_durable_stream() {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    world.create("memory", 1, 1).unwrap();
    assert_refused(turn(&mut world, "s", true), "felixctl history set");
    set(&mut world, "/store").unwrap();
    assert_refused(turn(&mut world, "memory", true), "durable");
    turn(&mut world, "s", true).unwrap();
}

#[test]
fn a_stream_that_had_history_never_becomes_compacted() {
    let mut world = with_history();
    turn(&mut world, "s", false).unwrap();
    let patch = StreamPatch {
        cleanup: Some(Cleanup::Compact),
        ..StreamPatch::default()
    };
    assert_refused(update(&mut world, "s", patch), "compacted");
}

#[test]
fn the_store_cannot_change_until_its_deleted_streams_are_empty() {
    let mut world = with_history();
    let stream = world.0.stream("t", "ns", "s").unwrap();
    let deleted = (stream.id(), stream.incarnation);
    assert_refused(set(&mut world, "/other"), "current store");
    let delete = Command::DeleteTenant("t".parse().unwrap());
    world.run(&delete).unwrap();
    assert!(world.0.for_nodes().deleted_with_history().eq([&deleted]));
    assert_refused(set(&mut world, "/other"), "current store");
    let emptied = HistoryCommand::Emptied(deleted.0, deleted.1);
    world.run(&Command::History(emptied)).unwrap();
    set(&mut world, "/other").unwrap();
}

#[test]
fn keys_stay_in_use_until_they_are_forgotten() {
    let mut world = with_history();
    let (url, owner) = ("/moved".to_owned(), "id".to_owned());
    for command in [
        HistoryCommand::UseKey("old".into()),
        HistoryCommand::UseKey("new".into()),
        HistoryCommand::Adopt { url, owner },
        HistoryCommand::ForgetKey("old".into()),
    ] {
        world.run(&Command::History(command)).unwrap();
    }
    set(&mut world, "/moved").unwrap();
    assert!(world.0.history_store().unwrap().keys.iter().eq(["new"]));
}

#[test]
fn a_cluster_restored_without_a_new_store_does_not_own_the_old_one() {
    let mut world = with_history();
    let plan = felix_meta::backup::RestorePlan {
        pauses_schedules: false,
        is_cluster: true,
        shares: None,
        history: None,
    };
    let commands = plan.commands(&world.0);
    for command in &commands {
        world.run(command).unwrap();
    }
    assert_ne!(world.0.history_store().unwrap().owner, "id");
}

#[test]
fn a_url_with_a_secret_or_a_relative_path_is_refused() {
    let mut world = World::new(0);
    for url in ["s3://id:secret@bucket", "az://c/p?sig=secret", "history"] {
        assert_refused(set(&mut world, url), "the store");
    }
    assert_eq!(world.0.history_store(), None);
}

fn with_history() -> World {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    set(&mut world, "/store").unwrap();
    turn(&mut world, "s", true).unwrap();
    world
}

fn set(world: &mut World, url: &str) -> Result<(), Refused> {
    world.run(&Command::History(HistoryCommand::Set(HistoryStore {
        url: url.into(),
        owner: "id".into(),
        keys: [].into(),
    })))
}

fn turn(world: &mut World, name: &str, is_on: bool) -> Result<(), Refused> {
    let patch = StreamPatch {
        history: Some(is_on),
        ..StreamPatch::default()
    };
    update(world, name, patch)
}

fn update(world: &mut World, name: &str, patch: StreamPatch) -> Result<(), Refused> {
    let id = StreamId::new("t", "ns", name).unwrap();
    world.run(&Command::UpdateStream(
        id.tenant,
        id.namespace,
        id.stream,
        patch,
    ))
}

#[track_caller]
fn assert_refused(outcome: Result<(), Refused>, words: &str) {
    let message = outcome.unwrap_err().to_string();
    assert!(message.contains(words), "{message}");
}
