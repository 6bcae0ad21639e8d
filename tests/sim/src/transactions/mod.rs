//! Runs transactions across two coordinators, three streams, a shard of `_groups`, a cache and a consumer group, under
//! faults.
//!
//! The coordinators, the shards, their snapshots, the groups, the cache and compaction are the broker's own.
//! `coordinator.rs`, `participant.rs`, `cache.rs` and `jobs.rs` do what its shells do. These parts are models:
//!
//! * A log is what [`crate::cluster`] shows a replicated log to be: one sequence that only its newest leader extends.
//!   A failover keeps any prefix of the writes in flight, and the deposed leader goes on answering. A power cut loses
//!   what was not flushed. Only the last stream suffers accepted losses.
//! * Clients send one request at a time. No batch arrives after retention has made its shard forget its producer.

#![expect(
    clippy::indexing_slicing,
    reason = "logs, ids, clients and attempts are never removed, so their indexes stay valid"
)]

mod backup;
mod cache;
mod check;
mod client;
mod compaction;
mod coordinator;
mod faults;
mod jobs;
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
