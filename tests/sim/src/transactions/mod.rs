//! Runs transactions across two coordinators, three streams, a shard of `_groups` and a cache, under faults.
//!
//! The coordinators, the shards, their snapshots, the groups' offsets and the cache are the engine's own.
//! `coordinator.rs`, `participant.rs` and `cache.rs` do what the broker's shells do. These parts are models:
//!
//! * A log is what [`crate::cluster`] shows a replicated log to be: one sequence that only its newest leader extends.
//!   A failover keeps any prefix of the writes in flight, and the deposed leader goes on answering. A power cut loses
//!   what was not flushed. Compaction and accepted losses are left out.
//! * Clients send one request at a time. No batch arrives after retention has made its shard forget its producer.

#![expect(
    clippy::indexing_slicing,
    reason = "logs, ids, clients and attempts are never removed, so their indexes stay valid"
)]

mod cache;
mod check;
mod client;
mod coordinator;
mod faults;
mod leader;
mod log;
mod participant;
mod readers;
mod run;
mod twin;
mod world;

pub use check::{Check, Violation};
pub use run::{Outcome, run};
pub use twin::Twin;
pub use world::Tally;

/// The settings of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The source of every random choice.
    pub seed: u64,
    /// A deliberate defect.
    pub twin: Option<Twin>,
    /// Whether to print every step.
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
