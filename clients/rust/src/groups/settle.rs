//! Acknowledges, rejects or otherwise settles claims in batches. Operations that queue up during one request are sent
//! in the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_wire::Code;
use felix_wire::extension::requests::{self as wire, FinishedJob};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{Claim, Group, Origin, Unsettled};
use crate::error::{CallFailed, SettleFailed};

/// The most claims to settle in one request.
const CLAIMS_PER_REQUEST: usize = 1_000;

/// The most bytes of results in one request. A larger result is sent alone.
const RESULT_BYTES_PER_REQUEST: usize = 2 << 20;

/// The ways to settle a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Settle {
    Ack,
    /// An acknowledgement with a result.
    Finish {
        keep_ms: Option<u64>,
    },
    Release,
    Nack(Duration),
    SetAside(String),
    Extend(Duration),
}

/// One delivery to settle, and the channel for the result.
#[derive(Debug)]
pub(super) struct Settlement {
    pub(super) claim: Claim,
    pub(super) origin: Origin,
    pub(super) settle: Settle,
    /// The result of a [`Settle::Finish`].
    pub(super) result: Option<Bytes>,
    pub(super) done: oneshot::Sender<Result<(), SettleFailed>>,
    /// Keeps the delivery counted as outstanding until the broker answers.
    pub(super) outstanding: Outstanding,
}

/// Queues the settlements of one shard, and counts the records that are delivered but not yet settled (outstanding).
#[derive(Debug, Default)]
pub(super) struct Settler {
    state: Mutex<SettleState>,
    work: Notify,
    /// Notified when `outstanding` or `unanswered` drops to zero.
    quieter: Notify,
}

// The public `Delivery` must stay unwind-safe, which a `parking_lot` mutex does not declare.
impl std::panic::RefUnwindSafe for Settler {}

#[derive(Debug, Default)]
struct SettleState {
    waiting: Vec<Settlement>,
    outstanding: usize,
    /// The number of operations that are queued or in flight.
    unanswered: usize,
    /// When the last claim lapses, including extensions. `None` before the first claim.
    lapses: Option<Instant>,
    /// The settler has stopped and refuses new operations.
    closed: bool,
}

/// Closes a settler on drop, however its task ends.
#[derive(Debug)]
struct Closing<'a>(&'a Settler);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.closed = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        for settlement in waiting {
            settlement.refuse();
        }
    }
}

impl Settlement {
    fn finished(&self) -> FinishedJob {
        let Claim { offset, attempts } = self.claim;
        FinishedJob {
            claim: wire::Claim { offset, attempts },
            result: self.result.clone(),
        }
    }

    /// Fails the operation with `stale_claim`.
    fn refuse(self) {
        let Claim { offset, attempts } = self.claim;
        let code = Code::StaleClaim.name().to_owned();
        let _ = self.done.send(Err(SettleFailed::Stale {
            offset,
            attempts,
            code,
        }));
    }
}

/// Counts a record as outstanding while it is being processed or settled.
#[derive(Debug)]
pub(super) struct Outstanding(Arc<Settler>);

impl Outstanding {
    pub(super) fn new(settler: &Arc<Settler>) -> Self {
        settler.lock().outstanding += 1;
        Self(Arc::clone(settler))
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.outstanding = state.outstanding.saturating_sub(1);
        let idle = state.outstanding == 0;
        drop(state);
        if idle {
            self.0.quieter.notify_one();
        }
    }
}

/// Settlements that can share a request.
struct SettleBatch {
    settle: Settle,
    origin: Origin,
    settlements: Vec<Settlement>,
}

impl Settler {
    /// Queues an operation for the next batch. Fails it at once if the settler is closed.
    pub(super) fn push(&self, settlement: Settlement) {
        let mut state = self.lock();
        if state.closed {
            drop(state);
            settlement.refuse();
            return;
        }
        state.waiting.push(settlement);
        state.unanswered += 1;
        drop(state);
        self.work.notify_one();
    }

    /// Records that a claim lasts until `lapses`.
    pub(super) fn lasts_until(&self, lapses: Instant) {
        let mut state = self.lock();
        state.lapses = state.lapses.max(Some(lapses));
    }

    /// Waits until every delivered record is settled, or until all claims have lapsed and all operations are answered.
    /// Then closes the settler. Cancel-safe.
    async fn finish(&self) {
        while let Some(lapses) = self.close_if_finished() {
            let quieter = self.quieter.notified();
            match lapses {
                Some(lapses) => drop(timeout_at(lapses, quieter).await),
                None => quieter.await,
            }
        }
    }

