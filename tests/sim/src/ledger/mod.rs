//! Runs three real members of a raft ledger in one thread, over a simulated network and simulated disks.
//!
//! The seed chooses the faults. Messages are delayed, lost, duplicated or reordered, and links are cut in one or
//! both directions. Members are killed, lose power, or are removed and added again. Disks fail, fill up or come
//! back empty, and the clock jumps. Meanwhile clients append and confirm through every member, and `check` compares
//! their answers with the history that all members must agree on. Each run ends with the check in `one_way`.
//!
//! The clock is tokio's paused clock, which advances only when all tasks are idle. All of a member's randomness
//! comes from the seed, so a run repeats exactly.

mod campaign;
mod check;
mod client;
mod disk;
mod member;
mod nemesis;
mod net;
mod one_way;
mod twin;
mod world;

pub use campaign::{Campaign, Summary};
pub use check::{Check, Violation};
pub(crate) use net::without_field;
pub use twin::Twin;
pub use world::{Outcome, Plan, Tally, run, run_twice};
