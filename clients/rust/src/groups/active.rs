//! A job whose handler is running. The handler, its transactions and the worker share it, and the first of them to
//! settle it wins.

use std::collections::HashMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use felix_wire::Code;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};

use super::consumer::is_set;
use super::contention::Contention;
use super::retry::settled;
use super::time_limit::Stopwatch;
use super::warnings::Warnings;
use super::{AfterFailure, Claim, Group, GroupRecord, Job, JobResult, Origin};
use crate::error::SettleFailed;
use crate::queues::Queue;

/// The job that a [`JobRunner`](crate::JobRunner) passes to a handler. Cheap to clone.
///
/// The worker settles the job when the handler returns, unless the handler has settled it already. Once the job is
/// settled or [cancelled](Self::is_cancelled), every further call fails with [`SettleFailed::Stale`].
#[derive(Clone, Debug)]
pub struct ActiveJob(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    id: u64,
    record: GroupRecord,
    served: Arc<Served>,
    slot: Weak<Slot>,
    state: Mutex<ActiveState>,
}

#[derive(Debug, Default)]
struct ActiveState {
    /// `None` once the job is settled, or is being settled.
    job: Option<Job>,
    cancelled_by: Option<Cancelled>,
    stopwatch: Stopwatch,
    has_conflicted: bool,
    /// Whether a transaction acknowledges the job. Its commit then ends the claim, or reports that the claim was lost.
    is_in_transaction: bool,
    /// The job's transaction met a conflict, and has not begun to run again.
    awaits_rerun: bool,
    rerun_turn: Option<OwnedSemaphorePermit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cancelled {
    TimeLimit,
    Shutdown,
    /// The job itself was cancelled.
    Request,
    ClaimLost,
}

/// One of a worker's slots, of which it has as many as its concurrency. Made by [`ActiveJob::keep_slot`].
#[derive(Clone, Debug)]
pub struct JobSlot(Arc<Slot>);

#[derive(Debug)]
struct Slot {
    job: ActiveJob,
    _taken: TakenSlot,
}

/// Counts against the worker's concurrency until it is dropped.
#[derive(Debug)]
pub(super) struct TakenSlot(Arc<Served>);

/// A group that a worker serves, and its running jobs.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) group: Group,
    /// Set if the group runs the jobs of a queue.
    pub(super) queue: Option<Queue>,
    /// Whether each handler acknowledges its own job, in a transaction.
    pub(super) handler_acks: bool,
    /// The name under which the worker holds its claims.
    pub(super) worker: String,
    pub(super) visibility: Duration,
    pub(super) warnings: Warnings,
    pub(super) stopping: watch::Sender<bool>,
    pub(super) contention: Contention,
    pub(super) slots_taken: AtomicUsize,
    pub(super) slot_freed: Arc<Notify>,
}

/// What is left for the worker to do when an attempt ends.
#[derive(Debug)]
pub(super) enum Remaining {
    /// The handler has settled the job.
    Nothing,
    Unsettled(Job),
    /// The job's last transaction met a conflict, so a failure is not the job's fault.
    Conflicted(Job),
}

/// The jobs that hold a slot in one of a client's workers.
#[derive(Debug, Default)]
pub(crate) struct ActiveJobs(Mutex<HashMap<DeliveryId, Weak<Shared>>>);

#[derive(Debug, PartialEq, Eq, Hash)]
struct DeliveryId {
    group: u32,
    incarnation: u64,
    shard: u32,
    offset: u64,
    attempts: u32,
}

impl Group {
    /// Returns the job with this claim, if a handler of this group is running it on this client. A worker's claims can
    /// be settled only through their job.
    #[must_use]
    pub fn active_job(&self, origin: Origin, shard: u32, claim: Claim) -> Option<ActiveJob> {
        let delivery = DeliveryId::new(origin, shard, claim);
        let jobs = self.client.inner.active_jobs.0.lock();
        let found = jobs.get(&delivery).cloned();
        drop(jobs);
        let job = ActiveJob(found?.upgrade()?);
        (origin.group == self.fingerprint()).then_some(job)
    }
}

