//! Estimates the storage of a tenant or a namespace between two measurements.
//!
//! A measurement is seconds old when it arrives, so it lacks the latest writes. Adding those to it would count some of
//! them twice. Instead, each measurement is kept with the writes since its arrival, until a newer one must include
//! them. The largest of these sums is the estimate.

use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct StorageEstimate {
    /// When each measurement arrived, and its bytes plus those written since. Oldest first.
    sums: VecDeque<(Duration, u64)>,
}

impl StorageEstimate {
    pub(super) fn bytes(&self) -> u64 {
        self.sums.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// Counts a write that this broker has accepted.
    pub(super) fn add(&mut self, bytes: u64, now: Duration) {
        if self.sums.is_empty() {
            self.sums.push_back((now, 0));
        }
        for (_, sum) in &mut self.sums {
            *sum = sum.saturating_add(bytes);
        }
    }

    /// Adds a measurement, which includes every write that is older than `age`.
    pub(super) fn measured(&mut self, bytes: u64, age: Duration, now: Duration) {
        self.sums.push_back((now, bytes));
        while self.sums.get(1).is_some_and(|(next, _)| *next + age <= now) {
            self.sums.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_counts_once_from_its_start_and_freed_space_counts_once_it_is_certain() {
        let mut estimate = StorageEstimate::default();
        let seconds = Duration::from_secs;
        estimate.measured(10, seconds(2), seconds(0));
        estimate.add(60, seconds(0));
        let measurements = [10, 70, 70, 5, 5, 5].into_iter().zip(1..);
        let estimates = measurements.map(|(bytes, second)| {
            estimate.measured(bytes, seconds(2), seconds(second));
            estimate.bytes()
        });
        assert_eq!(Vec::from_iter(estimates), [70, 70, 70, 70, 70, 5]);
    }
}
