//! Runs the control plane's planner (`felix-meta`) while brokers die, fill up, join and drain.
//!
//! The catalogue is the real one. Brokers are stand-ins that copy shards and send their leaders' requests. A run has
//! three phases: faults, a wait in which dead brokers stay dead and full disks full, and a wait after all is mended.

mod brokers;
mod check;
mod control;
mod faults;
mod world;

pub use check::{Check, Violation};
pub use world::{Outcome, Tally, run};

/// One run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The source of every choice.
    pub seed: u64,
    /// The deliberate defect, if any.
    pub twin: Option<Twin>,
    /// Whether to print what happens.
    pub is_printed: bool,
}

impl Plan {
    /// The run of a seed, with nothing broken.
    #[must_use]
    pub const fn of(seed: u64) -> Self {
        Self {
            seed,
            twin: None,
            is_printed: false,
        }
    }
}

/// A control plane that is broken on purpose, to show that a check can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// It plans without the brokers' disk reports.
    IgnoresDisks,
    /// It assumes that a disk that is not yet full has room for anything.
    IgnoresSizes,
    /// It drops the old copy of a move without adding the new one.
    DropsCopy,
    /// It allows one more move than its limit.
    ExceedsLimit,
    /// It accepts a pause but keeps starting moves.
    IgnoresPause,
    /// It cancels every move that it starts, and starts it again.
    RestartsMoves,
    /// It starts no move by itself.
    StartsNoMoves,
}
