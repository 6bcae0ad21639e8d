//! Works out whether a transaction committed, from the answers to its commit request and to any retries. Does no I/O.

use felix_model::transaction::Stamp;
use felix_wire::error::Code;
use felix_wire::extension::transactions::{NOT_FINALIZED, TransactionAnswer, TransactionError};

use crate::error::{CallFailed, Retry, TransactionFailed};

/// The state of one commit whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct Pending {
    /// The stamp to send with the commit. It starts as the id's current stamp, and follows the coordinator's answers
    /// until it is the position of the decision.
    pub(super) stamp: Stamp,
    /// An earlier attempt may have committed the transaction.
    pub(super) is_in_doubt: bool,
    /// Whether the coordinator is known to have opened the transaction. From then on, the commit must not open one.
    pub(super) is_opened: bool,
}

#[derive(Debug)]
pub(super) enum Next {
    /// Send the commit again. The string is the reason.
    Repeat(String),
    /// The broker cannot take a transaction in one request, and this attempt has changed nothing.
    InSteps,
    /// The coordinator decided the transaction. The id's next transaction must send this stamp.
    Decided(Result<(), TransactionFailed>, Option<Stamp>),
    /// The transaction did not commit, and may still be open.
    Failed(TransactionFailed),
    /// The transaction may have committed, and retrying the commit will not reveal whether it did.
    Unknown(String),
}

pub(super) fn stamp_of(answer: &TransactionAnswer) -> Option<Stamp> {
    answer.stamp.clone().map(Stamp::from)
}

/// Whether a quota, a full disk or a full queue refused the call before it changed anything.
pub(super) fn is_overloaded(failed: &CallFailed) -> bool {
    failed.code() == Code::Overloaded.name()
}

impl Pending {
    /// For an open transaction.
    pub(super) fn new(number: Stamp) -> Self {
        Self {
            stamp: number,
            is_in_doubt: false,
            is_opened: true,
        }
    }

    /// For a transaction in one request.
    pub(super) fn one_request(stamp: Stamp) -> Self {
        Self {
            is_opened: false,
            ..Self::new(stamp)
        }
    }

    pub(super) fn next(&mut self, answer: Result<TransactionAnswer, CallFailed>) -> Next {
        match answer {
            Ok(answer) if answer.error == 0 => Next::Decided(Ok(()), stamp_of(&answer)),
            Ok(answer) => self.on_error(&answer),
            Err(failed) => self.on_refusal(failed),
        }
    }

    fn on_error(&mut self, answer: &TransactionAnswer) -> Next {
        match (
            TransactionError::from_number(answer.error),
            stamp_of(answer),
        ) {
            // Opening the transaction would have changed the stamp.
            (Some(TransactionError::Busy), Some(stamp))
                if !self.is_opened && stamp == self.stamp =>
            {
                Next::Repeat(answer.message.to_string())
            }
            (Some(TransactionError::Busy), _) => self.doubt(answer.message.to_string()),
            // A higher stamp means that this transaction was opened or decided, because nothing else raises the stamp
            // within an epoch. Retry with it to get the outcome. A lower stamp means that the coordinator lost the
            // transaction, so a retry would return the previous transaction's outcome.
            (Some(TransactionError::StaleStamp), Some(stamp))
                if stamp > self.stamp && (self.is_opened || self.is_in_doubt) =>
            {
                self.is_opened = true;
                self.stamp = stamp;
                self.doubt(answer.message.to_string())
            }
            (
                Some(
                    TransactionError::Conflict
                    | TransactionError::ConditionFailed
                    | TransactionError::ClaimLost
                    | TransactionError::WriteRefused
                    | TransactionError::OutOfBounds
                    | TransactionError::QueueFull
                    | TransactionError::InvalidState,
                ),
                stamp,
            ) => Next::Decided(Err(TransactionFailed::answered(answer)), stamp),
            _ if self.is_in_doubt => Next::Unknown(answer.message.to_string()),
            _ => Next::Failed(TransactionFailed::answered(answer)),
        }
    }

    fn doubt(&mut self, why: String) -> Next {
        self.is_in_doubt = true;
        Next::Repeat(why)
    }

    /// Handles a failed commit call. After a transient fault the outcome is in doubt, because the coordinator may have
    /// written its decision and then lost leadership of its shard.
    fn on_refusal(&mut self, failed: CallFailed) -> Next {
        if !self.is_opened {
            let is_unsent = matches!(failed, CallFailed::Connect(_) | CallFailed::NotSent { .. });
            if (is_unsent || is_overloaded(&failed)) && failed.retry() != Retry::Fatal {
                return Next::Repeat(failed.to_string());
            }
            // An earlier release does not know the call's new field.
            if matches!(&failed, CallFailed::Refused(it) if matches!(it.reason.as_deref(), Some(NOT_FINALIZED | "malformed")))
            {
                return Next::InSteps;
            }
        }
        // An answer that cannot be read may have been a success.
        self.is_in_doubt |= matches!(failed, CallFailed::Protocol { .. });
        let failed = TransactionFailed::before_commit(failed);
        if let TransactionFailed::Aborted(why) = failed {
            self.doubt(why)
        } else if self.is_in_doubt {
            Next::Unknown(failed.to_string())
        } else {
            Next::Failed(failed)
        }
    }
}
