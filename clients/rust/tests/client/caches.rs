//! Tests caches, counters and commits.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other variant fails the test"
)]

use std::time::Duration;

use felix_client::{CacheFailed, CallFailed, CommitFailed, Condition, ListOptions, Retry};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{
    self as wire, Ask, CacheGot, CacheGotMany, CacheListed, CacheStored, Committed, CounterValue,
    Entry, List, Listed, Reply, Slot,
};

use super::fake::FakeBroker;

fn entry(version: u64, value: &'static str) -> Entry {
    Entry {
        version,
        expires_at_ms: 0,
        value: value.into(),
    }
}

fn got(value: &'static str) -> Reply {
    let entry = Some(entry(7, value));
    Reply::CacheGet(CacheGot { entry })
}

fn key_of(ask: &Ask) -> &str {
    match ask {
        Ask::CacheGet(ask) => ask.key.as_str(),
        other => panic!("not a get: {other:?}"),
    }
}

#[tokio::test]
async fn each_unanswered_call_times_out_and_the_stream_stays_open() {
    let broker = FakeBroker::start();
    let builder = broker.builder().request_timeout(Duration::from_secs(2));
    let (client, conn, _pipe) = broker.calling(builder).await;
    let cache = client.cache("c").unwrap();
    let patient = async {
        let ask = wire::CacheGet { key: "p".into() };
        client.raw().group(ask, Duration::from_secs(600)).await
    };
    let others = async {
        let mut line = conn.line().await;
        let (patient, _) = line.call().await;
        for key in ["a", "b"] {
            let (put, _) = tokio::join!(cache.put(key, "v"), line.call());
            assert_eq!(put.unwrap_err().code(), "unanswered");
        }
        line.reply(patient, got("late")).await;
        line
    };
    let (answer, _line) = tokio::join!(patient, others);
    assert_eq!(answer.unwrap().entry.unwrap().value, "late");
}

#[tokio::test]
async fn calls_share_one_stream_and_may_be_answered_in_any_order() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let answer = async {
        let mut line = conn.line().await;
        let mut asked = Vec::new();
        for _ in 0..3 {
            asked.push(line.call().await);
        }
        for (id, ask) in asked.into_iter().rev() {
            let value = if key_of(&ask) == "a" { "A" } else { "other" };
            line.reply(id, got(value)).await;
        }
        line
    };
    let cache = client.cache("sessions").unwrap();
    let (a, b, c, _line) = tokio::join!(cache.get("a"), cache.get("b"), cache.get("c"), answer);
    let a = a.unwrap().unwrap();
    assert_eq!((&a.value[..], a.version), (b"A".as_slice(), Some(7)));
    assert_eq!(b.unwrap().unwrap().value, "other");
    assert_eq!(c.unwrap().unwrap().value, "other");
}

#[tokio::test]
async fn a_read_is_repeated_and_a_write_without_a_number_is_not() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling_without_series().await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        line.call().await;
        line.reset();
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        line.reply(id, got("again")).await;
        line.call().await;
        line.reset();
    };
    let ask = async {
        let read = cache.get("a").await.unwrap().unwrap();
        (read, cache.put("a", "b").await.unwrap_err())
    };
    let ((read, failed), ()) = tokio::join!(ask, answer);
    assert_eq!(read.value, "again");
    assert_eq!(failed.retry(), Retry::OutcomeUnknown);
}

#[tokio::test]
async fn a_write_that_the_broker_says_was_not_applied_is_repeated() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        line.refuse(id, Failure::new(Code::ShardUnavailable, "moving"))
            .await;
        let (id, _) = line.call().await;
        let version = 9;
        line.reply(id, Reply::CachePut(CacheStored { version }))
            .await;
        line
    };
    let (stored, _line) = tokio::join!(cache.put("a", "b"), answer);
    assert_eq!(stored.unwrap(), Some(9));
}

#[tokio::test]
async fn an_add_with_an_idempotency_key_is_repeated_until_it_is_answered() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let counter = client.counter("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (_, first) = line.call().await;
        line.reset();
        let mut line = conn.line().await;
        let (id, second) = line.call().await;
        assert_eq!(first, second);
        let value = Some(5);
        let repeated = true;
        line.reply(
            id,
            Reply::CounterAdd(CounterValue {
                value,
                repeated,
                expires_in_ms: None,
            }),
        )
        .await;
        line
    };
    let (added, _line) = tokio::join!(counter.add_once("hits", 5, "job-1"), answer);
    let added = added.unwrap();
    assert_eq!((added.value, added.repeated), (5, true));
}

