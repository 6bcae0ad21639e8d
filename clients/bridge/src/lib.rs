//! Runs the Rust client for the Python and Node.js packages, as named calls and a queue of results.
//!
//! The host language (Python or JavaScript) picks a number, called a *handle*, for each object that it opens. It then
//! makes [calls](Bridge::call) on that handle. Calls never block: each outcome arrives in a [`Results`] queue, which
//! the host drains on its own thread. The bridge never calls into an interpreter, so an interpreter may exit at any
//! moment.
//!
//! Types, names and defaults for users live in the packages. Begin with `bridge.rs`, which routes the calls.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod bridge;
mod catalogue;
mod connection;
mod events;
mod failure;
mod groups;
mod keyed;
mod lock;
mod pattern;
mod publish;
mod queues;
mod read;
mod reason;
mod results;
mod starter;
mod time_limit;
mod tokens;
mod transaction;
mod value;
mod worker;

pub use bytes::{Buf, Bytes};

pub use self::bridge::Bridge;
pub use self::results::{CallOutcome, Reply, Results};
pub use self::value::Value;
