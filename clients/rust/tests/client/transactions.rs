//! Tests how a transaction commits when its coordinator refuses, redirects or loses answers.

use std::cell::Cell;
use std::time::Duration;

use felix_client::raw::transactions::{
    CacheWrite, NOT_FINALIZED, Stamp, TransactionAdd, TransactionAnswer, TransactionAppend,
    TransactionCommit, TransactionError, TransactionGot, TransactionInit, TransactionListed,
    TransactionListing,
};
use felix_client::raw::{List, RawAppended};
use felix_client::{Client, Condition, TransactionFailed, Transactions};
use felix_model::verify;
use felix_wire::Owner;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{Ask, Entry, Reply};

use super::fake::{Authority, FakeBroker, FakeStream, serving_calls};

const PRODUCER: u64 = 7;

fn stamp(end: u64) -> Option<Stamp> {
    Some(Stamp { generation: 1, end })
}

fn answer(error: Option<TransactionError>, end: u64) -> TransactionAnswer {
    TransactionAnswer {
        error: error.map_or(0, TransactionError::number),
        message: "why".into(),
        producer: PRODUCER,
        epoch: 0,
        stamp: stamp(end),
        errors: List::default(),
        throttle_ms: None,
    }
}

/// Each method expects one kind of call and answers it. `at` is the id's stamp afterwards.
struct Coordinator(FakeStream);

impl Coordinator {
    async fn init(&mut self, error: Option<TransactionError>, epoch: i16) -> TransactionInit {
        let (id, Ask::TransactionInit(init)) = self.0.call().await else {
            panic!("not an init")
        };
        let answer = TransactionAnswer {
            epoch,
            ..answer(error, 1)
        };
        self.0.reply(id, Reply::TransactionInit(answer)).await;
        init
    }

    /// Refuses a transaction in one request first, as a cluster does that is not finalized.
    async fn add(&mut self, error: Option<TransactionError>, at: u64) -> TransactionAdd {
        let mut call = self.0.call().await;
        if matches!(&call.1, Ask::TransactionCommit(commit) if commit.streams.is_some()) {
            let refusal = Failure::new(Code::InvalidRequest, "no").with_reason(NOT_FINALIZED);
            self.0.refuse(call.0, refusal).await;
            call = self.0.call().await;
        }
        let (id, Ask::TransactionAdd(add)) = call else {
            panic!("not an add")
        };
        self.0
            .reply(id, Reply::TransactionAdd(answer(error, at)))
            .await;
        add
    }

    async fn append(&mut self) -> TransactionAppend {
        let (id, Ask::TransactionAppend(append)) = self.0.call().await else {
            panic!("not an append")
        };
        let appended = RawAppended {
            base_offset: Some(0),
            append_time_ms: -1,
            start: 0,
            throttle_ms: 0,
            repeated: false,
        };
        self.0.reply(id, Reply::TransactionAppend(appended)).await;
        append
    }

    async fn end(&mut self, error: Option<TransactionError>, at: u64) -> TransactionCommit {
        let (id, Ask::TransactionCommit(end)) = self.0.call().await else {
            panic!("not an end")
        };
        self.0
            .reply(id, Reply::TransactionCommit(answer(error, at)))
            .await;
        end
    }

    async fn describe(&mut self, state: &str) {
        let (id, Ask::TransactionDescribe(describe)) = self.0.call().await else {
            panic!("not a describe")
        };
        let listing = TransactionListing {
            id: describe.id,
            producer: PRODUCER,
            epoch: 1,
            state: state.into(),
            timeout_ms: 1,
            started_ms: 0,
            participants: List::default(),
        };
        let transactions = List::build([listing]).unwrap();
        let listed = TransactionListed {
            transactions,
            more: false,
        };
        self.0.reply(id, Reply::TransactionDescribe(listed)).await;
    }

    async fn refuse(&mut self, code: Code) -> Ask {
        let (id, ask) = self.0.call().await;
        self.0.refuse(id, Failure::new(code, "no")).await;
        ask
    }

    /// Opens transaction 10 under a new id, and leaves the outcome of its commit unknown.
    async fn lose_commit(&mut self) {
        self.init(None, 0).await;
        self.add(None, 10).await;
        let lost = self.refuse(Code::LeadershipLost).await;
        assert!(matches!(lost, Ask::TransactionCommit(_)), "{lost:?}");
    }
}

/// Runs a client against a scripted coordinator, and returns the client's result.
async fn against<T>(
    work: impl AsyncFnOnce(Client) -> T,
    script: impl AsyncFnOnce(&mut Coordinator),
) -> T {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let serve = async {
        let mut coordinator = Coordinator(conn.line().await);
        script(&mut coordinator).await;
        coordinator
    };
    tokio::join!(Box::pin(work(client.clone())), Box::pin(serve)).0
}

