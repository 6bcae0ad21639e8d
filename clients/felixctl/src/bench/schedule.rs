//! Spaces the requests of a benchmark at a steady rate.

use std::time::{Duration, Instant};

/// The times at which requests are due. A slow answer does not move them.
pub(super) struct Schedule {
    interval: Duration,
    next: Instant,
    /// When the timer last fired.
    woken: Instant,
}

impl Schedule {
    pub(super) fn new(first: Instant, interval: Duration) -> Self {
        Self {
            interval,
            next: first,
            woken: first,
        }
    }

    /// Waits until the next request is due, and returns the time from which its latency is measured. If an earlier
    /// request made it late, that delay counts. If the benchmark's own timer fired late, that delay does not.
    pub(super) async fn due(&mut self) -> Instant {
        if Instant::now() < self.next {
            tokio::time::sleep_until(self.next.into()).await;
            self.woken = Instant::now();
        }
        let due = self.next.max(self.woken);
        self.next += self.interval;
        due
    }
}

/// The time that `records` take at `rate` records a second. `None` if the rate is zero, which means no limit.
pub(super) fn time_for(records: usize, rate: u64) -> Option<Duration> {
    let nanos = (records as u64).saturating_mul(1_000_000_000);
    nanos.checked_div(rate).map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_late_request_is_measured_from_when_it_was_due() {
        let first = Instant::now().checked_sub(Duration::from_secs(1)).unwrap();
        let mut schedule = Schedule::new(first, time_for(4, 100).unwrap());
        assert_eq!(schedule.due().await, first);
        assert_eq!(schedule.due().await, first + Duration::from_millis(40));
    }
}
