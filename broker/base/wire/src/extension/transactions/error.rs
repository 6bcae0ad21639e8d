//! The errors of transaction calls.

macro_rules! errors {
    ($( $(#[$meta:meta])* $number:literal $name:ident $word:literal, )*) => {
        /// An error of a transaction call. Numbers below 1000 are Kafka's error codes. When a whole call is refused,
        /// the error's name is the refusal's reason.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        #[repr(i16)]
        pub enum TransactionError {
            $( $(#[$meta])* $name = $number, )*
        }

        impl TransactionError {
            /// Every error, in numeric order.
            pub const ALL: &[Self] = &[$( Self::$name, )*];

            /// The error's stable name.
            pub const fn word(self) -> &'static str {
                match self { $( Self::$name => $word, )* }
            }
        }
    };
}

errors! {
    /// The transactional id is still busy, or a shard is unavailable. Retry the call.
    14 Busy "coordinator_load_in_progress",
    /// No transaction is open, or the call tries to commit an aborted transaction or to abort a committed one.
    48 InvalidState "invalid_txn_state",
    /// The id is unknown, or belongs to another producer id.
    49 UnknownProducer "invalid_producer_id_mapping",
    /// The timeout is out of range.
    50 InvalidTimeout "invalid_transaction_timeout",
    /// The caller lacks `transaction.use` on the id.
    53 Forbidden "transactional_id_authorization_failed",
    /// This shard was not added, because another one in the call was refused.
    55 NotAttempted "operation_not_attempted",
    /// An open transaction is about to change the group's position. Retry the call.
    88 UnstableOffset "unstable_offset_commit",
    /// The transaction timed out, or a newer producer took the id.
    90 Fenced "producer_fenced",
    /// The coordinator knows no such id or transaction.
    105 NotFound "transactional_id_not_found",
    /// The call's stamp is missing or old, so nothing changed. Send it again with the stamp in the answer.
    1001 StaleStamp "stale_stamp",
    /// The transaction or its tenant is over a limit.
    1002 LimitExceeded "transaction_limit",
    /// The transaction aborted, because another transaction holds one of its keys or a shard was unavailable. Retry the
    /// transaction.
    1003 Conflict "transaction_conflict",
    /// The transaction aborted, because a condition on a cache key did not hold. Read the key again.
    1004 ConditionFailed "condition_failed",
    /// The transaction aborted, because the worker lost its claim on a record that the transaction acknowledges.
    1005 ClaimLost "claim_lost",
    /// The transaction aborted, because a shard cannot apply one of its writes. A retry will not help.
    1006 WriteRefused "write_refused",
    /// The cluster has not enabled transactions yet.
    1007 NotEnabled "transactions_not_enabled",
    /// The transaction aborted, because an add would take a counter past a bound that the transaction has set.
    1008 OutOfBounds "out_of_bounds",
    /// The transaction aborted, because a queue has no room for one of its jobs.
    1009 QueueFull "queue_full",
}

impl TransactionError {
    /// The number in a reply.
    pub const fn number(self) -> i16 {
        self as i16
    }

    /// The error with this number. `None` for 0 and for unknown numbers.
    pub fn from_number(number: i16) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.number() == number)
    }

    /// Looks up an error by its name, as given in a refusal's reason.
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.word() == word)
    }
}
