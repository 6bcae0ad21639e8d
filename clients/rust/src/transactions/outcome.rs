//! Works out whether a transaction committed, from the answers to its commit request and to any retries. Does no I/O.

use felix_model::transaction::Stamp;
use felix_wire::extension::transactions::{TransactionAnswer, TransactionError};

use crate::error::{CallFailed, TransactionFailed};

/// The state of one commit whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct Pending {
    /// The stamp to send with the commit. It starts as the transaction's number. If the coordinator has already decided
    /// the transaction, it becomes the position of that decision.
    pub(super) stamp: Stamp,
    /// An earlier attempt may have committed the transaction.
    is_in_doubt: bool,
}

#[derive(Debug)]
pub(super) enum Next {
    /// Send the commit again. The string is the reason.
    Repeat(String),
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

impl Pending {
    pub(super) fn new(number: Stamp) -> Self {
        Self {
            stamp: number,
            is_in_doubt: false,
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
            (Some(TransactionError::Busy), _) => self.doubt(answer.message.to_string()),
            // A higher stamp means that this transaction was decided, because nothing else raises the stamp within an
            // epoch. Retry with it to get the outcome. A lower stamp means that the coordinator lost the transaction,
            // so a retry would return the previous transaction's outcome.
            (Some(TransactionError::StaleStamp), Some(stamp)) if stamp > self.stamp => {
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
