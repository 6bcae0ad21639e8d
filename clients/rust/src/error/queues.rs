//! The errors of waiting for a job's result.

use super::{CallFailed, Retry};

/// Why a job has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResultFailed {
    /// The job had not ended when the wait did.
    #[error("job {id} has not ended yet; wait longer, and check that a worker serves its queue")]
    Unfinished {
        /// The job's id.
        id: String,
    },
    /// The job is a dead letter.
    #[error("job {id} is a dead letter: {reason}")]
    Dead {
        /// The job's id.
        id: String,
        /// The error of its last attempt.
        reason: String,
    },
    /// The job was cancelled.
    #[error("job {id} was cancelled")]
    Cancelled {
        /// The job's id.
        id: String,
    },
    /// There never was such a job, or the queue no longer knows it.
    #[error("the queue knows no job {id}; check the id, or keep jobs for longer")]
    Unknown {
        /// The job's id.
        id: String,
    },
    /// The job is done, but its worker stored no result.
    #[error("job {id} is done, but its result has expired, or its worker stores no results")]
    Missing {
        /// The job's id.
        id: String,
    },
    /// A failure that any request can have.
    #[error(transparent)]
    Call(#[from] CallFailed),
    /// The job did not start in time.
    #[error("job {id} expired before it started")]
    Expired {
        /// The job's id.
        id: String,
    },
    /// The job is done, but what its handler returned could not be stored.
    #[error("job {id} is done, but its result is unusable: {problem}")]
    Unusable {
        /// The job's id.
        id: String,
        /// What was wrong with the result.
        problem: String,
    },
}

impl ResultFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Unfinished { .. } => "job_unfinished",
            Self::Dead { .. } => "job_dead",
            Self::Cancelled { .. } => "job_cancelled",
            Self::Unknown { .. } => "job_unknown",
            Self::Missing { .. } => "result_missing",
            Self::Expired { .. } => "job_expired",
            Self::Unusable { .. } => "result_unusable",
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Unfinished { .. } => Retry::Retry,
            Self::Dead { .. }
            | Self::Cancelled { .. }
            | Self::Unknown { .. }
            | Self::Expired { .. }
            | Self::Unusable { .. }
            | Self::Missing { .. } => Retry::Fatal,
            Self::Call(failed) => failed.retry(),
        }
    }
}
