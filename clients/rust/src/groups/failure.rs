//! How a handler fails a job, and how the worker reports it.

use std::fmt::{self, Display};
use std::time::Duration;

use super::ActiveJob;
use crate::error::SettleFailed;
use crate::queues::Queue;

/// Why a handler failed. `?` converts any error, and then the group's retry policy decides what follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFailed {
    pub(super) reason: String,
    pub(super) wish: Wish,
}

/// What the handler wants to happen to its failed job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// A retry after this delay, or else after the policy's backoff.
    Retry(Option<Duration>),
    DeadLetter,
}

impl JobFailed {
    /// Makes the job a dead letter at once, because another attempt cannot help.
    pub fn reject(reason: impl Display) -> Self {
        Self {
            wish: Wish::DeadLetter,
            ..Self::from(reason)
        }
    }

    /// Runs the job again after `delay` (at most twelve hours) instead of the policy's backoff. The attempt counts, so
    /// after the last one the job becomes a dead letter. But while the worker [is stopping](ActiveJob::is_stopping), a
    /// delay of zero gives the job back without counting the attempt.
    pub fn retry_in(delay: Duration, reason: impl Display) -> Self {
        Self {
            wish: Wish::Retry(Some(delay)),
            ..Self::from(reason)
        }
    }
}

// `JobFailed` cannot implement `Display`, because this would then overlap with `From<T> for T`.
impl<E: Display> From<E> for JobFailed {
    fn from(error: E) -> Self {
        Self {
            reason: format!("{error:#}"),
            wish: Wish::Retry(None),
        }
    }
}

/// An attempt that did not end well. It displays as a sentence that names the job and its fate, without the reason.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// The job.
    pub job: ActiveJob,
    /// The handler's error, or the worker's own explanation.
    pub reason: String,
    /// What became of the job.
    pub fate: JobFate,
}

/// What became of a job after a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobFate {
    /// The job runs again after this delay.
    Retry(Duration),
    /// The job is a dead letter.
    DeadLetter,
    /// The job was given back, and the attempt does not count. Its transaction kept conflicting or met a quota, or its
    /// handler asked for an immediate retry while the worker was stopping.
    Released,
    /// The handler had already settled the job.
    Settled,
    /// The broker did not take the attempt's result, so the job may run again.
    Unknown(SettleFailed),
}

impl Display for ActiveJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.is_from_queue() {
            true => Queue::id_of(self),
            false => self.offset.to_string(),
        };
        write!(
            f,
            "attempt {} at job {name} of stream `{}` (shard {}, group `{}`)",
            self.attempts,
            self.stream(),
            self.shard,
            self.group().name()
        )
    }
}

impl Display for FailedAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} failed; ", self.job)?;
        match &self.fate {
            JobFate::Retry(delay) => write!(f, "the job runs again in {delay:?}"),
            JobFate::DeadLetter => write!(f, "the job is now a dead letter"),
            JobFate::Released => write!(
                f,
                "it met conflicts, a quota or a shutdown, so it does not count"
            ),
            JobFate::Settled => write!(f, "its handler had already settled the job"),
            JobFate::Unknown(failed) => write!(f, "the job may run again, because {failed}"),
        }
    }
}
