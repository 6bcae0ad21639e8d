//! Runs the jobs of a work queue. The worker claims a record only when the application asks for one. So if the worker
//! dies, only the records that it had started use up a delivery attempt.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use felix_wire::extension::requests::{GroupClaim, GroupWait};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::assignment::{Assignment, WaitGuard};
use super::delivery::Acks;
use super::membership::Membership;
use super::warnings::Warnings;
use super::{Group, GroupRecord, Job, PollOptions, records};
use crate::calls::{CallOptions, Repeat, millis_u32};
use crate::error::{CallFailed, Retry};

/// The pause before a failed call is made again.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// How long one call waits for a shard to have records.
const WAIT: Duration = Duration::from_secs(5);

const VISIBILITY: Duration = Duration::from_secs(30);

pub(super) const GRACE: Duration = Duration::from_secs(25);

/// How a worker keeps the jobs of each key in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyOrder {
    /// A job is claimed once all earlier jobs of its key are finished.
    #[default]
    OneAtATime,
    /// A batch may hold several jobs of a key, and the application processes it in order.
    WithinBatch,
    /// Jobs do not wait for earlier jobs of their key. If a worker with this option creates the group, the group is not
    /// shared: each shard is assigned to a single worker.
    Ignore,
}

/// The options of a worker. Await it to join the group. Made by [`Group::worker`].
#[derive(Clone, Debug)]
#[must_use = "a worker joins when this is awaited"]
pub struct WorkerOptions {
    pub(crate) group: Group,
    pub(super) name: String,
    pub(super) visibility: Duration,
    session: Duration,
    pub(super) key_order: KeyOrder,
    pub(super) concurrency: usize,
    pub(super) grace: Duration,
    pub(super) timeout: Option<Duration>,
    /// Whether each handler acknowledges its own job, in a transaction.
    pub(super) handler_acks: bool,
    pub(super) warnings: Warnings,
}

impl Group {
    /// Returns the options for a new worker. A worker that restarts under the same name takes its jobs back at once. A
    /// group that a worker creates is [shared](crate::GroupSettings::shared).
    pub fn worker(&self, name: &str) -> WorkerOptions {
        WorkerOptions {
            group: self.clone(),
            name: name.to_owned(),
            visibility: VISIBILITY,
            session: Duration::from_secs(10),
            key_order: KeyOrder::default(),
            concurrency: 1,
            grace: GRACE,
            timeout: None,
            handler_acks: false,
            warnings: Warnings::default(),
        }
    }
}

impl WorkerOptions {
    /// The longest claim that a broker grants: twelve hours.
    pub const VISIBILITY_MAX: Duration = Duration::from_secs(12 * 3_600);

    /// How long a claim lasts after each renewal, which is also how long a dead worker's job waits for redelivery. Zero
    /// means the default of 30 s. The value is capped at [`Self::VISIBILITY_MAX`].
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = match visibility.as_millis() {
            0 => VISIBILITY,
            _ => visibility.min(Self::VISIBILITY_MAX),
        };
        self
    }

    /// How long the worker may be silent before its shards are reassigned to other workers; 10 s by default.
    pub fn session(mut self, session: Duration) -> Self {
        self.session = session;
        self
    }

    /// How the order of each key is kept.
    pub fn key_order(mut self, order: KeyOrder) -> Self {
        self.key_order = order;
        self
    }

    /// Returns the records, and whether a job must run alone. `is_busy` is `None` if the caller cannot see to that.
    async fn claim(
        &self,
        shard: u32,
        poll: &PollOptions,
        is_busy: Option<bool>,
    ) -> Result<(Vec<GroupRecord>, bool), CallFailed> {
        if self.key_order == KeyOrder::Ignore {
            return Ok((self.group.poll(shard, poll).await?, false));
        }
        let claim = GroupClaim {
            shard,
            group: self.group.name.clone(),
            consumer: self.name.as_str().into(),
            max_records: poll.max_records,
            visibility_ms: millis_u32(poll.visibility),
            reclaim: poll.reclaim,
            sequential: self.key_order == KeyOrder::WithinBatch,
            worker_age_ms: self.group.worker_age_ms(),
            isolates: is_busy.is_some(),
            busy: is_busy == Some(true),
        };
        let take_flags = |it: &mut GroupClaim| {
            it.busy = false;
            std::mem::take(&mut it.isolates) | it.worker_age_ms.take().is_some()
        };
        let how = CallOptions::new(Repeat::Always);
        let claimed = self.group.ask_either(claim, how, take_flags).await?;
        Ok((records(&self.group, shard, &claimed), claimed.alone))
    }

    async fn join(mut self) -> Result<Worker, CallFailed> {
        self.group.joined = Some(Instant::now());
        let mut member = Membership::new(self.group.clone(), &self.name, self.session);
        let assignment = Arc::new(Assignment::default());
        let (settings, shards) = self.group.find_settings().await?;
        assignment.set_shared(settings.shared.then_some(shards));
        let pause = assignment.heartbeat(&mut member).await?;
        let (close, closed) = oneshot::channel();
        Ok(Worker {
            heartbeats: tokio::spawn(Arc::clone(&assignment).run(
                self.group.clone(),
                self.warnings.clone(),
                member,
                pause,
                closed,
            )),
            options: Arc::new(self),
            assignment,
            close,
            tracked: BTreeSet::new(),
            ready: VecDeque::new(),
            waiting: JoinSet::new(),
            claiming: JoinSet::new(),
            claimed: VecDeque::new(),
            acks: BTreeMap::new(),
            reclaimed: BTreeSet::new(),
        })
    }
}

