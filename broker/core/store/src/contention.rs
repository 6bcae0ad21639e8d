//! Notices when uploads wait too long for a core.
//!
//! Paced uploads let all other threads go first. If the cores have no spare time, those uploads would fall behind, so
//! they then compete like any other work.

use std::time::{Duration, Instant};

/// Uploads may spend one part in this many of their time waiting for a core.
const WAIT_DIVISOR: u32 = 4;

/// The cores count as busy after a wait of this length, or after shorter waits exceed their share by as much.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(100);

/// How long the cores then count as busy.
const BUSY_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// By how much the waits exceeded their share at `last_wait`.
    excess: Duration,
    last_wait: Option<Instant>,
    busy_until: Option<Instant>,
}

impl Contention {
    pub(crate) fn record_wait(&mut self, wait: Duration, now: Instant) {
        let elapsed = self
            .last_wait
            .map_or(wait, |last| now.saturating_duration_since(last));
        self.last_wait = self.last_wait.max(Some(now));
        // Several uploads may have waited at once, and that time counts only once.
        self.excess = self.excess.saturating_sub(elapsed / WAIT_DIVISOR) + wait.min(elapsed);
        if self.excess.max(wait) >= WAIT_MAX {
            self.set_busy(now);
        }
    }

    pub(crate) fn set_busy(&mut self, now: Instant) {
        self.excess = Duration::ZERO;
        self.busy_until = Some(now + BUSY_TIME);
    }

    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits this long in every 10 ms, and returns after how many waits the cores count as busy.
    fn waits_until_busy(wait_ms: u64) -> Option<u64> {
        let (mut contention, start) = (Contention::default(), Instant::now());
        (1..10_000).find(|number| {
            let now = start + Duration::from_millis(10 * number);
            contention.record_wait(Duration::from_millis(wait_ms), now);
            contention.is_busy(now)
        })
    }

    #[test]
    fn short_waits_add_up_only_beyond_a_quarter_of_the_time() {
        assert_eq!([2, 5, 10].map(waits_until_busy), [None, Some(39), Some(13)]);
    }

    #[test]
    fn a_pause_that_eight_uploads_share_counts_once() {
        let (mut contention, now) = (Contention::default(), Instant::now());
        for _ in 0..8 {
            contention.record_wait(Duration::from_millis(20), now);
        }
        assert!(!contention.is_busy(now));
    }

    #[test]
    fn one_long_wait_makes_the_cores_count_as_busy_for_ten_seconds() {
        let (mut contention, start) = (Contention::default(), Instant::now());
        contention.record_wait(Duration::from_secs(60), start);
        assert!(contention.is_busy(start + Duration::from_secs(9)));
        let later = start + Duration::from_secs(10);
        contention.record_wait(Duration::from_millis(1), later);
        assert!(!contention.is_busy(later));
    }
}