    /// If the settler's work is done, closes it and returns `None`. Otherwise returns `Some` with an optional deadline.
    /// The caller must check again at that deadline, or when `quieter` is notified.
    fn close_if_finished(&self) -> Option<Option<Instant>> {
        let mut state = self.lock();
        let lapses = state.lapses.filter(|lapses| *lapses > Instant::now());
        let lapsed = lapses.is_none() && state.unanswered == 0;
        state.closed |= state.outstanding == 0 || lapsed;
        (!state.closed).then_some(lapses)
    }

    /// Settles claims while `work` runs. Afterwards, continues until all remaining claims are settled or have lapsed.
    pub(super) async fn run_during(
        &self,
        group: &Group,
        shard: u32,
        consumer: &str,
        work: impl Future<Output = ()>,
    ) {
        let _closing = Closing(self);
        let finished = async {
            work.await;
            self.finish().await;
        };
        tokio::select! {
            () = self.run(group, shard, consumer) => {}
            () = finished => {}
        }
    }

    async fn run(&self, group: &Group, shard: u32, consumer: &str) {
        loop {
            self.work.notified().await;
            loop {
                let waiting = std::mem::take(&mut self.lock().waiting);
                if waiting.is_empty() {
                    break;
                }
                for SettleBatch {
                    settle,
                    origin,
                    settlements,
                } in by_kind(waiting)
                {
                    let group = group.pinned(origin);
                    for settlements in chunks(settlements) {
                        let count = settlements.len();
                        self.settle_all(&group, shard, consumer, &settle, settlements)
                            .await;
                        self.answered(count);
                    }
                }
            }
        }
    }

    async fn settle_all(
        &self,
        group: &Group,
        shard: u32,
        consumer: &str,
        settle: &Settle,
        settlements: Vec<Settlement>,
    ) {
        let claims: Vec<Claim> = settlements
            .iter()
            .map(|settlement| settlement.claim)
            .collect();
        let (worker, consumer) = (consumer, Some(consumer));
        let outcome = match settle {
            Settle::Finish { keep_ms } => {
                let jobs = settlements.iter().map(Settlement::finished).collect();
                let finished = group.finish(shard, jobs, *keep_ms, worker).await;
                let is_too_large = |it: &CallFailed| it.code() == Code::LimitExceeded.name();
                if settlements.len() > 1 && finished.as_ref().is_err_and(is_too_large) {
                    // One result that is over the limit must not cost the others theirs.
                    for one in settlements {
                        Box::pin(self.settle_all(group, shard, worker, settle, vec![one])).await;
                    }
                    return;
                }
                finished
            }
            Settle::Ack => group.ack(shard, &claims, consumer).await,
            Settle::Release => group.release(shard, &claims, consumer).await,
            Settle::Nack(delay) => group.nack(shard, &claims, *delay, consumer).await,
            Settle::SetAside(reason) => group.set_aside(shard, &claims, reason, consumer).await,
            Settle::Extend(by) => {
                let asked = Instant::now();
                let extended = group.extend(shard, &claims, *by, consumer).await;
                extended.map(|(_, unsettled)| {
                    let until = asked.checked_add(*by);
                    if let Some(until) = until.filter(|_| unsettled.len() < claims.len()) {
                        self.lasts_until(until);
                    }
                    unsettled
                })
            }
        };
        tell(settlements, outcome);
    }

