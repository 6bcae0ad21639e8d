//! Consumer groups and schedules: scripts with transcripts, and random use with crashes.

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test stops at what it did not expect"
)]

mod backlog;
mod bounds;
mod deletion;
mod jobs;
mod queue;
mod queue_simulation;
mod random;
mod retained;
mod schedule_order;
mod scheduling_transactions;
mod scripts;
mod sharing;
mod shelves;
mod suspects;
mod transactions;
mod world;
