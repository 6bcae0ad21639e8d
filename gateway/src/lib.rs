//! The browser gateway, which translates browsers' WebSocket messages into the native protocol.
//!
//! The modules:
//! - `scope` defines a scope and its limits.
//! - `session` handles a session's messages, without I/O, and `socket` runs it on a WebSocket.
//! - `identity` and `sign_in` authenticate users; `origin.rs` and `address.rs` check where a request comes
//!   from.
//! - `upstream` holds the connections to brokers and the shared subscriptions.
//! - `http.rs` lists the routes, and `console` serves the console.
//!
//! The gateway never decides on permissions. It sends every request to the brokers or the control plane with
//! the user's own token. It does not inspect payloads and stores nothing durably, so any number of gateways
//! can run.
//!
//! Begin with [`start`], then follow a message: `socket` receives it, `session` interprets it, and `upstream`
//! carries it out.

#![warn(clippy::print_stdout, clippy::print_stderr)]
#![expect(
    clippy::result_large_err,
    reason = "a fault is built only for a refused request, so boxing it would gain nothing"
)]

mod address;
mod app;
mod auth;
mod config;
mod console;
mod gateway;
mod headers;
mod http;
mod identity;
mod limits;
mod metrics;
mod origin;
mod pages;
mod rooms;
mod scope;
mod session;
mod sign_in;
mod socket;
#[cfg(test)]
mod stub;
mod upstream;

pub use auth::AuthRefused;
pub use config::{Config, ConfigRefused, ENVIRONMENT};
pub use console::LocalUser;
pub use gateway::{Embedding, Running, StartRefused, start, start_local_console};
pub use metrics::CATALOGUE as METRICS;
pub use pages::{Page, Pages};
pub use scope::{ScopeRefused, SharedStreams};
pub use upstream::reach::RootsRefused;
