//! Limits a compaction's read rate, and regularly lets its caller stop it.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// Bytes between two calls of `pause`.
const PAUSE_EVERY_BYTES: u64 = 256 * 1024;

/// The longest single sleep, which bounds how long a request to stop waits.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// A rate limiter for bytes read.
pub(crate) struct Pace<'a> {
    bytes_per_second: Option<u64>,
    began: Instant,
    spent: u64,
    since_pause: u64,
    pause: &'a mut dyn FnMut(u64) -> ControlFlow<()>,
}

impl<'a> Pace<'a> {
    pub(crate) fn new(
        bytes_per_second: Option<u64>,
        pause: &'a mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Self {
        Self {
            bytes_per_second,
            began: Instant::now(),
            spent: 0,
            since_pause: 0,
            pause,
        }
    }

    /// Counts bytes that were read, and sleeps if reading is ahead of the rate limit. Returns `Break` if `pause` does.
    pub(crate) fn spend(&mut self, bytes: u64) -> ControlFlow<()> {
        self.spent += bytes;
        self.since_pause += bytes;
        if self.since_pause < PAUSE_EVERY_BYTES {
            return ControlFlow::Continue(());
        }
        (self.pause)(std::mem::take(&mut self.since_pause))?;
        loop {
            let wait = self.ahead();
            if wait.is_zero() {
                return ControlFlow::Continue(());
            }
            std::thread::sleep(wait.min(SLEEP_MAX));
            (self.pause)(0)?;
        }
    }

    /// How far the compaction is ahead of its allowed rate.
    fn ahead(&self) -> Duration {
        let Some(rate) = self.bytes_per_second.filter(|rate| *rate > 0) else {
            return Duration::ZERO;
        };
        let due = Duration::from_secs_f64(self.spent as f64 / rate as f64);
        due.saturating_sub(self.began.elapsed())
    }
}