impl IntoFuture for WorkerOptions {
    type Output = Result<Worker, CallFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.join())
    }
}

/// A member of a group that takes [`Job`]s from its shards in turn. Several jobs may run at once. Dropping it leaves
/// the group in the background; [`close`](Self::close) waits for that.
#[derive(Debug)]
pub struct Worker {
    options: Arc<WorkerOptions>,
    assignment: Arc<Assignment>,
    heartbeats: JoinHandle<()>,
    close: oneshot::Sender<()>,
    /// The shards that the worker is tracking. Each is in exactly one of `ready`, `waiting` and `claiming`.
    tracked: BTreeSet<u32>,
    /// Shards that may have a record.
    ready: VecDeque<u32>,
    waiting: JoinSet<u32>,
    /// The poll in progress, if any. It runs as a task, so that cancelling [`Self::next`] does not lose claimed jobs.
    claiming: JoinSet<(u32, Result<Taken, CallFailed>)>,
    /// Jobs that the application has not taken yet.
    claimed: VecDeque<Job>,
    acks: BTreeMap<u32, Arc<Acks>>,
    /// The shards on which this worker has taken over the claims of an earlier process with the same name.
    reclaimed: BTreeSet<u32>,
}

/// The outcome of a claim.
#[derive(Debug, Default)]
pub(super) struct Taken {
    pub(super) jobs: Vec<Job>,
    /// Whether a job must run alone. It is the one in `jobs`, or else the next claim gets it.
    pub(super) is_alone: bool,
}

impl Worker {
    /// Waits for the next job, and keeps waiting while the broker is unreachable. Cancel-safe.
    ///
    /// # Errors
    /// [`CallFailed`] when waiting will not help, for example because the token lacks permission or the group was
    /// deleted. The method may be called again after an error.
    pub async fn next(&mut self) -> Result<Job, CallFailed> {
        self.first_of(1).await
    }

    /// Like [`next`](Self::next), but claims up to `max` jobs of one shard in one request. Returns at least one.
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<Job>, CallFailed> {
        let max = max.max(1);
        let mut jobs = vec![
            self.first_of(u32::try_from(max).unwrap_or(u32::MAX))
                .await?,
        ];
        jobs.extend(self.claimed.drain(..self.claimed.len().min(max - 1)));
        Ok(jobs)
    }

    /// Whether the group's workers share its shards.
    pub fn is_shared(&self) -> bool {
        self.assignment.is_shared()
    }

    /// Returns the next claimed job. If no claimed job is waiting, claims up to `max` jobs first.
    async fn first_of(&mut self, max: u32) -> Result<Job, CallFailed> {
        let _wanted = self.want_job();
        loop {
            if let Some(job) = self.claimed.pop_front() {
                return Ok(job);
            }
            if self.claiming.is_empty() {
                if self.is_ready()? {
                    self.begin_claim(max, None);
                } else {
                    self.changed().await;
                }
            }
            let taken = self.finish_claim().await?;
            self.claimed.extend(taken.jobs);
        }
    }

    pub(super) fn want_job(&self) -> WaitGuard {
        self.assignment.want_job()
    }

