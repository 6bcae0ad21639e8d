//! A record that a worker is working on. Its claim is renewed until it is settled or dropped.

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use felix_wire::Code;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::assignment::ShardGuard;
use super::delivery::Acks;
use super::retry::{AfterFailure, settled, shortened};
use super::worker::{PAUSE, WorkerOptions};
use super::{Claim, Group, GroupRecord, Origin};
use crate::error::{Retry, SettleFailed};
use crate::queues::Queue;

/// The longest time between renewals of a claim. It must stay short: after a failover, a shared group drops any claim
/// that is not renewed within 15 s.
const RENEWAL_MAX: Duration = Duration::from_secs(5);

/// One attempt at one record. If it is dropped unsettled, the record is redelivered when its claim lapses.
///
/// Settling fails with [`SettleFailed::Stale`] if the record has since gone to another worker. If the broker is
/// unreachable, settling is retried for up to one claim duration.
#[derive(Debug)]
pub struct Job {
    record: GroupRecord,
    claim: Claim,
    worker: Arc<WorkerOptions>,
    renewal: JoinHandle<()>,
    acks: Arc<Acks>,
    /// Set if the job's acknowledgement carries a result.
    pub(super) result: Option<JobResult>,
    _shard: Arc<ShardGuard>,
}

/// What a queue's handler has returned.
#[derive(Clone, Debug)]
pub(crate) struct JobResult {
    pub(crate) value: Option<Bytes>,
    pub(crate) keep_ms: Option<u64>,
}

impl Job {
    pub(super) fn new(
        record: GroupRecord,
        worker: Arc<WorkerOptions>,
        shard: Arc<ShardGuard>,
        acks: Arc<Acks>,
    ) -> Self {
        let offset = record.offset;
        let attempts = record.attempts;
        let claim = Claim { offset, attempts };
        let renewal = tokio::spawn(renew(
            Arc::clone(&worker),
            record.origin,
            record.shard,
            claim,
            None,
        ));
        Self {
            record,
            claim,
            worker,
            renewal,
            acks,
            result: None,
            _shard: shard,
        }
    }

    /// Acknowledges the record, so that it is not delivered again. Concurrent acknowledgements share a request.
    pub async fn ack(mut self) -> Result<(), SettleFailed> {
        let Some(result) = self.result.take() else {
            return self.settle(|| self.acks.ack(&self.record)).await;
        };
        // The work is done, so keep the claim while the result waits, as it does for a quota.
        let mut renewal = pin!(async {
            sleep(PAUSE.min(self.worker.visibility / 3)).await;
            let (worker, now) = (Arc::clone(&self.worker), Some(Instant::now()));
            Box::pin(renew(worker, self.origin, self.shard, self.claim, now)).await;
        });
        let mut finishing = pin!(self.finish(result));
        tokio::select! {
            biased;
            finished = &mut finishing => finished,
            () = &mut renewal => finishing.await,
        }
    }

    /// Retries for as long as the broker is only overloaded. If it refuses the result, the job ends with a problem instead.
    async fn finish(&self, mut result: JobResult) -> Result<(), SettleFailed> {
        let mut may_replace = result.value.is_some();
        loop {
            let finish = || self.acks.finish(&self.record, result.clone());
            match self.settle(finish).await {
                Err(SettleFailed::Call(failed)) if failed.code() == Code::Overloaded.name() => {}
                Err(SettleFailed::Call(failed))
                    if may_replace && failed.code() == Code::LimitExceeded.name() =>
                {
                    let problem = format!("the broker refused to store it: {failed}");
                    result.value = Some(Queue::problem_result(&problem));
                    may_replace = false;
                }
                finished => return finished,
            }
            sleep(PAUSE).await;
        }
    }

    /// Reports that the attempt failed. The group's retry policy decides whether the record is retried or becomes a
    /// dead letter.
    pub async fn fail(self, reason: &str) -> Result<AfterFailure, SettleFailed> {
        self.fail_with_delay(reason, None).await
    }

