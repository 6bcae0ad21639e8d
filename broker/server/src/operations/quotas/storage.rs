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

/// The writes that a broker has accepted past a storage quota, less the space that has been freed since.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    bytes: u64,
    /// The lowest usage since the first of them. Only a fall below it counts as freed.
    lowest_usage: Option<u64>,
}

impl Reserve {
    /// Whether the writes, or else the growth of the usage, are below `size`. Neither measure will do alone: writes
    /// that replace each other take no more space, and the usage leaps whenever a log reserves space.
    pub(super) fn has_room(&self, size: u64, usage: u64) -> bool {
        let growth = usage.saturating_sub(self.lowest_usage.unwrap_or(usage));
        self.bytes.min(growth) < size
    }

    pub(super) fn add(&mut self, bytes: u64, usage: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.lowest_usage.get_or_insert(usage);
    }

    pub(super) fn measured(&mut self, usage: u64) {
        if let Some(lowest) = &mut self.lowest_usage {
            self.bytes = self.bytes.saturating_sub(lowest.saturating_sub(usage));
            *lowest = usage.min(*lowest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_low_of_the_usage_pays_for_more_writes() {
        let mut reserve = Reserve::default();
        reserve.add(30, 100);
        let counted = [130, 100, 90, 120, 90, 50].map(|usage| {
            reserve.measured(usage);
            reserve.bytes
        });
        assert_eq!(counted, [30, 30, 20, 20, 20, 0]);
    }

    #[test]
    fn a_reserve_is_used_up_only_by_writes_that_take_space() {
        let mut reserve = Reserve::default();
        reserve.add(29, 100);
        assert!(reserve.has_room(30, 500));
        reserve.add(1, 500);
        assert!(reserve.has_room(30, 129));
        assert!(!reserve.has_room(30, 130));
    }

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
