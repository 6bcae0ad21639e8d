//! Counts the calls that change a disk and times its flushes, so that a slow or hung disk can be noticed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A disk's totals since the journal started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskActivity {
    /// Writes, and changes to directories. They can go on in the page cache while flushes hang.
    pub writes: Calls,
    /// Flushes of files and directories.
    pub flushes: Calls,
    /// The time that the finished flushes took.
    pub flush_time: Duration,
}

/// The number of calls of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// Those that have begun.
    pub started: u64,
    /// Those that have returned.
    pub finished: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    writes: CallCounter,
    flushes: CallCounter,
    flush_micros: AtomicU64,
}

#[derive(Debug, Default)]
struct CallCounter {
    started: AtomicU64,
    finished: AtomicU64,
}

impl Counters {
    pub(super) fn count_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.writes.count(write)
    }

    pub(super) fn count_flush<T>(&self, flush: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = self.flushes.count(flush);
        let micros = began.elapsed().as_micros() as u64;
        self.flush_micros.fetch_add(micros, Relaxed);
        result
    }

    pub(super) fn read(&self) -> DiskActivity {
        DiskActivity {
            writes: self.writes.read(),
            flushes: self.flushes.read(),
            flush_time: Duration::from_micros(self.flush_micros.load(Relaxed)),
        }
    }
}

impl CallCounter {
    fn count<T>(&self, call: impl FnOnce() -> T) -> T {
        self.started.fetch_add(1, Relaxed);
        let result = call();
        self.finished.fetch_add(1, Relaxed);
        result
    }

    fn read(&self) -> Calls {
        Calls {
            started: self.started.load(Relaxed),
            finished: self.finished.load(Relaxed),
        }
    }
}
