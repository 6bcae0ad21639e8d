//! Schedules the retries of a message.

use felix_model::TimeMs;

/// The wait before the first retry. Connections are reliable, so retries are rare.
const FIRST_RETRY_MS: u64 = 500;
/// The longest wait between retries. It is long so that the retries of thousands of logs stay cheap while a peer is
/// down.
const RETRY_MS_MAX: u64 = 8_000;

/// A retry timer that fires at once, and then after waits that double each time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backoff {
    pub(super) due: TimeMs,
    wait_ms: u64,
}

impl Backoff {
    /// A timer that first fires at `due`.
    pub(super) fn starting_at(due: TimeMs) -> Self {
        Self { due, wait_ms: 0 }
    }

    pub(super) fn fire(&mut self, now: TimeMs) -> bool {
        let is_due = self.due <= now;
        if is_due {
            self.wait_ms = (self.wait_ms * 2).clamp(FIRST_RETRY_MS, RETRY_MS_MAX);
            self.due = now.plus(self.wait_ms);
        }
        is_due
    }
}
