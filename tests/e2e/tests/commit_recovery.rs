//! Tests that the events and the state of commits agree after kills, restarts and compaction.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeMap;

use felix_e2e::eventually;
use felix_e2e::raw::{Stream, Wire};
use felix_wire::message::Message;
use tokio::task::JoinSet;

use crate::commits::{all, commit, delete, home, landed, put, state, stream, text};

/// Computes each entity's state from its events.
fn fold(events: &[(u64, String)]) -> BTreeMap<String, (u64, u64, Option<u64>)> {
    let mut states: BTreeMap<String, (u64, u64, Option<u64>)> = BTreeMap::new();
    for (offset, event) in events {
        let (entity, number) = event.split_once('/').unwrap();
        let number: u64 = number.parse().unwrap();
        let odd = states.get(entity).and_then(|state| state.2);
        let odd = if number.is_multiple_of(3) {
            None
        } else {
            Some(*offset).or(odd)
        };
        states.insert(entity.to_owned(), (number, *offset, odd));
    }
    states
}

/// Commits one after another until the node dies. Returns the acknowledged offsets and events.
async fn commit_until_killed(wire: Wire, entity: String, first: u64) -> Vec<(u64, String)> {
    let mut acknowledged = Vec::new();
    let Ok(mut asks) = wire.authenticated().await else {
        return acknowledged;
    };
    for number in first.. {
        let event = format!("{entity}/{number}");
        let odd = if number.is_multiple_of(3) {
            delete("odd")
        } else {
            put("odd", &number.to_string())
        };
        let changes = vec![put("last", &number.to_string()), odd];
        match asks.ask(commit("ledger", &entity, &event, changes)).await {
            Ok(Message::CommitOk(ok)) => acknowledged.push((ok.offset, event)),
            Ok(Message::Error(failure)) => panic!("{failure:?}"),
            Ok(other) => panic!("{other:?}"),
            Err(_) => break,
        }
    }
    acknowledged
}

#[tokio::test]
async fn events_and_state_agree_after_kills_under_load() {
    const ENTITIES: u64 = 8;
    let home = home();
    let mut node = home.start().await.unwrap();
    stream(&home, "ledger", 1).await;
    let mut acknowledged: Vec<(u64, String)> = Vec::new();
    for round in 0..3 {
        let mut committing = JoinSet::new();
        for entity in 0..ENTITIES {
            let wire = Wire::connect(node.ready()).await.unwrap();
            let first = round * 1_000_000;
            committing.spawn(commit_until_killed(wire, format!("entity-{entity}"), first));
        }
        // Kill the node while every task has a commit in flight.
        let wire = Wire::connect(node.ready()).await.unwrap();
        let mut asks = wire.authenticated().await.unwrap();
        let before = acknowledged.len() as u64;
        while state(&mut asks, "ledger", "entity-0", "last")
            .await
            .as_of
            .is_none_or(|as_of| as_of < before + 400)
        {}
        node.kill().await.unwrap();
        while let Some(done) = committing.join_next().await {
            acknowledged.extend(done.unwrap());
        }
        node = home.start().await.unwrap();
        let wire = Wire::connect(node.ready()).await.unwrap();
        let mut asks = wire.authenticated().await.unwrap();
        let events = all(&mut asks, "ledger").await;
        for (offset, event) in &acknowledged {
            let found = &events[usize::try_from(*offset).unwrap()];
            assert_eq!(
                found,
                &(*offset, event.clone()),
                "an acknowledged commit must be in the log"
            );
        }
        for (entity, (number, offset, odd)) in fold(&events) {
            let last = state(&mut asks, "ledger", &entity, "last").await;
            assert_eq!(text(&last), Some(number.to_string().as_str()), "{entity}");
            assert_eq!(last.version, Some(offset), "{entity}");
            let found = state(&mut asks, "ledger", &entity, "odd").await;
            assert_eq!(found.version, odd, "{entity}");
            assert_eq!(last.as_of, events.last().map(|(offset, _)| *offset));
        }
        if round == 1 {
            // The third round starts from saved state.
            assert!(node.stop().await.unwrap().success());
            node = home.start().await.unwrap();
        }
    }
    assert!(
        acknowledged.len() as u64 > ENTITIES * 50,
        "{}",
        acknowledged.len()
    );
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_refused_commit_leaves_no_trace_and_a_clean_stop_saves_the_state() {
    let home = home();
    let node = home.start().await.unwrap();
    stream(&home, "orders", 1).await;
    let wire = Wire::connect(node.ready()).await.unwrap();
    let mut asks = wire.authenticated().await.unwrap();
    let mut unexpected = commit("orders", "order-7", "paid", vec![put("state", "paid")]);
    unexpected.expected_offset = Some(9);
    let answer = asks.ask(unexpected).await.unwrap();
    assert!(matches!(answer, Message::PublishRefused(_)), "{answer:?}");
    let beside_log = |name: &str| {
        let (data, name) = (home.data(), name.to_owned());
        find(&data, &name)
    };
    assert!(node.stop().await.unwrap().success());
    let node = home.start().await.unwrap();
    // The scan found no commit in the log, so retention continues and the next start needs no scan.
    assert_eq!(beside_log("commits"), None);
    let wire = Wire::connect(node.ready()).await.unwrap();
    let mut asks = wire.authenticated().await.unwrap();
    let paid = commit("orders", "order-7", "paid", vec![put("state", "paid")]);
    assert_eq!(landed(&mut asks, paid).await, 0);
    assert!(beside_log("commits").is_some());
    assert!(node.stop().await.unwrap().success());
    let first = std::fs::read(beside_log("state").unwrap()).unwrap();
    // A plain record also advances the offset of the saved state.
    let node = home.start().await.unwrap();
    home.ok(&["pub", "orders", "plain"]).await.unwrap();
    assert!(node.stop().await.unwrap().success());
    let second = std::fs::read(beside_log("state").unwrap()).unwrap();
    assert_ne!(first, second);
    let node = home.start().await.unwrap();
    let wire = Wire::connect(node.ready()).await.unwrap();
    let mut asks = wire.authenticated().await.unwrap();
    let found = state(&mut asks, "orders", "order-7", "state").await;
    assert_eq!(text(&found), Some("paid"));
    node.stop().await.unwrap();
}

/// Finds the file with this name anywhere below a directory.
fn find(directory: &std::path::Path, name: &str) -> Option<std::path::PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().path()).find_map(|path| {
        if path.is_dir() {
            find(&path, name)
        } else {
            path.ends_with(name).then_some(path)
        }
    })
}

