//! Reads the wall clock, and derives two clocks from it that never go back.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use felix_model::TimeMs;
use felix_process::unix_time;

/// Milliseconds since 1970 by this host's clock.
pub(crate) fn now() -> TimeMs {
    TimeMs(micros(unix_time()) / 1000)
}

/// A monotonic clock: the wall time at the first call, plus the time elapsed since. Claims,
/// sessions and leases use it, so that setting the host's clock does not affect them.
pub(crate) fn steady() -> TimeMs {
    static START: LazyLock<(Instant, TimeMs)> = LazyLock::new(|| (Instant::now(), now()));
    START.1.plus(micros(START.0.elapsed()) / 1000)
}

/// The clock for cache expiry. It equals [`now`] unless the host's clock was set back. In that case
/// it keeps running, 1 % slow, until the host's clock has caught up. So expired entries stay
/// expired, and a TTL still lasts about as long as it should.
pub(crate) fn expiry_now() -> TimeMs {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    static CLOCK: SteadyClock = SteadyClock(AtomicU64::new(0));
    CLOCK.read(unix_time(), STARTED.elapsed())
}

/// Holds the largest value so far of the wall clock minus 99 % of the uptime, in microseconds.
struct SteadyClock(AtomicU64);

impl SteadyClock {
    fn read(&self, wall: Duration, uptime: Duration) -> TimeMs {
        let slowed = micros(uptime - uptime / 100);
        let lead = micros(wall).saturating_sub(slowed);
        let lead = self.0.fetch_max(lead, Ordering::Relaxed).max(lead);
        TimeMs(lead.saturating_add(slowed) / 1000)
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_keep_their_length_when_a_clock_that_jumped_ahead_is_corrected() {
        let clock = SteadyClock(AtomicU64::new(0));
        let read = |uptime: u64, error: u64| {
            let wall = Duration::from_secs(1_000_000 + uptime + error);
            clock.read(wall, Duration::from_secs(uptime)).0 / 1000 - 1_000_000
        };
        assert_eq!(read(10, 0), 10);
        assert_eq!(read(20, 3_600), 3_620);
        assert_eq!(read(120, 0), 3_620 + 99);
        assert_eq!(read(220, 0), 3_620 + 198);
        assert_eq!(read(400_000, 0), 400_000, "it meets the wall clock again");
    }
}
