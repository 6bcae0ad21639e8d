//! The errors of transactions.

use felix_wire::error::Code;
use felix_wire::extension::raw::RawError;
use felix_wire::extension::transactions::{TransactionAnswer, TransactionError};

use super::{CallFailed, Refused, Retry};

/// Why a transaction did not commit. None of its writes took effect, unless the error is
/// [`OutcomeUnknown`](Self::OutcomeUnknown). Each variant holds a human-readable explanation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionFailed {
    /// Another transaction held a key, or a shard was unavailable. Run the transaction again.
    #[error("the transaction met a conflict: {0}")]
    Conflict(String),
    /// A key changed after it was read, or a condition did not hold. Run the transaction again.
    #[error("a condition of the transaction did not hold: {0}")]
    ConditionFailed(String),
    /// A transient fault, such as a failover or a timeout, aborted the transaction. Run it again.
    #[error("the transaction was aborted and may be run again: {0}")]
    Aborted(String),
    /// The transaction acknowledged a record, but the worker had lost its claim on that record. The work is left to
    /// another delivery of the record.
    #[error("the transaction lost the claim on a record: {0}")]
    ClaimLost(String),
    /// Another client took this client's fixed transactional id.
    #[error("this client lost its transactional id; connect again to take it back: {0}")]
    Fenced(String),
    /// The commit was sent, but its outcome could not be learned. Either all writes took effect, or none did.
    #[error("the transaction may have committed; check its writes before you run it again: {0}")]
    OutcomeUnknown(String),
    /// The transaction was used after its commit or abort.
    #[error("the transaction has already ended; begin a new one")]
    Ended,
    /// A read failed, or the broker refused the transaction for a reason that a retry will not fix.
    #[error(transparent)]
    Call(#[from] CallFailed),
    /// An add would have taken a counter past a [bound](crate::Transaction::bound_counter).
    #[error("the transaction would take a counter out of its bounds: {0}")]
    OutOfBounds(BoundPassed),
}

/// The counter that a transaction would have taken past its `min` or `max`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct BoundPassed {
    /// The counter's cache.
    pub cache: String,
    /// The counter's key.
    pub key: String,
    /// A human-readable explanation.
    pub message: String,
}

impl TransactionFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Conflict(_) => TransactionError::Conflict.word(),
            Self::ConditionFailed(_) => TransactionError::ConditionFailed.word(),
            Self::OutOfBounds(_) => TransactionError::OutOfBounds.word(),
            Self::Aborted(_) => "transaction_aborted",
            Self::ClaimLost(_) => TransactionError::ClaimLost.word(),
            Self::Fenced(_) => TransactionError::Fenced.word(),
            Self::OutcomeUnknown(_) => "outcome_unknown",
            Self::Ended => "transaction_ended",
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether running the transaction again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Conflict(_) | Self::ConditionFailed(_) | Self::Aborted(_) => Retry::Retry,
            Self::ClaimLost(_) | Self::Fenced(_) | Self::OutOfBounds(_) | Self::Ended => {
                Retry::Fatal
            }
            Self::OutcomeUnknown(_) => Retry::OutcomeUnknown,
            Self::Call(failed) => failed.retry(),
        }
    }

    /// This error as a [`CallFailed`], or `None` if a retry may fix it.
    pub(crate) fn as_fatal(&self) -> Option<CallFailed> {
        if self.retry() != Retry::Fatal {
            return None;
        }
        if let Self::Call(failed) = self {
            return Some(failed.clone());
        }
        Self::refused(self.code(), self.to_string()).as_fatal()
    }

    /// Builds the error for a refusal that a retry of the transaction will not fix.
    pub(crate) fn refused(code: &str, message: String) -> Self {
        Self::Call(CallFailed::Refused(Refused {
            code: code.to_owned(),
            message,
            retry: Retry::Fatal,
            reason: None,
            number: None,
        }))
    }

    /// Builds the error for a transaction that has too many bytes of `what`.
    pub(crate) fn over_limit(what: &str, bytes: usize, limit: usize) -> Self {
        let message = format!(
            "the transaction has {bytes} bytes of {what}, but the limit is {limit}; split it"
        );
        Self::refused(TransactionError::LimitExceeded.word(), message)
    }

    /// Converts the error of a call that failed before the commit was sent. The outcome is never unknown: even if the
    /// call was applied, the transaction has not committed.
    pub(crate) fn before_commit(failed: CallFailed) -> Self {
        let over_limit = TransactionError::LimitExceeded.word();
        if let CallFailed::Refused(refused) = &failed
            && refused.reason.as_deref() == Some(over_limit)
        {
            return Self::refused(over_limit, refused.message.clone());
        }
        let is_stale = matches!(
            failed.raw_error(),
            RawError::InvalidProducerEpoch | RawError::OutOfOrderSequence
        );
        let is_lasting = failed.retry() == Retry::Fatal || failed.code() == Code::NotFound.name();
        if is_lasting && !is_stale {
            Self::Call(failed)
        } else {
            Self::Aborted(failed.to_string())
        }
    }

    /// Converts an error from the transaction coordinator. Use this only when the transaction is known not to have
    /// committed.
    pub(crate) fn answered(answer: &TransactionAnswer) -> Self {
        let message = answer.message.to_string();
        match TransactionError::from_number(answer.error) {
            Some(TransactionError::Conflict) => Self::Conflict(message),
            Some(TransactionError::ConditionFailed) => Self::ConditionFailed(message),
            Some(TransactionError::ClaimLost) => Self::ClaimLost(message),
            // The answer names the counter only in its text. The transaction finds it out before it reports the error.
            Some(TransactionError::OutOfBounds) => Self::OutOfBounds(BoundPassed {
                cache: String::new(),
                key: String::new(),
                message,
            }),
            Some(TransactionError::Fenced) => Self::Fenced(message),
            Some(
                TransactionError::InvalidState
                | TransactionError::UnknownProducer
                | TransactionError::StaleStamp,
            ) => Self::Aborted(message),
            Some(error) => Self::refused(error.word(), message),
            None => Self::refused(&format!("code_{}", answer.error), message),
        }
    }
}
