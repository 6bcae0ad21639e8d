//! Replicates logs between brokers.
//!
//! This crate drives [`felix_engine::replica`]. It runs one task per log, and carries the messages of all logs over one
//! mutually authenticated connection to each peer. It also stores each replica's promise: the durable record of the
//! newest generation (leader epoch) and leader that the replica has accepted.
//!
//! This crate does not contain the protocol's rules, choose leaders or interpret records.
//!
//! Begin with [`Replicas`] and [`Leader`], then `task.rs`. `docs/internals/replication.md` has the protocol and its
//! formats.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod checksums;
mod cleanup;
pub mod codec;
mod compare;
mod context;
mod leader;
mod leader_check;
mod limits;
mod link;
mod options;
mod peers;
mod probe;
mod progress;
mod promises;
mod reads;
mod repairs;
mod replicas;
mod salvage;
mod shrink;
mod store;
mod task;
mod tls;
mod watch;

pub use compare::Compared;
pub use felix_engine::replica::{
    Assignment, Cause, Event, Follower, FollowerState, Health, Loss, MemberId, Phase, Shortfall,
    Status,
};
pub use leader::{Leader, NotLeading, OnConfirmed};
pub use limits::{COMMIT_DEADLINE, COMPARE_EVERY};
pub use options::{LogId, Options, Peer, Sets, Snapshots, Storage};
pub use peers::{Traffic, Tunnel};
pub use replicas::{Replicas, StartFailed};
pub use tls::{PROTOCOL, SERVICES};

#[cfg(test)]
#[path = "../../../base/model/src/golden.rs"]
mod golden;
