//! The control plane. It is the only writer of the catalogue (the cluster's metadata), and serves it over HTTP.
//!
//! It has three layers. [`ControlPlane`] serves the API, the bootstrap listener and the probes with axum. [`Authority`]
//! checks and applies commands one at a time, and publishes only durable state. The [`ledger`] stores the resulting
//! events.
//!
//! The catalogue's rules are in `felix-meta`, and the meaning of tokens is in `felix-auth`. Stream data never passes
//! through this process.
//!
//! Begin with [`ControlPlane::start`]. Then read `authority.rs` for how a change is made, and `http/routes.rs` for the
//! list of handlers.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod app;
mod audit;
mod authority;
mod clock;
mod config;
mod history;
mod housekeeping;
mod http;
mod installation;
pub mod ledger;
pub mod limits;
mod listeners;
mod liveness;
mod placement;
mod raft_config;
mod request;
mod revoked;
mod rule_migration;
mod server;
mod stats;
mod storage;
mod throttle;
pub mod transfer;
mod vault;

pub use authority::{Authority, Instance, StartFailed, WriteFailed};
pub use config::{Config, ConfigRefused, RaftState, Secret, StorageBackend};
pub use felix_process::LogFormat;
pub use http::{Authorized, HostOperation, HostRequest};
pub use installation::Installation;
pub use listeners::TlsRefused;
pub use liveness::Heartbeats;
pub use placement::Supervisor;
pub use server::{Addresses, CallRefused, ControlPlane, DevTokens, RunFailed};

#[cfg(test)]
#[path = "../../../broker/base/model/src/golden.rs"]
mod golden;
