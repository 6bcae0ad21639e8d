//! The HTTP API.
//!
//! Every handler works in the same order: authenticate (401), authorise (403), validate (400), and only then look at
//! the state (404, 409). So a response never tells an unauthorised caller what exists.

mod addresses;
mod assignments;
mod audit;
mod body;
mod bootstrap;
mod brokers;
mod caches;
mod caller;
mod consistency;
mod error;
mod feeds;
mod fleet;
mod health;
mod history;
mod hosts;
mod issuers;
mod keys;
mod members;
mod moves;
mod namespaces;
mod nodes;
mod openapi;
mod page;
mod placement;
mod quotas;
mod rbac;
mod resources;
mod restores;
mod retention;
mod revocations;
mod routes;
mod service_accounts;
mod sessions;
mod settings;
mod status;
mod storage;
mod streams;
mod streams_and_caches;
mod system;
mod templates;
mod tenants;
mod token_size;
mod tokens;
mod watch;

pub(crate) use bootstrap::router as bootstrap_router;
pub(crate) use error::Refusal;
pub use hosts::{Authorized, HostOperation, HostRequest};
pub(crate) use routes::router as api_router;
pub(crate) use status::router as status_router;
pub(crate) use tokens::{dev_token, initialize, node_credential};
