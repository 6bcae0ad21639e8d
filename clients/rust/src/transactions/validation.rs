//! Checks that a failed transaction saw a state that existed.
//!
//! Reads are not a snapshot, and a refused commit reports only the first objection of any shard. So an error may come
//! from values that never held together. A second commit, which has the same conditions and writes nothing, finds that
//! out: it succeeds only if they all hold at one moment. Reading the keys again would not do, because a counter or an
//! absent key can change and change back.

use super::Transaction;
use super::writes::{Bound, Writes};
use crate::error::{BoundPassed, TransactionFailed};

impl Transaction {
    /// Returns the error to report for a commit that failed with `failed`, and had these conditions and bounds.
    pub(super) async fn validate(
        &self,
        failed: TransactionFailed,
        conditions: Writes,
        bounds: &[Bound],
    ) -> TransactionFailed {
        if let TransactionFailed::OutOfBounds(passed) = &failed {
            return self.find_bound(&passed.message, &conditions, bounds).await;
        }
        if !matches!(failed, TransactionFailed::Call(_)) || conditions.is_empty() {
            return failed;
        }
        match self.send(conditions).await {
            // If the conditions are refused by themselves, the writes are not the cause.
            Ok(()) | Err(TransactionFailed::Call(_)) => failed,
            Err(stale) => stale,
        }
    }

    /// Finds a counter that is past its bound while the conditions hold.
    async fn find_bound(
        &self,
        message: &str,
        conditions: &Writes,
        bounds: &[Bound],
    ) -> TransactionFailed {
        let is_only = bounds.len() == 1;
        for bound in bounds {
            // A read is cheaper than a commit, but needs a permission that the client may lack.
            if !is_only
                && let Ok(sum) = self.read_sum(&bound.key).await
                && bound.allows(sum)
            {
                continue;
            }
            let checked = match is_only && conditions.is_empty() {
                true => Ok(()),
                false => self.send(conditions.conditions().violating(bound)).await,
            };
            match checked {
                Ok(()) => {
                    return TransactionFailed::OutOfBounds(BoundPassed {
                        cache: bound.key.cache.to_string(),
                        key: bound.key.key.to_string(),
                        message: match is_only {
                            true => message.to_owned(),
                            false => bound.to_string(),
                        },
                    });
                }
                Err(TransactionFailed::OutOfBounds(_)) => {}
                Err(failed) => return failed,
            }
        }
        TransactionFailed::ConditionFailed("a counter changed during the commit".to_owned())
    }
}
