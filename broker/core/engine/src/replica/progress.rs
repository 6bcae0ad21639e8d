//! Detects a data directory that was replaced by an older copy of itself.
//!
//! A broker counts the changes to its disk. It sends each value of the counter to its peers and the
//! control plane once the value is flushed. If one of them remembers a value that the disk never
//! had, the disk is an older copy.

use felix_model::TimeMs;

/// How many jumps are remembered. The counter jumps at each start of the broker.
const JUMPS_KEPT: usize = 8;

/// A counter that rises while a broker's disk changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Zero until the counter is first started.
    pub value: u64,
    /// The values before and after each jump, oldest first.
    pub jumps: Vec<(u64, u64)>,
}

impl Progress {
    /// Makes the counter jump to the current time in microseconds. Call it at each start of the broker. If the disk is
    /// an older copy, the jump skips the values that the newer disk had reached. A peer that remembers a skipped value
    /// then reveals the loss. If the clock went back, the only harm is that a loss may go unnoticed.
    pub fn start(&mut self, wall_clock: TimeMs) {
        let before = self.value;
        self.value = wall_clock.0.saturating_mul(1_000).max(before);
        self.jumps.push((before, self.value));
        let excess = self.jumps.len().saturating_sub(JUMPS_KEPT);
        self.jumps.drain(..excess);
    }

    /// Counts a change, if the counter was started.
    pub fn advance(&mut self) {
        self.value = self.value.saturating_add(u64::from(self.value > 0));
    }

    /// Whether the disk has lost the state that it had when the counter was at `remembered`.
    #[must_use]
    pub fn has_lost(&self, remembered: u64) -> bool {
        remembered > self.value
            || self
                .jumps
                .iter()
                .any(|&(before, after)| before < remembered && remembered < after)
    }

    /// Marks the loss as handled, so that it is not reported again when another broker remembers the same value.
    pub fn accept_loss(&mut self, remembered: u64) {
        self.value = self.value.max(remembered);
        self.jumps
            .retain(|&(before, after)| remembered <= before || after <= remembered);
    }
}