/// Adds to a counter. Returns the error code, if any, and how often the body ran.
async fn count(transactions: Transactions) -> (Option<String>, u32) {
    let runs = Cell::new(0);
    let outcome = transactions.run(async |txn| {
        runs.set(runs.get() + 1);
        txn.add("totals", "k", 1)
    });
    let code = outcome.await.err().map(|failed| failed.code().to_owned());
    (code, runs.get())
}

fn failed(code: &str, runs: u32) -> (Option<String>, u32) {
    (Some(code.to_owned()), runs)
}

#[tokio::test]
async fn a_commit_is_one_request_with_its_records() {
    let work = async |client: Client| {
        for _ in 0..2 {
            let txn = client.transactions().begin();
            txn.publish_to("orders", 3, "a").unwrap();
            txn.add("totals", "k", 1).unwrap();
            txn.commit().await.unwrap();
        }
    };
    against(work, async |broker| {
        broker.init(None, 0).await;
        for (before, after, sequence) in [(1, 11, 0), (11, 21, 1)] {
            let commit = broker.end(None, after).await;
            assert_eq!((commit.stamp, commit.caches.len()), (stamp(before), 1));
            let write = commit.streams.unwrap().iter().next().unwrap();
            assert_eq!((write.stream.as_str(), write.shard), ("orders", 3));
            assert_eq!(verify(&write.batch).unwrap().base_sequence, sequence);
        }
    })
    .await;
}

#[tokio::test]
async fn one_request_is_repeated_until_it_is_known_to_have_arrived_and_then_only_asked_about() {
    let work = async |client: Client| count(client.transactions()).await;
    let outcome = against(work, async |broker| {
        broker.init(None, 0).await;
        broker.refuse(Code::LeadershipLost).await;
        broker.end(Some(TransactionError::Busy), 10).await;
        let repeat = broker.end(Some(TransactionError::StaleStamp), 11).await;
        assert_eq!((repeat.stamp, repeat.streams.is_some()), (stamp(1), true));
        let question = broker.end(None, 11).await;
        assert_eq!((question.stamp, question.streams), (stamp(11), None));
    });
    assert_eq!(outcome.await, (None, 1));
}

#[tokio::test]
async fn one_request_that_never_arrived_does_not_take_another_transaction_for_its_own() {
    let work = async |client: Client| count(client.transactions().attempts(1)).await;
    let outcome = against(work, async |broker| {
        broker.init(None, 0).await;
        broker.refuse(Code::Overloaded).await;
        broker.end(Some(TransactionError::Busy), 1).await;
        broker.end(Some(TransactionError::StaleStamp), 11).await;
        broker.init(None, 1).await;
    });
    assert_eq!(outcome.await, failed("transaction_aborted", 1));
}

#[tokio::test]
async fn a_lost_request_falls_back_to_steps_only_if_the_stamp_shows_that_it_never_arrived() {
    for has_arrived in [false, true] {
        let work = async |client: Client| count(client.transactions()).await;
        let outcome = against(work, async |broker| {
            broker.init(None, 0).await;
            broker.refuse(Code::LeadershipLost).await;
            let error = has_arrived.then_some(TransactionError::StaleStamp);
            assert_eq!(broker.add(error, 10).await.stamp, stamp(1));
            match has_arrived {
                true => drop(broker.init(None, 1).await),
                false => drop(broker.end(None, 11).await),
            }
        });
        let code = has_arrived.then(|| "outcome_unknown".to_owned());
        assert_eq!(outcome.await, (code, 1));
    }
}

#[tokio::test]
async fn a_second_commit_reuses_the_id_and_continues_its_sequence() {
    let work = async |client: Client| {
        for _ in 0..2 {
            let txn = client.transactions().begin();
            txn.publish_to("orders", 0, "a").unwrap();
            txn.publish_to("orders", 0, "b").unwrap();
            txn.commit().await.unwrap();
        }
    };
    against(work, async |broker| {
        let id = broker.init(None, 0).await.id;
        for (before, number, sequence) in [(1, 10, 0), (11, 20, 2)] {
            let add = broker.add(None, number).await;
            assert_eq!(
                (&add.id, add.checks_stamp, add.stamp),
                (&id, true, stamp(before))
            );
            let append = broker.append().await;
            let header = verify(&append.batch).unwrap();
            assert!(header.is_transactional());
            assert_eq!((header.base_sequence, header.records()), (sequence, 2));
            assert_eq!(append.number, stamp(number));
            assert_eq!(broker.end(None, number + 1).await.stamp, stamp(number));
        }
    })
    .await;
}

