//! Counts the work that one destination spends on one record, and fails the record if it exceeds the file's `limits`.
//!
//! The count depends only on the record and the expressions, not on time, so every attempt has the same result.

use parking_lot::Mutex;

use crate::failure::{Failure, Outcome};

/// The error code for a record that costs more than `limits.cost`.
const COST_LIMIT: &str = "cost_limit";
/// The error code for a record that needs a value larger than `limits.size`.
const SIZE_LIMIT: &str = "size_limit";
/// The error code for a lookup that has not been fetched yet. The record fails with this code only if it needs too many
/// rounds of lookups.
pub(crate) const LOOKUP_LIMIT: &str = "lookup_limit";
/// Handling this many bytes costs as much as one operation.
pub(crate) const BYTES_PER_OPERATION: u64 = 16;

/// The `limits` of a pipeline file.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) cost: u64,
    pub(crate) size: u64,
}

#[derive(Default)]
pub(crate) struct Meter(Mutex<MeterState>);

#[derive(Default)]
struct MeterState {
    /// The limits for the current record, or `None` between records.
    limits: Option<Limits>,
    spent: u64,
    /// The error for the exceeded limit. It is stored here because CEL's `||` and `&&` can discard an error.
    exceeded: Option<Failure>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            cost: 10_000_000,
            size: 64 << 20,
        }
    }
}

/// Whether a limit of the pipeline, rather than a fault of the record, caused this failure.
pub(crate) fn is_over_limit(failure: &Failure) -> bool {
    [COST_LIMIT, SIZE_LIMIT, LOOKUP_LIMIT].contains(&failure.code.as_str())
}

pub(crate) fn too_large(why: String) -> Failure {
    Failure::rejected(SIZE_LIMIT, why)
}

impl Meter {
    /// Runs `work` under the limits. Returns its result and its cost.
    pub(crate) fn within<T>(&self, limits: Limits, work: impl FnOnce() -> T) -> (T, u64) {
        *self.0.lock() = MeterState {
            limits: Some(limits),
            ..MeterState::default()
        };
        let result = work();
        (result, std::mem::take(&mut *self.0.lock()).spent)
    }

    /// Charges for `operations`, and for handling one value of `bytes` bytes. Fails if that exceeds a limit.
    pub(crate) fn charge(&self, operations: usize, bytes: usize) -> Outcome {
        self.check_size(bytes)?;
        let mut state = self.0.lock();
        let cost = (operations as u64).saturating_add(bytes as u64 / BYTES_PER_OPERATION);
        state.spent = state.spent.saturating_add(cost);
        match state.limits {
            Some(Limits { cost, .. }) if state.spent > cost => state.exceed(
                COST_LIMIT,
                format!("the record costs more than {cost} operations; simplify the expressions, or raise `limits.cost`"),
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_size(&self, bytes: usize) -> Outcome {
        self.check()?;
        let mut state = self.0.lock();
        match state.limits {
            Some(Limits { size, .. }) if bytes as u64 > size => state.exceed(
                SIZE_LIMIT,
                format!("a value or the output has more than {size} bytes; raise `limits.size`"),
            ),
            _ => Ok(()),
        }
    }

    /// Fails once the record has exceeded a limit.
    pub(super) fn check(&self) -> Outcome {
        self.0.lock().exceeded.clone().map_or(Ok(()), Err)
    }
}

impl MeterState {
    fn exceed(&mut self, code: &str, message: String) -> Outcome {
        Err(self
            .exceeded
            .insert(Failure::rejected(code, message))
            .clone())
    }
}
