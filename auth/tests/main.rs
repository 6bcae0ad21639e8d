//! The crate's integration tests, linked as one program.

mod forged;
mod groups;
mod kafka;
mod oidc;
mod scram_entry;
mod transactions;
