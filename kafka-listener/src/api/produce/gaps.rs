//! Keeps a producer's sequence numbers free of gaps while a partition changes its leader.
//!
//! A batch that was sent to the old leader is redirected, so a later batch sent straight to the new leader could
//! overtake it. After the routing changes, new batches therefore wait until the earlier ones are answered.
//!
//! During a failover, batch A can fail with an unknown outcome and still be appended. The next batch, B, may reach the
//! new leader first and be refused as out of order. librdkafka takes that as proof that A was not appended, and resends
//! A under a new producer epoch, so A is stored twice. The listener therefore gives B a retriable error instead, which
//! makes librdkafka resend both batches with their old sequence numbers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::wire::codes::{
    KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER,
    OUT_OF_ORDER_SEQUENCE_NUMBER, REQUEST_TIMED_OUT, THROTTLING_QUOTA_EXCEEDED,
};

/// How many batches can be in flight behind a failed one. An idempotent producer has at most five in flight for each
/// partition, so any further out-of-order error is a real gap.
const BATCHES_BEHIND: u8 = 4;

/// Identifies a partition by its topic's `number` and its index.
pub(super) type PartitionId = (u64, i32);

/// Tracks one connection's produce requests in flight, and their recent failures.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// Each request holds a read lock until its failures are recorded.
    in_flight: RwLock<()>,
    /// The catalogue revision that was used to route the requests in flight.
    routed_by: AtomicU64,
    /// For each partition, how many more out-of-order errors to attribute to an earlier failure and make retriable.
    explained: Mutex<HashMap<PartitionId, u8>>,
}

impl Gaps {
    /// Registers a request. If the requests in flight were routed with another catalogue revision, waits for them
    /// first. Call this in request order.
    pub(super) async fn begin(&self, revision: u64) -> RwLockReadGuard<'_, ()> {
        if self.routed_by.swap(revision, Ordering::Relaxed) != revision {
            drop(self.in_flight.write().await);
        }
        self.in_flight.read().await
    }

    /// Records a request's errors. An out-of-order error that follows an earlier failure becomes retriable.
    pub(super) async fn end(
        &self,
        request: RwLockReadGuard<'_, ()>,
        errors: Vec<(PartitionId, &mut i16)>,
    ) {
        let mut gaps = Vec::new();
        for (partition, error) in errors {
            match *error {
                LEADER_NOT_AVAILABLE
                | NOT_LEADER_OR_FOLLOWER
                | REQUEST_TIMED_OUT
                | THROTTLING_QUOTA_EXCEEDED
                | KAFKA_STORAGE_ERROR => {
                    self.explained.lock().insert(partition, BATCHES_BEHIND);
                }
                OUT_OF_ORDER_SEQUENCE_NUMBER => gaps.push((partition, error)),
                _ => {}
            }
        }
        drop(request);
        if gaps.is_empty() {
            return;
        }
        // Wait for the other requests in flight, because an earlier one may not have recorded its failure yet.
        drop(self.in_flight.write().await);
        for (partition, error) in gaps {
            if let Some(left @ 1..) = self.explained.lock().get_mut(&partition) {
                *left -= 1;
                *error = NOT_LEADER_OR_FOLLOWER;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    async fn answer(gaps: &Gaps, partition: i32, mut error: i16) -> i16 {
        let request = gaps.begin(1).await;
        gaps.end(request, vec![((1, partition), &mut error)]).await;
        error
    }

    #[tokio::test]
    async fn a_gap_is_retriable_when_the_batch_before_it_fails_even_later() {
        let gaps = Gaps::default();
        let (earlier, mut timed_out) = (gaps.begin(1).await, REQUEST_TIMED_OUT);
        let (error, ()) = tokio::join!(
            answer(&gaps, 0, OUT_OF_ORDER_SEQUENCE_NUMBER),
            gaps.end(earlier, vec![((1, 0), &mut timed_out)]),
        );
        assert_eq!(error, NOT_LEADER_OR_FOLLOWER);
    }

    #[tokio::test]
    async fn a_request_with_newer_routes_does_not_overtake_those_in_flight() {
        let gaps = Gaps::default();
        let earlier = (gaps.begin(1).await, gaps.begin(1).await);
        let mut later = std::pin::pin!(gaps.begin(2));
        assert!(later.as_mut().now_or_never().is_none());
        drop(earlier);
        assert!(later.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_gap_that_lasts_or_is_on_another_partition_is_reported() {
        let gaps = Gaps::default();
        answer(&gaps, 0, REQUEST_TIMED_OUT).await;
        let mut errors = Vec::new();
        for partition in [1, 0, 0, 0, 0, 0] {
            errors.push(answer(&gaps, partition, OUT_OF_ORDER_SEQUENCE_NUMBER).await);
        }
        assert_eq!(errors, [45, 6, 6, 6, 6, 45]);
    }
}
