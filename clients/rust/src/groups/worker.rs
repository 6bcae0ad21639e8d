//! Runs the jobs of a work queue. It claims a record only when the application asks for one, so an attempt counts
//! when work begins, and a worker that dies costs no other record an attempt.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use felix_wire::extension::requests::GroupWait;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use super::assignment::Assignment;
use super::membership::Membership;
use super::{Group, Job, PollOptions, millis_u32};
use crate::error::{CallFailed, Retry};
use crate::rpc::{How, Repeat};

/// The pause before a failed call is made again.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// How long one call waits for a shard to have records.
const WAIT: Duration = Duration::from_secs(5);

const VISIBILITY: Duration = Duration::from_secs(30);

/// A worker that is about to join its group; await it. Made by [`Group::worker`].
#[derive(Clone, Debug)]
#[must_use = "a worker joins when this is awaited"]
pub struct WorkerOptions {
    pub(super) group: Group,
    pub(super) name: String,
    pub(super) visibility: Duration,
    session: Duration,
}

impl Group {
    /// Describes a worker that runs jobs. One that restarts under the same name takes its jobs back at once.
    pub fn worker(&self, name: &str) -> WorkerOptions {
        WorkerOptions {
            group: self.clone(),
            name: name.to_owned(),
            visibility: VISIBILITY,
            session: Duration::from_secs(10),
        }
    }
}

impl WorkerOptions {
    /// The longest claim that a broker grants: twelve hours.
    pub const VISIBILITY_MAX: Duration = Duration::from_secs(12 * 3_600);

    /// The length of the renewed claim, and so how long the job of a dead worker stays hidden. Zero means the default
    /// of 30 s; at most [`Self::VISIBILITY_MAX`] is used.
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = match visibility.as_millis() {
            0 => VISIBILITY,
            _ => visibility.min(Self::VISIBILITY_MAX),
        };
        self
    }

    /// How long the worker may be silent before its shards go to others; 10 s by default.
    pub fn session(mut self, session: Duration) -> Self {
        self.session = session;
        self
    }

    async fn join(self) -> Result<Worker, CallFailed> {
        let mut member = Membership::new(self.group.clone(), &self.name, self.session);
        let assignment = Arc::new(Assignment::default());
        let pause = assignment.heartbeat(&mut member).await?;
        let (close, closed) = oneshot::channel();
        Ok(Worker {
            options: Arc::new(self),
            heartbeats: tokio::spawn(Arc::clone(&assignment).run(member, pause, closed)),
            assignment,
            close,
            tracked: BTreeSet::new(),
            ready: VecDeque::new(),
            waiting: JoinSet::new(),
            claiming: JoinSet::new(),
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
    /// Each of these shards is in one of `ready`, `waiting` and `claiming`.
    tracked: BTreeSet<u32>,
    /// Shards that may have a record.
    ready: VecDeque<u32>,
    waiting: JoinSet<u32>,
    /// At most one poll. It is a task so that cancelling [`Self::next`] loses no claim.
    claiming: JoinSet<(u32, Result<Option<Job>, CallFailed>)>,
    /// Shards on which the claims of an earlier process of this name were taken over.
    reclaimed: BTreeSet<u32>,
}

impl Worker {
    /// Waits for the next job, also while the broker is unreachable. Cancel-safe.
    ///
    /// # Errors
    /// [`CallFailed`] when waiting will not help, for example without the permission. It may be called again.
    pub async fn next(&mut self) -> Result<Job, CallFailed> {
        let _wanted = self.assignment.want_job();
        loop {
            match self.claiming.join_next().await.and_then(Result::ok) {
                Some((shard, Ok(job))) => {
                    self.reclaimed.insert(shard);
                    if let Some(job) = job {
                        self.ready.push_back(shard);
                        return Ok(job);
                    }
                    self.wait(shard, Duration::ZERO);
                }
                Some((shard, Err(failed))) => {
                    self.wait(shard, PAUSE);
                    if failed.retry() == Retry::Fatal {
                        return Err(failed);
                    }
                }
                None => {}
            }
            let assigned = self.assignment.shards()?.into_iter();
            self.ready
                .extend(assigned.filter(|shard| self.tracked.insert(*shard)));
            while let Some(Ok(shard)) = self.waiting.try_join_next() {
                self.ready.push_back(shard);
            }
            match self.ready.pop_front() {
                Some(shard) => self.claim(shard),
                None => tokio::select! {
                    Some(Ok(shard)) = self.waiting.join_next() => self.ready.push_back(shard),
                    () = self.assignment.changed.notified() => {}
                },
            }
        }
    }

    /// Releases a record that a cancelled [`next`](Self::next) claimed, and leaves the group. Running jobs keep their
    /// claims.
    pub async fn close(mut self) {
        if let Some(Ok((_, Ok(Some(job))))) = self.claiming.join_next().await
            && let Err(failed) = job.release().await
        {
            tracing::warn!(%failed, "a record was not released; it returns when its claim lapses");
        }
        drop(self.close);
        let _ = self.heartbeats.await;
    }

    fn claim(&mut self, shard: u32) {
        let options = Arc::clone(&self.options);
        let Some(guard) = self.assignment.hold(shard, options.visibility) else {
            self.tracked.remove(&shard);
            return;
        };
        let poll = PollOptions {
            max_records: 1,
            wait: Duration::ZERO,
            visibility: options.visibility,
            consumer: Some(options.name.clone()),
            reclaim: !self.reclaimed.contains(&shard),
        };
        self.claiming.spawn(async move {
            let polled = options.group.poll(shard, &poll).await;
            let job = polled.map(|mut records| Some(Job::new(records.pop()?, options, guard)));
            (shard, job)
        });
    }

    /// Takes a shard out of turn until it has records. An unreachable shard stays out and delays no others.
    fn wait(&mut self, shard: u32, pause: Duration) {
        let group = self.options.group.clone();
        let wait = GroupWait {
            shard,
            group: group.name.clone(),
            wait_ms: millis_u32(WAIT),
        };
        let how = How {
            patience: WAIT,
            ..How::new(Repeat::Always)
        };
        self.waiting.spawn(async move {
            sleep(pause).await;
            while let Err(failed) = group
                .client
                .inner
                .ask(&group.names, wait.clone(), how)
                .await
            {
                tracing::debug!(%failed, shard, "waiting for records failed");
                sleep(PAUSE).await;
                // The poll reports a lasting error. A broker that lacks this call is polled after each pause.
                if failed.retry() == Retry::Fatal {
                    break;
                }
            }
            shard
        });
    }
}
