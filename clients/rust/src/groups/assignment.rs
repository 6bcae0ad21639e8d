//! Tracks which shards a worker may claim records from, and keeps its membership alive.
//!
//! A revoked shard passes to the next worker only after its running job ends, which keeps jobs in order. A job that
//! runs longer than the claim duration is *slow*, and no longer delays that handover. A worker that is stuck in a slow
//! job leaves the group until it asks for work again, so that a hung job does not block others.
//!
//! In a shared group, a worker claims from every shard, and the broker keeps the order of each key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::Group;
use super::membership::Membership;
use super::warnings::Warnings;
use super::worker::PAUSE;
use crate::error::{CallFailed, Retry};

/// How often a worker checks whether its group is shared. In a shared group, every worker claims records from every
/// shard.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(3);

/// A worker's assigned shards and running jobs. The worker, its jobs and its heartbeat task all use it.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    state: Mutex<AssignmentState>,
    /// Wakes the worker after a heartbeat.
    pub(super) changed: Notify,
    heartbeat_now: Notify,
}

#[derive(Debug, Default)]
struct AssignmentState {
    /// The stream's shard count, if the group is shared (all workers claim from all shards).
    shared: Option<u32>,
    /// The coordinator refused the last heartbeat with a fatal error.
    expelled: bool,
    assigned: BTreeSet<u32>,
    /// When the assignment expires unless a heartbeat renews it. Another worker may then get the shards.
    expires: Option<Instant>,
    jobs: Vec<RunningJob>,
    /// Whether the application is waiting for a job.
    wants_job: bool,
    error: Option<CallFailed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RunningJob {
    shard: u32,
    /// Until this time, the job keeps its shard from being reassigned.
    slow_at: Instant,
}

/// Prevents a shard from being reassigned to another worker while a job runs.
#[derive(Debug)]
pub(super) struct ShardGuard {
    assignment: Arc<Assignment>,
    job: RunningJob,
}

/// Keeps a worker in its group while it waits for a job.
#[derive(Debug)]
pub(super) struct WaitGuard(Arc<Assignment>);

impl Assignment {
    /// Returns the shards that the worker may claim records from. After a heartbeat has failed with a fatal error, the
    /// next call returns that error instead.
    pub(super) fn shards(&self) -> Result<BTreeSet<u32>, CallFailed> {
        let mut state = self.lock();
        state.error.take().map_or(Ok(()), Err)?;
        Ok(match state.shared {
            Some(shards) if !state.expelled => (0..shards).collect(),
            Some(_) | None => state.assigned.clone(),
        })
    }

    pub(super) fn is_shared(&self) -> bool {
        self.lock().shared.is_some()
    }

    pub(super) fn set_shared(&self, shards: Option<u32>) {
        self.lock().shared = shards;
        self.changed.notify_one();
    }

    async fn follow_settings(&self, group: &Group) {
        loop {
            sleep(SETTINGS_INTERVAL).await;
            if let Ok(stored) = group.shard_settings(0).await
                && let Some(settings) = stored.settings
            {
                self.set_shared(settings.shared.then_some(stored.shards));
            }
        }
    }

    /// Keeps the shard assigned to this worker while a job runs, for at most the duration `claim`. Returns `None` if
    /// the shard is no longer assigned.
    pub(super) fn hold(self: &Arc<Self>, shard: u32, claim: Duration) -> Option<ShardGuard> {
        let mut state = self.lock();
        state.may_claim(shard).then(|| {
            let assignment = Arc::clone(self);
            let job = RunningJob {
                shard,
                slow_at: Instant::now() + claim,
            };
            state.jobs.push(job);
            ShardGuard { assignment, job }
        })
    }

    pub(super) fn want_job(self: &Arc<Self>) -> WaitGuard {
        self.lock().wants_job = true;
        WaitGuard(Arc::clone(self))
    }

    /// Waits for `pause`, and then sends heartbeats in a loop. Leaves the group when the sender of `closed` is dropped.
    pub(super) async fn run(
        self: Arc<Self>,
        group: Group,
        warnings: Warnings,
        mut member: Membership,
        mut pause: Duration,
        closed: oneshot::Receiver<()>,
    ) {
        let heartbeats = async {
            let mut has_warned = false;
            loop {
                tokio::select! {
                    () = sleep(pause) => {}
                    () = self.heartbeat_now.notified() => {}
                }
                let renewed = self.heartbeat(&mut member).await;
                has_warned &= renewed.is_err();
                pause = renewed.unwrap_or_else(|failed| {
                    if !std::mem::replace(&mut has_warned, true) {
                        let (name, stream) = (group.name(), group.names.stream());
                        warnings.warn(&format!("the worker cannot reach group `{name}` of stream `{stream}`, and keeps trying: {failed}"));
                    }
                    if failed.retry() == Retry::Fatal {
                        let mut state = self.lock();
                        state.assigned.clear();
                        state.expelled = true;
                        state.error = Some(failed);
                    }
                    PAUSE
                });
                self.changed.notify_one();
            }
        };
        tokio::select! {
            () = heartbeats => {}
            () = self.follow_settings(&group) => {}
            _ = closed => {}
        }
        member.leave().await;
    }

    /// Joins the group, renews the membership or leaves, as needed. Returns the pause before the next heartbeat.
    pub(super) async fn heartbeat(&self, member: &mut Membership) -> Result<Duration, CallFailed> {
        let now = Instant::now();
        if self.lock().give_up_if_stuck(now) {
            member.leave().await;
            return Ok(PAUSE);
        }
        let held = self.lock().held(now);
        let answer = member.renew(&held).await?;
        let mut state = self.lock();
        state.expelled = false;
        state.assigned = answer.shards;
        state.expires = Some(now + answer.holds);
        // If this worker no longer holds a shard that it just reported as held, send another heartbeat at once. Another
        // worker is waiting for that shard.
        let freed = !held.is_subset(&state.held(now));
        Ok(if freed { Duration::ZERO } else { answer.again })
    }

    /// Locks the state, first dropping the shards whose assignment has expired.
    fn lock(&self) -> MutexGuard<'_, AssignmentState> {
        let mut state = self.state.lock();
        if state.expires.is_some_and(|at| at <= Instant::now()) {
            state.assigned.clear();
        }
        state
    }
}

impl AssignmentState {
    fn may_claim(&self, shard: u32) -> bool {
        (self.shared.is_some() && !self.expelled) || self.assigned.contains(&shard)
    }

    fn held(&self, now: Instant) -> BTreeSet<u32> {
        let busy = self
            .jobs
            .iter()
            .filter(|job| self.shared.is_none() && job.slow_at > now);
        busy.map(|job| &job.shard)
            .chain(&self.assigned)
            .copied()
            .collect()
    }

    fn give_up_if_stuck(&mut self, now: Instant) -> bool {
        let last = self.jobs.iter().map(|job| job.slow_at).max();
        let stuck =
            self.shared.is_none() && !self.wants_job && last.is_some_and(|slow_at| slow_at <= now);
        if stuck {
            self.assigned.clear();
        }
        stuck
    }
}

impl Drop for ShardGuard {
    fn drop(&mut self) {
        let mut state = self.assignment.lock();
        if let Some(index) = state.jobs.iter().position(|job| *job == self.job) {
            state.jobs.swap_remove(index);
        }
        if !state.may_claim(self.job.shard) {
            self.assignment.heartbeat_now.notify_one();
        }
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.lock().wants_job = false;
    }
}
