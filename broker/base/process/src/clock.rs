//! Reads the wall clock, and stands in for it while it disagrees with the cluster's time.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// Clocks that differ by no more than this agree. It is below the leeway of tokens and revocations.
pub const TOLERANCE: Duration = Duration::from_secs(2);

/// The time on which a majority of the brokers agreed. A broker sets it for all servers in its process.
pub static CLUSTER_TIME: ReferenceClock = ReferenceClock::unset();

/// A time of day that advances with the monotonic clock, so that setting the system's clock does not move it.
#[derive(Debug)]
pub struct ReferenceClock {
    /// Its reading in Unix milliseconds when [`uptime`] was zero, or 0 if it is not set.
    origin_ms: AtomicU64,
}

impl ReferenceClock {
    /// A clock that corrects nothing until it is set.
    #[must_use]
    pub const fn unset() -> Self {
        Self {
            origin_ms: AtomicU64::new(0),
        }
    }

    /// Sets the time since 1970 that this clock would have read when [`uptime`] was zero.
    pub fn set_origin(&self, origin: Option<Duration>) {
        self.origin_ms
            .store(origin.map_or(0, millis), Ordering::Relaxed);
    }

    /// This clock's time, if the system's time disagrees with it.
    #[must_use]
    pub fn correct(&self, system: Duration) -> Option<Duration> {
        let origin_ms = self.origin_ms.load(Ordering::Relaxed);
        let time = (origin_ms > 0).then(|| Duration::from_millis(origin_ms) + uptime());
        time.filter(|time| time.abs_diff(system) > TOLERANCE)
    }
}

/// The monotonic time since the first call.
#[must_use]
pub fn uptime() -> Duration {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    STARTED.elapsed()
}

/// The time since 1970 by this machine's clock, or zero if the clock is set earlier.
#[must_use]
pub fn system_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The time since 1970. It is [`system_time`], unless that disagrees with [`CLUSTER_TIME`].
#[must_use]
pub fn unix_time() -> Duration {
    let system = system_time();
    CLUSTER_TIME.correct(system).unwrap_or(system)
}

/// [`unix_time`] in milliseconds.
#[must_use]
pub fn unix_ms() -> u64 {
    millis(unix_time())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