/// Each entity's state is spread over many commits, and compaction drops most of them.
#[tokio::test]
async fn compaction_drops_commits_and_leaves_the_state_as_it_was() {
    let home = home();
    let node = home.start().await.unwrap();
    home.ok(&["stream", "create", "ledger", "--cleanup", "compact"])
        .await
        .unwrap();
    let wire = Wire::connect(node.ready()).await.unwrap();
    let mut asks = wire.authenticated().await.unwrap();
    let padding = "x".repeat(20_000);
    let mut expected = BTreeMap::new();
    for number in 0..400_u64 {
        let entity = format!("entity-{}", number % 4);
        let (often, seldom) = ("often".to_owned(), format!("seldom-{}", number % 40));
        let mut changes = vec![put(&often, &format!("{number} {padding}"))];
        // These keys are written once, deleted once, and some of them written again.
        if !(40..=380).contains(&number) {
            changes.push(put(&seldom, &number.to_string()));
            expected.insert((entity.clone(), seldom.clone()), Some(number));
        } else if (200..220).contains(&number) {
            changes.push(delete(&seldom));
            expected.insert((entity.clone(), seldom.clone()), None);
        }
        let offset = landed(&mut asks, commit("ledger", &entity, "x", changes)).await;
        assert_eq!(offset, number);
        expected.insert((entity, often), Some(number));
    }
    let compacted = || async {
        let wire = Wire::connect(node.ready()).await.ok()?;
        let mut asks = wire.authenticated().await.ok()?;
        let left = all(&mut asks, "ledger").await.len();
        (left < 300).then_some(())
    };
    let has_run = eventually(compacted).await;
    assert_eq!(has_run, Some(()), "nothing was compacted");
    holds(&mut asks, &expected).await;
    // After a kill, the state comes from the compacted log. After a clean stop, it comes from the saved file.
    node.kill().await.unwrap();
    let node = home.start().await.unwrap();
    let wire = Wire::connect(node.ready()).await.unwrap();
    holds(&mut wire.authenticated().await.unwrap(), &expected).await;
    assert!(node.stop().await.unwrap().success());
    let node = home.start().await.unwrap();
    let wire = Wire::connect(node.ready()).await.unwrap();
    holds(&mut wire.authenticated().await.unwrap(), &expected).await;
    node.stop().await.unwrap();
}

async fn holds(asks: &mut Stream, expected: &BTreeMap<(String, String), Option<u64>>) {
    for ((entity, key), version) in expected {
        let found = state(asks, "ledger", entity, key).await;
        assert_eq!(found.version, *version, "{entity} {key}");
        assert_eq!(found.value.is_some(), version.is_some(), "{entity} {key}");
        assert_eq!(found.as_of, Some(399));
    }
}
