//! Simulates the replicas of one log, with their disks, their network and a control plane, in one thread from a seed.
//!
//! The replicas are the broker's own [`felix_engine::replica::Replica`]. Disks are lists of batches; the real journal is
//! tested with the shell in `felix-replication`. [`run`] draws faults from a seed, and [`Cluster`] lets a test script them.

mod broker;
mod campaign;
mod check;
mod disk;
mod disk_faults;
mod loss;
mod offsets;
mod world;

pub use campaign::{Outcome, Tally, run};
pub use check::{Check, Twin, Violation};
pub use world::{Cluster, Plan, Starts};