    /// Whether a shard may have a record.
    pub(super) fn is_ready(&mut self) -> Result<bool, CallFailed> {
        let assigned = self.assignment.shards()?.into_iter();
        self.ready
            .extend(assigned.filter(|shard| self.tracked.insert(*shard)));
        while let Some(Ok(shard)) = self.waiting.try_join_next() {
            self.ready.push_back(shard);
        }
        Ok(!self.ready.is_empty())
    }

    /// Waits until [`Self::is_ready`] may have changed. Claims nothing, and is cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Some(Ok(shard)) = self.waiting.join_next() => self.ready.push_back(shard),
            () = self.assignment.changed.notified() => {}
        }
    }

    /// Waits for the claim that is under way, if there is one, and returns its jobs. Cancel-safe.
    pub(super) async fn finish_claim(&mut self) -> Result<Taken, CallFailed> {
        match self.claiming.join_next().await.and_then(Result::ok) {
            Some((shard, Ok(taken))) => {
                self.reclaimed.insert(shard);
                match (taken.jobs.is_empty(), taken.is_alone) {
                    (true, true) => self.ready.push_front(shard),
                    (true, false) => self.wait(shard, Duration::ZERO),
                    (false, _) => self.ready.push_back(shard),
                }
                return Ok(taken);
            }
            Some((shard, Err(failed))) => {
                self.wait(shard, PAUSE);
                if failed.retry() == Retry::Fatal {
                    return Err(failed);
                }
            }
            None => {}
        }
        Ok(Taken::default())
    }

    /// Releases the records that a cancelled [`next`](Self::next) claimed, and leaves the group. Running jobs keep their
    /// claims.
    pub async fn close(mut self) {
        if let Some(Ok((_, Ok(taken)))) = self.claiming.join_next().await {
            self.claimed.extend(taken.jobs);
        }
        let releases: JoinSet<_> = self.claimed.into_iter().map(Job::release).collect();
        if let Some(failed) = releases.join_all().await.into_iter().find_map(Result::err) {
            tracing::warn!(%failed, "cannot release a record; it will be redelivered when its claim expires");
        }
        drop(self.close);
        let _ = self.heartbeats.await;
    }

    /// Starts to claim records from the next shard that may have some.
    pub(super) fn begin_claim(&mut self, max_records: u32, is_busy: Option<bool>) {
        let Some(shard) = self.ready.pop_front() else {
            return;
        };
        let options = Arc::clone(&self.options);
        let Some(guard) = self.assignment.hold(shard, options.visibility) else {
            self.tracked.remove(&shard);
            return;
        };
        let poll = PollOptions {
            max_records,
            wait: Duration::ZERO,
            visibility: options.visibility,
            consumer: Some(options.name.clone()),
            reclaim: !self.reclaimed.contains(&shard),
        };
        let start = || Acks::start(options.group.clone(), shard, options.name.clone());
        let acks = Arc::clone(self.acks.entry(shard).or_insert_with(start));
        let guard = Arc::new(guard);
        self.claiming.spawn(async move {
            let claimed = options.claim(shard, &poll, is_busy).await;
            let job = |record| {
                Job::new(
                    record,
                    Arc::clone(&options),
                    Arc::clone(&guard),
                    Arc::clone(&acks),
                )
            };
            let taken = claimed.map(|(records, is_alone)| Taken {
                jobs: records.into_iter().map(job).collect(),
                is_alone,
            });
            (shard, taken)
        });
    }

    /// Stops polling a shard until the broker reports that it has records. An unreachable shard therefore stays out of
    /// the polling rotation, and does not delay the other shards.
    fn wait(&mut self, shard: u32, pause: Duration) {
        let group = self.options.group.clone();
        let wait = GroupWait {
            shard,
            group: group.name.clone(),
            wait_ms: millis_u32(WAIT),
        };
        let how = CallOptions {
            patience: WAIT,
            ..CallOptions::new(Repeat::Always)
        };
        self.waiting.spawn(async move {
            // Do not call `sleep` for a zero pause, because it would still wait for the timer's next tick.
            if !pause.is_zero() {
                sleep(pause).await;
            }
            while let Err(failed) = group
                .client
                .inner
                .ask(&group.names, wait.clone(), how)
                .await
            {
                tracing::debug!(%failed, shard, "waiting for records failed");
                sleep(PAUSE).await;
                // On a fatal error, go back to polling, which reports the error if it persists.
                if failed.retry() == Retry::Fatal {
                    break;
                }
            }
            shard
        });
    }
}
