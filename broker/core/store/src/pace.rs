//! Spreads the CPU time of uploads, so that they do not delay publishes.
//!
//! Building, hashing and sending a piece keeps a core busy for tens of milliseconds. Linux lets a running thread finish
//! its time slice first, so each thread that a publish wakes on that core would wait for milliseconds. Uploads therefore
//! work in short steps, and sleep between them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::contention::Contention;

/// How many bytes to hash or send in one step. Hashing them takes about 0.2 ms.
pub(crate) const STEP_BYTES: usize = 64 << 10;

/// How much lost time later steps may make up for. Timers fire late, and would otherwise lower the rate.
const CATCH_UP: Duration = Duration::from_millis(2);

/// The rate that all uploads to a store share. By default there is no limit.
#[derive(Clone, Debug, Default)]
pub struct Pace(Arc<Schedule>);

/// A thread at idle priority may lose its core for a long time, so it must hold no lock that other threads need. Such
/// threads use only the atomic fields.
#[derive(Debug)]
struct Schedule {
    /// Zero means no limit.
    bytes_per_second: AtomicU64,
    omits_hashing: AtomicBool,
    created: Instant,
    /// When the next step may begin, in nanoseconds after `created`.
    next: AtomicU64,
    contention: Mutex<Contention>,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            bytes_per_second: AtomicU64::new(0),
            omits_hashing: AtomicBool::new(false),
            created: Instant::now(),
            next: AtomicU64::new(0),
            contention: Mutex::default(),
        }
    }
}

impl Pace {
    /// Sets or removes the limit, also for uploads that have begun. Stores other than S3 may exceed it.
    pub fn set(&self, bytes_per_second: Option<u64>) {
        let rate = bytes_per_second.map_or(0, |rate| rate.max(1));
        self.0.bytes_per_second.store(rate, Relaxed);
    }

    /// Notes that uploads are not hashed, which leaves more time for their other steps.
    pub(crate) fn omit_hashing(&self) {
        self.0.omits_hashing.store(true, Relaxed);
    }

    /// Sleeps until a step of this size may begin. Blocking.
    pub fn wait_blocking(&self, bytes: usize) {
        std::thread::sleep(self.reserve(bytes, Instant::now()));
    }

    pub(crate) async fn wait(&self, bytes: usize) {
        let delay = self.reserve(bytes, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    /// Lets waiting threads use this core first. This is for work that takes locks which publishes need, and so cannot
    /// run at idle priority. Blocking.
    pub fn yield_core(&self) {
        if self.is_yielding() {
            let began = Instant::now();
            std::thread::yield_now();
            let now = Instant::now();
            self.0.contention.lock().record_wait(now - began, now);
        }
    }

    /// Whether uploads let other threads go first. They do while they have a limit, and the cores have spare time.
    pub(crate) fn is_yielding(&self) -> bool {
        self.rate().is_some() && !self.0.contention.lock().is_busy(Instant::now())
    }

    /// Makes uploads compete like other work for a while.
    pub(crate) fn stop_yielding(&self) {
        self.0.contention.lock().set_busy(Instant::now());
    }

    /// Whether work on this many bytes must be split into steps.
    pub(crate) fn applies_to(&self, bytes: usize) -> bool {
        bytes > STEP_BYTES && self.rate().is_some()
    }

    fn rate(&self) -> Option<u64> {
        Some(self.0.bytes_per_second.load(Relaxed)).filter(|rate| *rate > 0)
    }

    /// Reserves the time for a step, and returns how long the step must wait.
    fn reserve(&self, bytes: usize, now: Instant) -> Duration {
        let (schedule, Some(rate)) = (&self.0, self.rate()) else {
            return Duration::ZERO;
        };
        // Each byte is counted when it is put into a piece, when it is hashed, and when it is sent.
        let passes = 3 - u64::from(schedule.omits_hashing.load(Relaxed));
        let nanos = bytes as u64 * 1_000_000_000 / rate.saturating_mul(passes);
        let age = now.saturating_duration_since(schedule.created);
        let earliest = age.saturating_sub(CATCH_UP).as_nanos() as u64;
        schedule.next.fetch_max(earliest, Relaxed);
        Duration::from_nanos(schedule.next.fetch_add(nanos, Relaxed)).saturating_sub(age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At the rate of [`limited`], a step of this size takes a millisecond.
    const STEP: usize = 3_000;

    fn limited() -> (Pace, Instant) {
        let pace = Pace::default();
        pace.set(Some(1_000_000));
        let now = pace.0.created;
        (pace, now)
    }

    fn delays_ms<const N: usize>(pace: &Pace, now: Instant) -> [u128; N] {
        [(); N].map(|()| pace.reserve(STEP, now).as_millis())
    }

    #[test]
    fn uploads_share_one_rate() {
        let (pace, now) = limited();
        let uploads = [pace.clone(), pace];
        assert_eq!(uploads.map(|it| delays_ms(&it, now)), [[0, 1], [2, 3]]);
    }

    #[test]
    fn uploads_without_a_hash_keep_the_same_rate() {
        let (pace, now) = limited();
        pace.omit_hashing();
        assert_eq!(delays_ms(&pace, now), [0, 1, 3, 4, 6]);
    }

    #[test]
    fn an_idle_time_allows_no_long_burst() {
        let (pace, now) = limited();
        assert_eq!(delays_ms(&pace, now), [0]);
        let later = now + Duration::from_secs(60);
        assert_eq!(delays_ms(&pace, later), [0, 0, 0, 1, 2]);
    }

    #[test]
    fn removing_the_limit_ends_the_waits_at_once() {
        let (pace, now) = limited();
        assert_eq!(delays_ms(&pace, now), [0, 1, 2]);
        pace.set(None);
        assert_eq!(delays_ms(&pace, now), [0, 0]);
    }
}
