//! Tells what became of a job, waits for its result, and cancels or retries it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests::{
    self as wire, Asks, JobState, QueueCancel, QueueGet, QueueGot, ScheduleRun, Text,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::add::ID_BYTES_MAX;
use super::layout::WhenMissing;
use super::turns::{CallKind, Turn};
use super::work::problem_in;
use super::{PAUSE, Queue, interrupted, may_be_misrouted};
use crate::calls::{CallOptions, Repeat, millis_u32};
use crate::error::{CallFailed, ResultFailed};
use crate::groups::JobAddress;

/// The longest that a broker holds a call that waits for a job's end.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(30);

/// How often a caller looks at its job while the client has no room for another wait.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The most shards to ask about one id: a remembered one, the home, and the one that the home points to.
const SHARDS_ASKED_MAX: usize = 3;

/// A job of a queue. Made by [`Queue::add`] and [`Queue::job`].
#[derive(Clone, Debug)]
pub struct JobHandle {
    pub(super) queue: Queue,
    id: String,
    /// The shard that had the job when it was added.
    shard: Option<u32>,
    is_new: Option<bool>,
}

/// The state of a job of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueJobState {
    /// The job is not due yet.
    Scheduled,
    /// The job waits for its first attempt.
    Waiting,
    /// A worker has claimed the job.
    Running,
    /// An attempt failed, and another will follow.
    Retrying,
    /// An attempt succeeded.
    Done,
    /// The job is a dead letter.
    Dead,
    /// The job was cancelled.
    Cancelled,
    /// There never was such a job, or the queue no longer knows it.
    Unknown,
    /// The job did not start in time.
    Expired,
}

/// What a queue knows about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueJobStatus {
    /// The state.
    pub state: QueueJobState,
    /// The attempts so far, including a running one. `None` if the queue does not know.
    pub attempts: Option<u32>,
    /// What the latest attempt has last [reported](Queue::report_progress).
    pub progress: Option<Bytes>,
    /// The last error of an unfinished job, or the reason of a dead letter.
    pub error: Option<String>,
    /// When a scheduled or retrying job is due, in Unix milliseconds.
    pub due_ms: Option<u64>,
}

/// How a call names a job.
#[derive(Clone, Debug)]
pub(super) enum JobName {
    Address(JobAddress),
    Id(Text),
    /// No job can have this id.
    Invalid,
}

/// A shard, and what it knows about a job.
type Found = Option<(u32, QueueGot)>;

/// Each state and its counterpart on the wire.
const STATES: [(QueueJobState, JobState); 9] = [
    (QueueJobState::Scheduled, JobState::Scheduled),
    (QueueJobState::Waiting, JobState::Waiting),
    (QueueJobState::Running, JobState::Running),
    (QueueJobState::Retrying, JobState::Retrying),
    (QueueJobState::Done, JobState::Done),
    (QueueJobState::Dead, JobState::Dead),
    (QueueJobState::Cancelled, JobState::Cancelled),
    (QueueJobState::Expired, JobState::Expired),
    (QueueJobState::Unknown, JobState::Absent),
];

impl QueueJobState {
    /// The state's stable name, such as `retrying`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Unknown => "unknown",
        }
    }

    /// The state that has this [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let mut states = STATES.into_iter().map(|(state, _)| state);
        states.find(|state| state.name() == name)
    }

    pub(super) fn of(wire: JobState) -> Self {
        let found = STATES.into_iter().find(|(_, it)| *it == wire);
        found.map_or(Self::Unknown, |(state, _)| state)
    }

    pub(super) fn on_wire(self) -> JobState {
        let found = STATES.into_iter().find(|(it, _)| *it == self);
        found.map_or(JobState::Absent, |(_, wire)| wire)
    }

    pub(super) fn is_unfinished(self) -> bool {
        matches!(
            self,
            Self::Scheduled | Self::Waiting | Self::Running | Self::Retrying
        )
    }
}

impl QueueJobStatus {
    pub(super) fn bare(state: QueueJobState) -> Self {
        Self {
            state,
            attempts: None,
            progress: None,
            error: None,
            due_ms: None,
        }
    }

    pub(super) fn of(job: wire::JobStatus, progress: Option<Bytes>) -> Self {
        use QueueJobState::{Cancelled, Done, Retrying, Scheduled, Unknown};
        let state = QueueJobState::of(job.state);
        let is_counted = job.attempts > 0 || !matches!(state, Done | Cancelled | Unknown);
        Self {
            state,
            attempts: is_counted.then_some(job.attempts),
            progress,
            error: job.error.map(|error| error.to_string()),
            due_ms: job.at_ms.filter(|_| matches!(state, Scheduled | Retrying)),
        }
    }
}

impl Queue {
    /// The job with this id. It makes no call yet.
    #[must_use]
    pub fn job(&self, id: &str) -> JobHandle {
        JobHandle {
            queue: self.clone(),
            id: id.to_owned(),
            shard: None,
            is_new: None,
        }
    }