impl ActiveJob {
    /// A number that no other attempt of the same worker has.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The group that delivered the job.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.0.served.group
    }

    /// The name of the job's stream.
    #[must_use]
    pub fn stream(&self) -> &str {
        self.group().names.stream()
    }

    /// Whether the time limit, the grace period, a lost claim or the cancellation of a queue's job has ended this attempt.
    /// The worker then drops the handler's future, so only work on other threads needs to look.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.state.lock().cancelled_by.is_some()
    }

    /// Whether the worker is stopping, so that its [grace period](crate::JobRunner::grace) has begun. A handler that
    /// cannot finish in time may give the job back with [`release`](Self::release).
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        *self.0.served.stopping.borrow()
    }

    /// Waits until the worker [is stopping](Self::is_stopping). Cancel-safe.
    pub async fn stopping(&self) {
        is_set(&mut self.0.served.stopping.subscribe()).await;
    }

    /// Whether it was the time limit that cancelled this attempt.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.0.state.lock().cancelled_by == Some(Cancelled::TimeLimit)
    }

    /// Keeps the job's slot taken until the result is dropped. Give it to work that cancelling the handler does not
    /// stop, such as a thread. Returns `None` if the slot is already free.
    #[must_use]
    pub fn keep_slot(&self) -> Option<JobSlot> {
        self.0.slot.upgrade().map(JobSlot)
    }

    /// Finishes the job now, whatever the handler returns later.
    pub async fn ack(&self) -> Result<(), SettleFailed> {
        self.take()?.ack().await
    }

    /// Fails the attempt now. The job runs again after `delay`, or else after the retry policy's backoff.
    pub async fn fail(
        &self,
        reason: &str,
        delay: Option<Duration>,
    ) -> Result<AfterFailure, SettleFailed> {
        self.take()?.fail_with_delay(reason, delay).await
    }

    /// Gives the job back now, without counting this attempt.
    pub async fn release(&self) -> Result<(), SettleFailed> {
        self.take()?.release().await
    }

    /// Makes the job a dead letter now.
    pub async fn set_aside(&self, reason: &str) -> Result<(), SettleFailed> {
        self.take()?.set_aside(reason).await
    }

    /// Makes the claim last for `visibility` from now, even if the worker dies. The time limit stays as it is.
    pub async fn extend(&self, visibility: Duration) -> Result<(), SettleFailed> {
        let held = self
            .0
            .state
            .lock()
            .job
            .as_mut()
            .map(|job| job.hold_for(visibility));
        held.ok_or_else(|| self.stale())?;
        let group = self.group().pinned(self.origin);
        let worker = Some(self.0.served.worker.as_str());
        let claims = [self.claim()];
        let (_, unsettled) = group
            .extend(self.shard, &claims, visibility, worker)
            .await?;
        settled(unsettled)
    }

    /// Makes the job's acknowledgement carry a result.
    pub(crate) fn set_result(&self, result: JobResult) {
        if let Some(job) = &mut self.0.state.lock().job {
            job.result = Some(result);
        }
    }

    pub(crate) fn warn(&self, message: &str) {
        self.0.served.warnings.warn(message);
    }

    /// Records that a transaction will acknowledge the job if it commits.
    pub(crate) fn note_transaction(&self) {
        self.0.state.lock().is_in_transaction = true;
    }

    /// Records that a transaction has acknowledged the job.
    pub(crate) fn note_committed(&self) {
        let mut state = self.0.state.lock();
        state.job = None;
        state.rerun_turn = None;
    }

    /// Records that the job's transaction met another, which lowers the group's concurrency.
    pub(crate) fn note_conflict(&self) {
        self.0.served.contention.note_conflict();
        let mut state = self.0.state.lock();
        state.has_conflicted = true;
        state.awaits_rerun = true;
        state.rerun_turn = None;
    }

    /// Waits until no other job of the group is running its transaction again.
    pub(crate) async fn wait_for_rerun_turn(&self) {
        let turn = self.0.served.contention.rerun_turn().await;
        let mut state = self.0.state.lock();
        state.awaits_rerun = false;
        state.rerun_turn = turn.filter(|_| state.job.is_some());
    }

    pub(super) fn is_acked_by_handler(&self) -> bool {
        self.0.served.handler_acks
    }

    /// Ends only if this is a queue's job, and is cancelled.
    pub(super) async fn cancellation(&self) {
        match &self.0.served.queue {
            Some(queue) => queue.cancellation(self).await,
            None => std::future::pending().await,
        }
    }

    /// Ends only if the worker loses its claim, so that another worker may be running the job.
    pub(super) async fn lost_claim(&self) -> SettleFailed {
        poll_fn(|context| {
            let state = &mut *self.0.state.lock();
            match &mut state.job {
                Some(job) if !state.is_in_transaction && !self.is_acked_by_handler() => {
                    job.poll_lost(context)
                }
                Some(_) | None => Poll::Pending,
            }
        })
        .await;
        self.stale()
    }

    /// Whether the job's queue has refused to settle it because it was cancelled.
    pub(super) async fn was_cancelled_before(&self, failed: &SettleFailed) -> bool {
        match (&self.0.served.queue, failed) {
            (Some(queue), SettleFailed::Stale { .. }) => queue.has_cancelled(self).await,
            _ => false,
        }
    }

    pub(super) fn visibility(&self) -> Duration {
        self.0.served.visibility
    }

    pub(super) fn stopwatch(&self) -> Stopwatch {
        self.0.state.lock().stopwatch
    }

    pub(super) fn set_stopwatch(&self, stopwatch: Stopwatch) {
        self.0.state.lock().stopwatch = stopwatch;
    }

    /// Takes one of the worker's slots again, until the result is dropped.
    pub(super) fn occupy_slot(&self) -> TakenSlot {
        TakenSlot::new(&self.0.served)
    }

    /// Releases the claim without the [`Job`], which an interrupted acknowledgement has consumed.
    pub(super) async fn release_claim(&self) -> Result<(), SettleFailed> {
        let (group, claims) = (self.group().pinned(self.origin), [self.claim()]);
        let worker = Some(self.0.served.worker.as_str());
        settled(group.release(self.shard, &claims, worker).await?)
    }

    pub(super) fn is_from_queue(&self) -> bool {
        self.0.served.queue.is_some()
    }

    pub(super) fn is_slot_kept(&self) -> bool {
        self.0.slot.strong_count() > 0
    }

    /// Ends the attempt while its handler is still running.
    pub(super) fn cancel(&self, by: Cancelled) -> Remaining {
        self.0.state.lock().cancelled_by.get_or_insert(by);
        self.end()
    }

    /// Ends the attempt, and hands the job to the worker.
    pub(super) fn end(&self) -> Remaining {
        let mut state = self.0.state.lock();
        state.rerun_turn = None;
        match state.job.take() {
            None => Remaining::Nothing,
            Some(job) if state.awaits_rerun => Remaining::Conflicted(job),
            Some(job) => Remaining::Unsettled(job),
        }
    }

    fn take(&self) -> Result<Job, SettleFailed> {
        self.0.state.lock().job.take().ok_or_else(|| self.stale())
    }

    fn claim(&self) -> Claim {
        Claim {
            offset: self.offset,
            attempts: self.attempts,
        }
    }

    fn stale(&self) -> SettleFailed {
        SettleFailed::Stale {
            offset: self.offset,
            attempts: self.attempts,
            code: Code::StaleClaim.name().to_owned(),
        }
    }

    fn delivery_id(&self) -> DeliveryId {
        DeliveryId::new(self.origin, self.shard, self.claim())
    }
}