#[tokio::test]
async fn a_refused_condition_names_the_current_version() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        for current in [Some(42), None] {
            let (id, ask) = line.call().await;
            let Ask::CachePut(put) = ask else { panic!() };
            assert_eq!(put.condition, Some(wire::Condition::Version(3)));
            line.refuse(id, Refused::version_mismatch("a", current))
                .await;
        }
        line
    };
    let put = || cache.put_if("a", "b", Condition::Version(3), None);
    let ask = async { (put().await, put().await) };
    let ((first, second), _line) = tokio::join!(ask, answer);
    let mismatch = |current_version| Err(CacheFailed::VersionMismatch { current_version });
    assert_eq!(first, mismatch(Some(42)));
    assert_eq!(second, mismatch(None));
}

#[tokio::test]
async fn without_a_number_a_version_mismatch_after_a_lost_answer_is_an_unknown_outcome() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling_without_series().await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        line.call().await;
        line.reset();
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        line.refuse(id, Refused::version_mismatch("a", Some(42)))
            .await;
        line
    };
    let put = cache.put_if("a", "b", Condition::Absent, None);
    let (failed, _line) = tokio::join!(put, answer);
    assert_eq!(failed.unwrap_err().retry(), Retry::OutcomeUnknown);
}

#[tokio::test]
async fn a_broker_without_the_extension_is_refused_by_name() {
    let broker = FakeBroker::start();
    let (client, _conn, _pipe) = broker.client().await;
    let cache = client.cache("sessions").unwrap();
    let feature = "requests";
    let refusal = CacheFailed::Call(CallFailed::Unsupported { feature });
    assert_eq!(cache.get("a").await.unwrap_err(), refusal);
    assert_eq!(cache.put("a", "b").await.unwrap_err(), refusal);
}

#[tokio::test]
async fn many_keys_are_read_in_as_many_requests_as_their_values_need() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        for expected in [vec!["a", "b", "c"], vec!["c"]] {
            let (id, ask) = line.call().await;
            let Ask::CacheGetMany(many) = ask else {
                panic!()
            };
            let keys: Vec<String> = many.keys.iter().map(|key| key.to_string()).collect();
            assert_eq!(keys, expected);
            let slots = keys.iter().take(2).map(|key| Slot {
                entry: (key != "b").then(|| entry(1, "v")),
            });
            let slots = List::build(slots).unwrap();
            line.reply(id, Reply::CacheGetMany(CacheGotMany { slots }))
                .await;
        }
        line
    };
    let (entries, _line) = tokio::join!(cache.get_many(["a", "b", "c"]), answer);
    let there: Vec<bool> = entries.unwrap().iter().map(Option::is_some).collect();
    assert_eq!(there, [true, false, true]);
}

#[tokio::test]
async fn the_next_page_starts_after_the_last_listed_key() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("sessions").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        let entries = ["a", "b"].map(|key| Listed {
            key: key.into(),
            entry: entry(1, ""),
        });
        let entries = List::build(entries).unwrap();
        line.reply(
            id,
            Reply::CacheList(CacheListed {
                entries,
                more: true,
            }),
        )
        .await;
        line
    };
    let (page, _line) = tokio::join!(cache.list(ListOptions::default()), answer);
    let page = page.unwrap();
    assert_eq!(page.next.as_deref(), Some("b"));
    assert_eq!(page.entries.len(), 2);
}

#[tokio::test]
async fn a_commit_sends_its_conditions_and_reports_an_offset_mismatch() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let answer = async {
        let mut line = conn.line().await;
        let (id, ask) = line.call().await;
        let Ask::Commit(commit) = ask else { panic!() };
        assert_eq!(
            (&commit.entity[..], &commit.event[..]),
            (&b"e"[..], &b"ev"[..])
        );
        assert_eq!((commit.changes.len(), commit.expected_offset), (2, Some(4)));
        assert_eq!(commit.preconditions.unwrap().len(), 1);
        let (offset, repeated) = (4, false);
        line.reply(id, Reply::Commit(Committed { offset, repeated }))
            .await;
        let (id, _) = line.call().await;
        line.refuse(id, Refused::offset_mismatch(9)).await;
        line
    };
    let ask = async {
        let commit = client.commit("orders", "e", "ev").put("a", "1").delete("b");
        let commit = commit.at_offset(4).if_version("a", None);
        let first = commit.clone().await;
        (first, commit.await)
    };
    let ((first, second), _line) = tokio::join!(ask, answer);
    assert_eq!(first.unwrap().offset, 4);
    assert_eq!(second, Err(CommitFailed::OffsetMismatch { next: 9 }));
}