    /// Like [`fail`](Self::fail), but the given delay is used instead of the retry policy's backoff.
    pub async fn fail_with_delay(
        self,
        reason: &str,
        delay: Option<Duration>,
    ) -> Result<AfterFailure, SettleFailed> {
        let (group, name) = self.holder();
        self.settle(|| group.fail(self.shard, self.claim, reason, delay, Some(name)))
            .await
    }

    /// Returns the record for immediate redelivery. This delivery does not count towards the attempt limit.
    pub async fn release(self) -> Result<(), SettleFailed> {
        let (group, name) = self.holder();
        self.settle(|| async {
            settled(group.release(self.shard, &[self.claim], Some(name)).await?)
        })
        .await
    }

    /// Makes the record a dead letter at once. Use this when retrying cannot help.
    pub async fn set_aside(self, reason: &str) -> Result<(), SettleFailed> {
        let (group, name) = self.holder();
        let reason = &shortened(reason);
        self.settle(|| async {
            settled(
                group
                    .set_aside(self.shard, &[self.claim], reason, Some(name))
                    .await?,
            )
        })
        .await
    }

    /// Returns the group handle, [pinned](Group::pinned) to the stream that delivered this job, and the worker's name.
    fn holder(&self) -> (Group, &str) {
        (self.worker.group.pinned(self.origin), &self.worker.name)
    }

    /// Keeps renewals from ending the claim earlier than `visibility` from now.
    pub(super) fn hold_for(&mut self, visibility: Duration) {
        let until = Instant::now() + visibility.min(WorkerOptions::VISIBILITY_MAX);
        let worker = Arc::clone(&self.worker);
        let renewal = renew(worker, self.origin, self.shard, self.claim, Some(until));
        std::mem::replace(&mut self.renewal, tokio::spawn(renewal)).abort();
    }

    /// Ready once a renewal has found that the claim is gone. Do not call it again after that.
    pub(super) fn poll_lost(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.renewal).poll(context).map(drop)
    }

    async fn settle<T, F>(&self, call: impl Fn() -> F) -> Result<T, SettleFailed>
    where
        F: Future<Output = Result<T, SettleFailed>>,
    {
        // Stop renewing first. A renewal that reached the broker after the job was reported as failed would claim the
        // record again.
        self.renewal.abort();
        let deadline = Instant::now() + self.worker.visibility;
        loop {
            match call().await {
                Err(SettleFailed::Call(failed))
                    if failed.retry() != Retry::Fatal && Instant::now() < deadline => {}
                settled => return settled,
            }
            sleep(PAUSE).await;
        }
    }
}

/// Renews a claim at least three times per claim duration, so that one lost renewal does not let it expire. Returns when
/// the claim is gone.
async fn renew(
    worker: Arc<WorkerOptions>,
    origin: Origin,
    shard: u32,
    claim: Claim,
    held_until: Option<Instant>,
) {
    let WorkerOptions {
        group,
        name,
        visibility,
        ..
    } = &*worker;
    // The call that set `held_until` may have shortened the claim, so renew it soon.
    let mut pause = held_until.map_or(*visibility / 3, |_| PAUSE.min(*visibility / 3));
    loop {
        sleep(pause.min(RENEWAL_MAX)).await;
        // Box the call to keep this task small. Most jobs end before their first renewal, so they never pay for the
        // allocation.
        let extended = Box::pin(async {
            let group = group.pinned(origin);
            let held = held_until.map(|until| until.saturating_duration_since(Instant::now()));
            let lasting = held.unwrap_or_default().max(*visibility);
            group.extend(shard, &[claim], lasting, Some(name)).await
        });
        pause = match extended.await {
            Ok((granted, stale)) if stale.is_empty() => granted / 3,
            // The claim is gone. Either the handler's transaction acknowledged the record, or that transaction will
            // report the lost claim.
            Ok(_) if worker.handler_acks => return,
            Ok(_) => return tracing::warn!(shard, claim.offset, "a running job lost its claim"),
            Err(failed) => {
                tracing::debug!(%failed, shard, claim.offset, "cannot renew a job's claim");
                PAUSE
            }
        };
    }
}

impl Deref for Job {
    type Target = GroupRecord;

    fn deref(&self) -> &GroupRecord {
        &self.record
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}