    pub(super) fn added(&self, id: String, shard: u32, is_new: bool) -> JobHandle {
        JobHandle {
            queue: self.clone(),
            id,
            shard: Some(shard),
            is_new: Some(is_new),
        }
    }

    /// Asks for a job, and waits for its end if the call says so and the client has room for another wait. Without room,
    /// it pauses after an answer that is not final.
    pub(super) async fn get(&self, mut get: QueueGet) -> Result<QueueGot, CallFailed> {
        let mut how = CallOptions::new(Repeat::Always);
        let (shard, wait) = (get.shard, Duration::from_millis(get.wait_ms.into()));
        if wait.is_zero() {
            return self.ask(shard, get, how).await;
        }
        let started = Instant::now();
        let waits = Arc::clone(&self.0.client.inner.job_waits);
        let (got, interval) = match waits.try_acquire_owned() {
            Ok(room) => {
                how.patience = wait;
                let queue = self.clone();
                // The broker holds the call even if the caller goes, so a task keeps its room until the answer.
                let waiting = tokio::spawn(async move {
                    let _room = room;
                    queue.ask(shard, get, how).await
                });
                (waiting.await.map_err(interrupted)??, PAUSE)
            }
            Err(_) => {
                get.wait_ms = 0;
                (self.ask(shard, get, how).await?, LOOK_INTERVAL)
            }
        };
        let next_look = started + interval.min(wait);
        if QueueJobState::of(got.job.state).is_unfinished() && Instant::now() < next_look {
            sleep_until(next_look).await;
        }
        Ok(got)
    }
}

impl JobHandle {
    /// The id. For a job that was added outside a transaction, with no id, delay or expiry, it is its [`JobAddress`].
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the add that returned this handle added a job, rather than finding one with the same id. `None` for a
    /// handle from [`Queue::job`].
    #[must_use]
    pub fn is_new(&self) -> Option<bool> {
        self.is_new
    }

    /// The job's status.
    pub async fn status(&self) -> Result<QueueJobStatus, CallFailed> {
        drop(self.turn(CallKind::Read).await);
        let ask = |get| {
            self.queue.get(QueueGet {
                wants_progress: true,
                ..get
            })
        };
        Ok(match self.find(ask).await? {
            Some((_, got)) => QueueJobStatus::of(got.job, got.value),
            None => QueueJobStatus::bare(QueueJobState::Unknown),
        })
    }

    /// Waits until the job has ended, and returns what its handler returned. Cancel-safe.
    pub async fn result(&self) -> Result<Option<Bytes>, ResultFailed> {
        self.result_within(Duration::MAX).await
    }

    /// Like [`result`](Self::result), but fails with [`ResultFailed::Unfinished`] if the job has not ended after `wait`.
    pub async fn result_within(&self, wait: Duration) -> Result<Option<Bytes>, ResultFailed> {
        let started = Instant::now();
        drop(self.turn(CallKind::Read).await);
        let wants_result = self.queue.0.options.keeps_results;
        let id = self.id.clone();
        loop {
            let ask = |get| {
                let left = wait.saturating_sub(started.elapsed()).min(WAIT_MAX);
                self.queue.get(QueueGet {
                    // Rounding down would make the caller spin through its last millisecond.
                    wait_ms: millis_u32(left + Duration::from_micros(999)),
                    wants_result,
                    ..get
                })
            };
            let Some((_, got)) = self.find(ask).await? else {
                return Err(ResultFailed::Unknown { id });
            };
            return match QueueJobState::of(got.job.state) {
                QueueJobState::Done if !wants_result => Ok(None),
                QueueJobState::Done if !got.has_result => Err(ResultFailed::Missing { id }),
                QueueJobState::Done => match got.value.as_deref().and_then(problem_in) {
                    Some(problem) => Err(ResultFailed::Unusable { id, problem }),
                    None => Ok(got.value),
                },
                QueueJobState::Dead => {
                    let reason = got.job.error.unwrap_or_default().to_string();
                    Err(ResultFailed::Dead { id, reason })
                }
                QueueJobState::Cancelled => Err(ResultFailed::Cancelled { id }),
                QueueJobState::Expired => Err(ResultFailed::Expired { id }),
                QueueJobState::Unknown => Err(ResultFailed::Unknown { id }),
                QueueJobState::Scheduled
                | QueueJobState::Waiting
                | QueueJobState::Running
                | QueueJobState::Retrying => {
                    if started.elapsed() < wait {
                        continue;
                    }
                    Err(ResultFailed::Unfinished { id })
                }
            };
        }
    }

