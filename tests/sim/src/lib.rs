//! Simulates a broker with one shard, its disk and its clients, in one thread and from one seed.
//!
//! The real engine and the real journal log run on a simulated disk that fails, loses data and crashes as the seed
//! decides. The crate adds publishers, subscribers, a virtual clock, and checkers that compare the broker's
//! behaviour with its promises. The seed and the sync mode reproduce a run exactly.
//!
//! The crate never reimplements the code under test, and uses no real clock, thread, socket or unseeded randomness.
//! [`cluster`] simulates a network for the replicas of a log, and [`ledger`] for the members of a raft ledger.
//! [`moves`] runs the control plane's planner, and [`transactions`] the coordinators and participants of transactions.
//! [`hosts`] runs the whole control plane over faulty links, and [`uploads`] keeps a log's history in a faulty object store.
//!
//! Start with [`Plan`], which holds a seed's settings, and [`run`], which runs it. `world/steps.rs` lists the
//! events, `world/lives.rs` stops and restarts the broker, and `oracle.rs` checks the results. [`Twin`] lists the
//! deliberate defects that the checkers must catch. [`campaign`] runs many seeds.

pub mod campaign;
mod check;
pub mod cluster;
mod faults;
pub mod history;
pub mod hosts;
pub mod leases;
pub mod ledger;
pub mod moves;
mod oracle;
mod plan;
mod pool;
mod publisher;
mod random;
pub mod readings;
pub mod routing;
mod subscriber;
mod tally;
pub mod transactions;
mod transcript;
mod twin;
pub mod uploads;
mod world;

pub use check::{Check, Violation};
pub use faults::FaultName;
pub use oracle::Ending;
pub use plan::{Mode, Plan};
pub use tally::Tally;
pub use twin::Twin;
pub use world::{Outcome, run, run_twice};
