//! The promises that the simulator checks, and their violations.

use std::fmt;

use felix_model::TimeMs;

/// A promise that every run checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Records that were acknowledged or read survive a crash, as far as the sync mode promises.
    Durable,
    /// Offsets have no gaps, and an offset never holds two different records in one generation.
    Offsets,
    /// An idempotent producer's batch is in the log once, and the broker remembers it.
    Idempotent,
    /// A reader gets every record once and in order, from history to live.
    Cursor,
    /// Readers get exactly the bytes that were published.
    Bytes,
    /// Recovery after a crash needs no operator.
    Start,
    /// The same seed always gives the same transcript.
    Determinism,
    /// A conditional append lands at its expected offset.
    Conditional,
    /// A batch that was definitely refused is not in the log.
    Refused,
    /// Every request is answered once, and all work finishes after the faults stop.
    Liveness,
    /// The calls on each cache key and counter are linearizable.
    Linear,
    /// The rules of consumer groups.
    Group,
    /// A commit is applied once, and every reader sees all of it or none of it.
    Atomic,
    /// The rules of Kafka groups.
    Team,
    /// A scheduled record, and each run of a recurring schedule, is appended exactly once unless it was cancelled.
    Schedule,
    /// A watcher of a cache sees every change once and in order.
    Watch,
    /// An in-memory stream starts empty on each leader, and reports the records that it drops.
    Memory,
}

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The check that failed.
    pub check: Check,
    /// The simulated time of the failure.
    pub at: TimeMs,
    /// A description of the failure.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} broken at {} ms: {}",
            self.check, self.at, self.what
        )
    }
}

/// The violations of one run.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    found: Vec<Violation>,
    pub(crate) now: TimeMs,
}

/// A run ends after this many violations. Later ones usually follow from the first.
const VIOLATIONS_MAX: usize = 32;

impl Findings {
    pub(crate) fn report(&mut self, check: Check, what: String) {
        if self.found.len() < VIOLATIONS_MAX {
            self.found.push(Violation {
                check,
                at: self.now,
                what,
            });
        }
    }

    /// Reports a violation unless `holds` is true.
    pub(crate) fn expect(&mut self, holds: bool, check: Check, what: impl FnOnce() -> String) {
        if !holds {
            self.report(check, what());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.found.len() >= VIOLATIONS_MAX
    }

    pub(crate) fn take(&mut self) -> Vec<Violation> {
        std::mem::take(&mut self.found)
    }
}