impl Deref for ActiveJob {
    type Target = GroupRecord;

    fn deref(&self) -> &GroupRecord {
        &self.0.record
    }
}

impl JobSlot {
    pub(super) fn take(id: u64, job: Job, served: &Arc<Served>) -> Self {
        let slot = Self(Arc::new_cyclic(|slot| Slot {
            _taken: TakenSlot::new(served),
            job: ActiveJob(Arc::new(Shared {
                id,
                record: GroupRecord::clone(&job),
                served: Arc::clone(served),
                slot: Weak::clone(slot),
                state: Mutex::new(ActiveState {
                    job: Some(job),
                    ..ActiveState::default()
                }),
            })),
        }));
        let job = slot.job();
        let jobs = &served.group.client.inner.active_jobs.0;
        jobs.lock()
            .insert(job.delivery_id(), Arc::downgrade(&job.0));
        slot
    }

    pub(super) fn job(&self) -> &ActiveJob {
        &self.0.job
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let job = &self.job;
        let served = &job.0.served;
        if !job.0.state.lock().has_conflicted {
            served.contention.note_calm();
        }
        let delivery = job.delivery_id();
        let mut jobs = served.group.client.inner.active_jobs.0.lock();
        // A job that was released comes back with the same attempt number, so the entry may be a newer one.
        let entry = jobs.get(&delivery).map(Weak::as_ptr);
        if entry == Some(Arc::as_ptr(&job.0)) {
            jobs.remove(&delivery);
        }
    }
}

impl TakenSlot {
    fn new(served: &Arc<Served>) -> Self {
        served.slots_taken.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(served))
    }
}

impl Drop for TakenSlot {
    fn drop(&mut self) {
        self.0.slots_taken.fetch_sub(1, Ordering::Relaxed);
        self.0.slot_freed.notify_one();
    }
}

impl DeliveryId {
    fn new(origin: Origin, shard: u32, claim: Claim) -> Self {
        Self {
            group: origin.group,
            incarnation: origin.incarnation,
            shard,
            offset: claim.offset,
            attempts: claim.attempts,
        }
    }
}