#[tokio::test]
async fn a_key_that_was_read_is_written_once_and_on_the_condition_of_its_version() {
    let work = async |client: Client| {
        let txn = client.transactions().begin();
        assert_eq!(txn.get("c", "k").await.unwrap().unwrap(), "old");
        txn.put("c", "k", "draft").unwrap();
        txn.put("c", "k", "new").unwrap();
        assert_eq!(txn.get("c", "k").await.unwrap().unwrap(), "new");
        txn.check("c", "lock", Condition::Absent).unwrap();
        txn.add("c", "k", 2).unwrap();
        txn.add("c", "k", 3).unwrap();
        txn.commit().await.unwrap();
        assert_eq!(txn.put("c", "k", "late"), Err(TransactionFailed::Ended));
    };
    against(work, async |broker| {
        let (id, _) = broker.0.call().await;
        let entry = Some(Entry {
            version: 4,
            expires_at_ms: 0,
            value: "old".into(),
        });
        broker
            .0
            .reply(
                id,
                Reply::TransactionGet(TransactionGot {
                    incarnation: 9,
                    entry,
                }),
            )
            .await;
        broker.init(None, 0).await;
        broker.add(None, 10).await;
        let writes = broker.end(None, 11).await.caches.iter();
        let writes = writes.map(|it| (it.kind, it.condition, it.version, it.value, it.delta));
        let expected = [
            (CacheWrite::PUT, CacheWrite::IF_VERSION, 4, "new".into(), 0),
            (CacheWrite::CHECK, CacheWrite::IF_ABSENT, 0, "".into(), 0),
            (CacheWrite::ADD, CacheWrite::ALWAYS, 0, "".into(), 5),
        ];
        assert_eq!(writes.collect::<Vec<_>>(), expected);
    })
    .await;
}

#[tokio::test]
async fn a_conflict_reruns_the_body_until_the_attempts_are_used_up() {
    let work = async |client: Client| count(client.transactions().attempts(2)).await;
    let outcome = against(work, async |broker| {
        broker.init(None, 0).await;
        broker.add(None, 10).await;
        broker.end(Some(TransactionError::Conflict), 11).await;
        broker.add(None, 20).await;
        broker
            .end(Some(TransactionError::ConditionFailed), 21)
            .await;
    });
    assert_eq!(outcome.await, failed("condition_failed", 2));
}

#[tokio::test]
async fn a_lost_claim_or_a_refused_write_does_not_rerun_the_body() {
    for error in [TransactionError::ClaimLost, TransactionError::WriteRefused] {
        let work = async |client: Client| count(client.transactions()).await;
        let outcome = against(work, async |broker| {
            broker.init(None, 0).await;
            broker.add(None, 10).await;
            broker.end(Some(error), 11).await;
        });
        assert_eq!(outcome.await, failed(error.word(), 1));
    }
}

#[tokio::test]
async fn a_commit_whose_answer_was_lost_is_asked_for_again_without_a_rerun() {
    let work = async |client: Client| count(client.transactions()).await;
    let outcome = against(work, async |broker| {
        broker.lose_commit().await;
        broker.end(Some(TransactionError::Busy), 10).await;
        broker.end(Some(TransactionError::StaleStamp), 11).await;
        assert_eq!(broker.end(None, 11).await.stamp, stamp(11));
    });
    assert_eq!(outcome.await, (None, 1));
}

#[tokio::test]
async fn a_coordinator_that_lost_the_transaction_is_not_asked_about_an_earlier_one() {
    let work = async |client: Client| count(client.transactions().id("fixed")).await;
    let outcome = against(work, async |broker| {
        broker.lose_commit().await;
        broker.end(Some(TransactionError::StaleStamp), 5).await;
        broker.init(None, 1).await;
    });
    assert_eq!(outcome.await, failed("outcome_unknown", 1));
}

#[tokio::test]
async fn fencing_after_a_lost_commit_reruns_the_body_only_if_the_coordinator_shows_the_abort() {
    for (state, expected) in [
        ("CompleteAbort", (None, 2)),
        ("Empty", failed("outcome_unknown", 1)),
    ] {
        let work = async |client: Client| count(client.transactions()).await;
        let outcome = against(work, async |broker| {
            broker.lose_commit().await;
            broker.end(Some(TransactionError::Fenced), 11).await;
            broker.describe(state).await;
            broker.init(Some(TransactionError::Fenced), 0).await;
            assert_eq!(broker.init(None, 2).await.producer, None);
            if state == "CompleteAbort" {
                assert_eq!(broker.add(None, 20).await.epoch, 2);
                broker.end(None, 21).await;
            }
        });
        assert_eq!(outcome.await, expected);
    }
}

