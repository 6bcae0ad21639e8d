//! Counts the calls that change a disk and times its flushes, so that a slow or hung disk can be noticed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A disk's totals since the journal started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskActivity {
    /// Writes, flushes and changes to directories that have begun.
    pub started: u64,
    /// Those that have returned.
    pub finished: u64,
    /// The flushes among those that have returned.
    pub flushes: u64,
    /// The time that these flushes took.
    pub flush_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    started: AtomicU64,
    finished: AtomicU64,
    flushes: AtomicU64,
    flush_micros: AtomicU64,
}

impl Counters {
    pub(super) fn count<T>(&self, call: impl FnOnce() -> T) -> T {
        self.started.fetch_add(1, Relaxed);
        let result = call();
        self.finished.fetch_add(1, Relaxed);
        result
    }

    pub(super) fn count_flush<T>(&self, flush: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = self.count(flush);
        let micros = began.elapsed().as_micros() as u64;
        self.flush_micros.fetch_add(micros, Relaxed);
        self.flushes.fetch_add(1, Relaxed);
        result
    }

    pub(super) fn read(&self) -> DiskActivity {
        DiskActivity {
            started: self.started.load(Relaxed),
            finished: self.finished.load(Relaxed),
            flushes: self.flushes.load(Relaxed),
            flush_time: Duration::from_micros(self.flush_micros.load(Relaxed)),
        }
    }
}
