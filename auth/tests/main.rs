//! The crate's integration tests, linked as one program.

mod forged;
mod oidc;
mod transactions;