    /// Cancels the job, and returns whether it is cancelled now. A handler that is running it
    /// [is cancelled](crate::ActiveJob::is_cancelled) too.
    pub async fn cancel(&self) -> Result<bool, CallFailed> {
        let _turn = self.turn(CallKind::Change).await;
        let ask = |get: QueueGet| {
            let cancel = QueueCancel {
                shard: get.shard,
                group: get.group,
                id: get.id,
                offset: get.offset,
            };
            self.ask_once_appended(get.shard, cancel)
        };
        let found = self.find(ask).await?;
        Ok(found.is_some_and(|(_, got)| got.job.state == JobState::Cancelled))
    }

    /// Runs a scheduled or retrying job now, or redrives a dead one. Returns `false` for a job in any other state.
    pub async fn retry(&self) -> Result<bool, CallFailed> {
        let _turn = self.turn(CallKind::Change).await;
        let Some((shard, got)) = self.find(|get| self.queue.get(get)).await? else {
            return Ok(false);
        };
        let (group, offset) = (self.queue.group(), got.job.offset);
        match QueueJobState::of(got.job.state) {
            QueueJobState::Scheduled => {
                let id = self.id.as_str().into();
                let run = self.ask_once_appended(shard, ScheduleRun { shard, id });
                run.await.map(|_| true)
            }
            QueueJobState::Retrying => {
                let retried = group.retry_now(JobAddress { shard, offset });
                retried.await.map(|_| true)
            }
            QueueJobState::Dead => Ok(group.redrive(shard, Some(&[offset])).await?.count > 0),
            QueueJobState::Waiting
            | QueueJobState::Running
            | QueueJobState::Done
            | QueueJobState::Cancelled
            | QueueJobState::Expired
            | QueueJobState::Unknown => Ok(false),
        }
    }

    /// Waits for this client's earlier calls on the job.
    async fn turn(&self, kind: CallKind) -> Turn {
        let turn = self.queue.0.order.turns.take(self.id.as_str().into(), kind);
        turn.wait(self.queue.request_timeout()).await;
        turn
    }

    /// Sends a call, and repeats it while the job is on its way from the schedules to the stream.
    async fn ask_once_appended<A: Asks + Clone>(
        &self,
        shard: u32,
        call: A,
    ) -> Result<A::Reply, CallFailed> {
        let deadline = Instant::now() + self.queue.request_timeout();
        let how = CallOptions::new(Repeat::Always);
        loop {
            match self.queue.ask(shard, call.clone(), how).await {
                Err(CallFailed::Refused(refused))
                    if refused.reason.as_deref() == Some("being_appended")
                        && Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(PAUSE).await;
        }
    }

    pub(super) fn name(&self) -> JobName {
        match self.id.parse() {
            Ok(address) => JobName::Address(address),
            Err(_) if (1..=ID_BYTES_MAX).contains(&self.id.len()) => {
                JobName::Id(self.id.as_str().into())
            }
            Err(_) => JobName::Invalid,
        }
    }

    /// Calls `ask` for the job's shard. If the stream may have been replaced, it does so once more with the new layout.
    async fn find<F>(&self, ask: impl Fn(QueueGet) -> F) -> Result<Found, CallFailed>
    where
        F: Future<Output = Result<QueueGot, CallFailed>>,
    {
        let mut may_repeat = self.queue.fresh_layout().is_some();
        loop {
            match self.find_once(&ask).await {
                Err(failed) if may_repeat && may_be_misrouted(&failed) => may_repeat = false,
                found => return found,
            }
        }
    }

    async fn find_once<F>(&self, ask: &impl Fn(QueueGet) -> F) -> Result<Found, CallFailed>
    where
        F: Future<Output = Result<QueueGot, CallFailed>>,
    {
        let queue = &self.queue;
        let layout = queue.layout(WhenMissing::Fail).await?;
        let id = match self.name() {
            JobName::Id(id) => id,
            JobName::Invalid => return Ok(None),
            JobName::Address(JobAddress { shard, offset }) => {
                if shard >= layout.stream.shards {
                    queue.doubt_layout();
                    if shard >= queue.layout(WhenMissing::Fail).await?.stream.shards {
                        return Ok(None);
                    }
                }
                let mut get = queue.get_call(shard);
                get.offset = Some(offset);
                return Ok(Some((shard, ask(get).await?)));
            }
        };
        let home = layout.home(&self.id);
        let remembered = self.shard.filter(|shard| *shard < layout.stream.shards);
        let mut shard = remembered.unwrap_or(home);
        let mut has_asked_home = false;
        for _ in 0..SHARDS_ASKED_MAX {
            has_asked_home |= shard == home;
            let mut get = queue.get_call(shard);
            get.id = Some(id.clone());
            let got = ask(get).await?;
            let is_unknown = QueueJobState::of(got.job.state) == QueueJobState::Unknown;
            shard = match got.elsewhere {
                Some(elsewhere) => elsewhere,
                None if is_unknown && !has_asked_home => home,
                None => return Ok(Some((shard, got))),
            };
        }
        Ok(None)
    }
}
