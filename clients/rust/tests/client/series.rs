//! Tests how the client numbers and repeats its writes to caches and counters.

use std::time::Duration;

use felix_client::{CacheFailed, Condition, Retry};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{CacheStored, Reply, SERIES_UNKNOWN, WriteNumber};

use super::fake::{FakeBroker, FakeStream};

/// Reads the next write, and returns its correlation id and number.
async fn next_write(line: &mut FakeStream) -> (u64, Option<WriteNumber>) {
    let (id, mut ask) = line.call().await;
    (id, ask.number_mut().unwrap().take())
}

/// Answers the next write as a stored put, and returns its number.
async fn store(line: &mut FakeStream) -> Option<WriteNumber> {
    let (id, number) = next_write(line).await;
    line.reply(id, Reply::CachePut(CacheStored { version: 9 }))
        .await;
    number
}

fn series_unknown(fresh_sequence: u64) -> Refused {
    let failure = Failure::new(Code::Unacknowledged, "forgotten").with_reason(SERIES_UNKNOWN);
    Refused {
        number: Some(fresh_sequence),
        ..failure.into()
    }
}

/// The error of a conditional put whose first answer is lost, and whose repeat gets `refusal`.
async fn refused_after_a_lost_answer(refusal: Refused) -> CacheFailed {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        line.call().await;
        line.reset();
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        line.refuse(id, refusal).await;
        line
    };
    let (failed, _line) = tokio::join!(cache.put_if("a", "b", Condition::Absent, None), answer);
    failed.unwrap_err()
}

#[tokio::test]
async fn a_write_is_repeated_with_its_number_until_it_is_answered() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let first = next_write(&mut line).await.1.unwrap();
        line.reset();
        let mut line = conn.line().await;
        let (id, second) = next_write(&mut line).await;
        line.refuse(id, Failure::new(Code::LeadershipLost, "lost"))
            .await;
        let third = store(&mut line).await;
        let attempt = |repeats| Some(WriteNumber { repeats, ..first });
        assert_eq!((first.repeats, second, third), (0, attempt(1), attempt(2)));
        line
    };
    let (stored, _line) = tokio::join!(cache.put("a", "b"), answer);
    assert_eq!(stored.unwrap(), Some(9));
}

#[tokio::test]
async fn writes_in_flight_have_their_own_slots_and_later_writes_reuse_them() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let mut numbers = Vec::new();
        for _ in 0..3 {
            numbers.push(store(&mut line).await.unwrap());
        }
        (numbers, line)
    };
    let ask = async {
        tokio::try_join!(cache.put("a", "1"), cache.put("b", "2")).unwrap();
        cache.put("a", "3").await.unwrap();
    };
    let ((), (numbers, _line)) = tokio::join!(ask, answer);
    assert_eq!((numbers[0].slot, numbers[1].slot), (0, 1));
    let earlier = &numbers[usize::from(numbers[2].slot)];
    assert!(numbers[2].slot < 2 && numbers[2].sequence > earlier.sequence);
    assert_eq!(numbers[2].series, earlier.series);
}

#[tokio::test]
async fn each_client_has_its_own_series() {
    let mut series = Vec::new();
    for _ in 0..2 {
        let broker = FakeBroker::start();
        let (client, conn, _pipe) = broker.calling(broker.builder()).await;
        let cache = client.cache("c").unwrap();
        let answer = async {
            let mut line = conn.line().await;
            (store(&mut line).await.unwrap(), line)
        };
        let (_, (number, _line)) = tokio::join!(cache.put("a", "b"), answer);
        series.push(number.series);
    }
    assert_ne!(series[0], series[1]);
}

#[tokio::test]
async fn a_failed_condition_of_a_repeat_is_the_writes_answer() {
    let failed = refused_after_a_lost_answer(Refused::version_mismatch("a", Some(42))).await;
    let current_version = Some(42);
    assert_eq!(failed, CacheFailed::VersionMismatch { current_version });
}

#[tokio::test]
async fn any_other_refusal_of_a_repeat_leaves_the_outcome_unknown() {
    let refusals =
        [Code::Forbidden, Code::FeatureNotEnabled].map(|code| Failure::new(code, "no").into());
    for refusal in refusals.into_iter().chain([series_unknown(7)]) {
        let failed = refused_after_a_lost_answer(refusal).await;
        assert_eq!(failed.retry(), Retry::OutcomeUnknown, "{failed}");
    }
}

#[tokio::test]
async fn a_refused_first_attempt_gets_a_new_series_on_the_shards_clock_and_then_no_number() {
    const FAR_AHEAD: u64 = 1 << 60;
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let cache = client.cache("c").unwrap();
    let answer = async {
        let mut line = conn.line().await;
        let mut numbers = Vec::new();
        for _ in 0..2 {
            let (id, number) = next_write(&mut line).await;
            line.refuse(id, series_unknown(FAR_AHEAD)).await;
            numbers.push(number.unwrap());
        }
        assert_ne!(numbers[0].series, numbers[1].series);
        assert!(numbers[0].sequence < FAR_AHEAD && numbers[1].sequence >= FAR_AHEAD);
        assert_eq!(store(&mut line).await, None);
        line
    };
    let (stored, _line) = tokio::join!(cache.put("a", "b"), answer);
    assert_eq!(stored.unwrap(), Some(9));
}

#[tokio::test]
async fn a_client_that_connected_before_an_upgrade_was_finalized_starts_to_number_its_writes() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling_without_series().await;
    let cache = client.cache("c").unwrap();
    let opening = async {
        let mut line = conn.line().await;
        assert_eq!(store(&mut line).await, None);
        line
    };
    let (_, mut line) = tokio::join!(cache.put("a", "b"), opening);
    // In steps, so that the connection does not fall idle.
    for _ in 0..10 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
        tokio::join!(cache.put("a", "b"), store(&mut line))
            .0
            .unwrap();
    }
    let _probe = conn.line().await;
    while tokio::join!(cache.put("a", "b"), store(&mut line))
        .1
        .is_none()
    {}
}