#[tokio::test]
async fn a_takeover_after_a_failover_during_the_commit_leaves_the_outcome_unknown() {
    let work = async |client: Client| count(client.transactions().id("fixed")).await;
    let outcome = against(work, async |broker| {
        broker.init(None, 0).await;
        broker.add(None, 10).await;
        broker.refuse(Code::ShardUnavailable).await;
        broker.end(Some(TransactionError::Fenced), 12).await;
        broker.init(Some(TransactionError::Fenced), 0).await;
    });
    assert_eq!(outcome.await, failed("outcome_unknown", 1));
}

#[tokio::test]
async fn a_fixed_id_survives_a_timeout_and_the_body_runs_again() {
    let work = async |client: Client| count(client.transactions().id("fixed")).await;
    let outcome = against(work, async |broker| {
        broker.init(None, 0).await;
        broker.add(None, 10).await;
        broker.end(Some(TransactionError::Fenced), 11).await;
        assert_eq!(broker.init(None, 1).await.producer, Some(PRODUCER));
        broker.add(None, 20).await;
        broker.end(None, 21).await;
    });
    assert_eq!(outcome.await, (None, 2));
}

#[tokio::test]
async fn a_commit_that_is_never_answered_ends_as_outcome_unknown() {
    let broker = FakeBroker::start();
    let builder = broker.builder().request_timeout(Duration::from_secs(2));
    let (client, conn, _pipe) = broker.calling(builder).await;
    let serve = async {
        let mut broker = Coordinator(conn.line().await);
        broker.lose_commit().await;
        while matches!(broker.0.call().await, (_, Ask::TransactionCommit(_))) {}
        broker
    };
    let transactions = client.transactions().timeout(Duration::from_secs(2));
    let (outcome, _broker) = tokio::join!(count(transactions), serve);
    assert_eq!(outcome, failed("outcome_unknown", 1));
}

#[tokio::test]
async fn a_refused_append_aborts_and_the_next_commit_starts_a_new_epoch_at_sequence_0() {
    let work = async |client: Client| {
        let transactions = client.transactions();
        let publish = || transactions.run(async |txn| txn.publish_to("orders", 0, "a"));
        assert_eq!(publish().await.unwrap_err().code(), "limit_exceeded");
        publish().await.unwrap();
    };
    against(work, async |broker| {
        broker.init(None, 0).await;
        broker.add(None, 10).await;
        broker.refuse(Code::LimitExceeded).await;
        assert_eq!(broker.init(None, 1).await.producer, Some(PRODUCER));
        broker.add(None, 20).await;
        let header = verify(&broker.append().await.batch).unwrap();
        assert_eq!((header.producer_epoch, header.base_sequence), (1, 0));
        broker.end(None, 21).await;
    })
    .await;
}

#[tokio::test]
async fn a_failed_body_and_writes_over_the_limit_send_nothing() {
    let work = async |client: Client| {
        let transactions = client.transactions();
        let own = TransactionFailed::Conflict("the body's own error".to_owned());
        let outcome = transactions.run(async |txn| {
            txn.add("c", "k", 1)?;
            Err::<(), _>(own.clone())
        });
        assert_eq!(outcome.await, Err(own.clone()));
        let large = transactions.run(async |txn| txn.put("c", "k", vec![0; 1 << 20]));
        assert_eq!(large.await.unwrap_err().code(), "transaction_limit");
        count(transactions.id("last")).await
    };
    let outcome = against(work, async |broker| {
        assert_eq!(broker.init(None, 0).await.id.as_str(), "last");
        broker.add(None, 10).await;
        broker.end(None, 11).await;
    });
    assert_eq!(outcome.await, (None, 1));
}

#[tokio::test]
async fn after_one_redirect_calls_go_straight_to_the_coordinator() {
    let authority = Authority::new();
    let (one, two) = (authority.broker(), authority.broker());
    let (client, conn, _pipe) = one.calling(one.builder()).await;
    let serve = async {
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        let owner = Owner {
            node_id: "two".to_owned(),
            addr: Some(two.address()),
            generation: 2,
        };
        let mut refused = Refused::from(Failure::new(Code::NotLeader, "another leads it"));
        refused.owner = Some(Box::new(owner));
        line.refuse(id, refused).await;
        let there = two.accept().await;
        let pipe = there.welcome_with(&serving_calls()).await;
        let mut coordinator = Coordinator(there.line().await);
        coordinator.init(None, 0).await;
        coordinator.end(None, 11).await;
        (line, there, pipe, coordinator)
    };
    let (outcome, _open) = tokio::join!(count(client.transactions()), serve);
    assert_eq!(outcome, (None, 1));
}