    fn answered(&self, count: usize) {
        let mut state = self.lock();
        state.unanswered = state.unanswered.saturating_sub(count);
        let quieter = state.unanswered == 0;
        drop(state);
        if quieter {
            self.quieter.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, SettleState> {
        self.state.lock()
    }
}

/// Groups together the operations that can share a request, in order of first appearance.
fn by_kind(settlements: Vec<Settlement>) -> Vec<SettleBatch> {
    let mut kinds: Vec<SettleBatch> = Vec::new();
    for settlement in settlements {
        let mut known = kinds.iter_mut();
        match known
            .find(|batch| batch.settle == settlement.settle && batch.origin == settlement.origin)
        {
            Some(batch) => batch.settlements.push(settlement),
            None => kinds.push(SettleBatch {
                settle: settlement.settle.clone(),
                origin: settlement.origin,
                settlements: vec![settlement],
            }),
        }
    }
    kinds
}

fn chunks(settlements: Vec<Settlement>) -> Vec<Vec<Settlement>> {
    let mut chunks: Vec<Vec<Settlement>> = Vec::new();
    let mut bytes = 0;
    for settlement in settlements {
        let size = settlement.result.as_ref().map_or(0, Bytes::len);
        bytes += size;
        match chunks.last_mut() {
            Some(last) if last.len() < CLAIMS_PER_REQUEST && bytes <= RESULT_BYTES_PER_REQUEST => {
                last.push(settlement);
            }
            _ => {
                chunks.push(vec![settlement]);
                bytes = size;
            }
        }
    }
    chunks
}

fn tell(settlements: Vec<Settlement>, outcome: Result<Vec<Unsettled>, CallFailed>) {
    let unsettled = match outcome {
        Ok(unsettled) => unsettled,
        Err(failed) => {
            tracing::warn!(%failed, records = settlements.len(), "cannot settle a batch of records");
            for settlement in settlements {
                let _ = settlement.done.send(Err(failed.clone().into()));
            }
            return;
        }
    };
    let stale: HashMap<(u64, u32), String> = unsettled
        .into_iter()
        .map(|it| ((it.claim.offset, it.claim.attempts), it.code))
        .collect();
    for settlement in settlements {
        let Claim { offset, attempts } = settlement.claim;
        let settled = match stale.get(&(offset, attempts)).cloned() {
            None => Ok(()),
            Some(code) => Err(SettleFailed::Stale {
                offset,
                attempts,
                code,
            }),
        };
        // The caller may have dropped the receiver.
        let _ = settlement.done.send(settled);
        drop(settlement.outstanding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settlement(
        settler: &Arc<Settler>,
        offset: u64,
        settle: Settle,
    ) -> (Settlement, oneshot::Receiver<Result<(), SettleFailed>>) {
        let (done, told) = oneshot::channel();
        let claim = Claim {
            offset,
            attempts: 1,
        };
        let outstanding = Outstanding::new(settler);
        let settlement = Settlement {
            claim,
            origin: Origin::default(),
            settle,
            result: None,
            done,
            outstanding,
        };
        (settlement, told)
    }

    #[test]
    fn operations_of_the_same_kind_share_a_request() {
        let settler = Arc::new(Settler::default());
        let nack = Settle::Nack(Duration::from_secs(1));
        let kinds = [Settle::Ack, nack.clone(), Settle::Ack];
        let settlements = kinds.into_iter().enumerate();
        let settlements =
            settlements.map(|(offset, settle)| settlement(&settler, offset as u64, settle).0);
        let kinds: Vec<_> = by_kind(settlements.collect())
            .into_iter()
            .map(
                |SettleBatch {
                     settle,
                     settlements,
                     ..
                 }| {
                    (
                        settle,
                        settlements
                            .iter()
                            .map(|settlement| settlement.claim.offset)
                            .collect(),
                    )
                },
            )
            .collect();
        assert_eq!(kinds, [(Settle::Ack, vec![0, 2]), (nack, vec![1])]);
    }

    #[test]
    fn a_stale_claim_does_not_fail_the_rest_of_its_batch() {
        let settler = Arc::new(Settler::default());
        let (first, mut told_first) = settlement(&settler, 1, Settle::Ack);
        let (second, mut told_second) = settlement(&settler, 2, Settle::Ack);
        let unsettled = Unsettled {
            claim: second.claim,
            code: "stale_claim".to_owned(),
        };
        tell(vec![first, second], Ok(vec![unsettled]));
        assert_eq!(told_first.try_recv(), Ok(Ok(())));
        let failed = told_second.try_recv().unwrap().unwrap_err();
        assert_eq!(failed.code(), "stale_claim");
        assert_eq!(settler.lock().outstanding, 0);
    }

    #[test]
    fn a_closed_settler_fails_queued_and_new_operations_at_once() {
        let settler = Arc::new(Settler::default());
        let closing = Closing(&settler);
        let (before, mut told_before) = settlement(&settler, 1, Settle::Ack);
        settler.push(before);
        drop(closing);
        let (after, mut told_after) = settlement(&settler, 2, Settle::Ack);
        settler.push(after);
        for told in [&mut told_before, &mut told_after] {
            let failed = told.try_recv().unwrap().unwrap_err();
            assert_eq!(failed.code(), "stale_claim");
        }
        assert_eq!(Arc::strong_count(&settler), 1);
    }

    #[test]
    fn a_large_batch_goes_in_several_requests() {
        let settler = Arc::new(Settler::default());
        let settlements = (0..2_500).map(|offset| settlement(&settler, offset, Settle::Ack).0);
        let sizes: Vec<usize> = chunks(settlements.collect()).iter().map(Vec::len).collect();
        assert_eq!(sizes, [1_000, 1_000, 500]);
    }

    #[test]
    fn large_results_go_in_several_requests() {
        let settler = Arc::new(Settler::default());
        let settlements = [3 << 20, 1 << 20, 1 << 20, 1].map(|bytes| Settlement {
            result: Some(vec![0; bytes].into()),
            ..settlement(&settler, 0, Settle::Finish { keep_ms: None }).0
        });
        let sizes: Vec<usize> = chunks(settlements.into()).iter().map(Vec::len).collect();
        assert_eq!(sizes, [1, 2, 1]);
    }
}
