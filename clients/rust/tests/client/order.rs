//! Tests that one client's calls on a key keep their order.

use std::pin::pin;
use std::task::{Context, Waker};

use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{
    Ask, CacheGot, CacheStored, EarlierWrite, Entry, OUT_OF_TURN, Reply, WriteNumber,
};

use super::fake::{FakeBroker, FakeStream};

/// Reads the next write, and returns its correlation id, its number and the write that it follows.
async fn next_write(line: &mut FakeStream) -> (u64, WriteNumber, Option<EarlierWrite>) {
    let (id, mut ask) = line.call().await;
    let number = ask.number_mut().unwrap().take().unwrap();
    (id, number, ask.follows_mut().unwrap().take())
}

fn earlier(number: &WriteNumber) -> EarlierWrite {
    EarlierWrite {
        slot: number.slot,
        sequence: number.sequence,
    }
}

fn stored(version: u64) -> Reply {
    Reply::CachePut(CacheStored { version })
}

fn got(version: u64) -> Reply {
    let entry = Some(Entry {
        version,
        expires_at_ms: 0,
        value: "v".into(),
    });
    Reply::CacheGet(CacheGot { entry })
}

fn unavailable() -> Failure {
    Failure::new(Code::ShardUnavailable, "moving")
}

#[tokio::test]
async fn writes_to_one_key_are_sent_together_and_repeated_in_order() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (first_id, first, _) = next_write(&mut line).await;
        let (second_id, second, follows) = next_write(&mut line).await;
        assert_eq!(follows, Some(earlier(&first)));
        line.refuse(first_id, unavailable()).await;
        line.refuse(second_id, unavailable().with_reason(OUT_OF_TURN))
            .await;
        for (version, expected) in [(1, first), (2, second)] {
            let (id, number, _) = next_write(&mut line).await;
            assert_eq!(number, expected);
            line.reply(id, stored(version)).await;
        }
        line
    };
    let (first, second, _line) = tokio::join!(cache.put("k", "1"), cache.put("k", "2"), answer);
    assert_eq!((first, second), (Ok(Some(1)), Ok(Some(2))));
}

#[tokio::test]
async fn an_older_broker_gets_the_writes_to_one_key_one_at_a_time() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (first_id, ..) = next_write(&mut line).await;
        let (second_id, second, _) = next_write(&mut line).await;
        let unknown_flag = Failure::new(Code::InvalidRequest, "flags").with_reason("malformed");
        line.refuse(second_id, unknown_flag).await;
        line.reply(first_id, stored(1)).await;
        let (id, number, follows) = next_write(&mut line).await;
        assert_eq!((number, follows), (second, None));
        line.reply(id, stored(2)).await;
        line
    };
    let (first, second, _line) = tokio::join!(cache.put("k", "1"), cache.put("k", "2"), answer);
    assert_eq!((first, second), (Ok(Some(1)), Ok(Some(2))));
}

#[tokio::test]
async fn a_read_is_made_again_if_an_earlier_one_is_repeated() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let (first, second) = (line.call().await.0, line.call().await.0);
        line.reply(second, got(1)).await;
        line.refuse(first, unavailable()).await;
        for version in [2, 3] {
            let (id, _) = line.call().await;
            line.reply(id, got(version)).await;
        }
        line
    };
    let (first, second, _line) = tokio::join!(cache.get("k"), cache.get("k"), answer);
    let versions = [first, second].map(|read| read.unwrap().unwrap().version);
    assert_eq!(versions, [Some(2), Some(3)]);
}

#[tokio::test]
async fn a_cancelled_write_is_fenced_before_the_next_call_on_its_key() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let (mut line, cancelled) = tokio::select! {
        put = cache.put("k", "late") => panic!("nothing was answered: {put:?}"),
        sent = async {
            let mut line = conn.line().await;
            let (_, number, _) = next_write(&mut line).await;
            (line, number)
        } => sent,
    };
    let answer = async {
        let (id, fence, _) = next_write(&mut line).await;
        assert_eq!(
            (fence.series, fence.slot),
            (cancelled.series, cancelled.slot)
        );
        assert!(fence.sequence > cancelled.sequence && fence.repeats > 0);
        line.refuse(id, Refused::version_mismatch("k", None)).await;
        let (id, ask) = line.call().await;
        assert!(matches!(ask, Ask::CacheGet(_)), "{ask:?}");
        line.reply(id, got(1)).await;
    };
    tokio::join!(cache.get("k"), answer).0.unwrap();
}

#[tokio::test]
async fn a_call_that_is_no_longer_polled_delays_no_later_one() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let mut neglected = pin!(cache.get("k"));
    let mut cx = Context::from_waker(Waker::noop());
    assert!(neglected.as_mut().poll(&mut cx).is_pending());
    let answer = async {
        let mut line = conn.line().await;
        for reply in [got(1), stored(2)] {
            let (id, _) = line.call().await;
            line.reply(id, reply).await;
        }
        line
    };
    let (put, _line) = tokio::join!(cache.put("k", "v"), answer);
    assert_eq!(put, Ok(Some(2)));
    assert_eq!(neglected.await.unwrap().unwrap().version, Some(1));
}
