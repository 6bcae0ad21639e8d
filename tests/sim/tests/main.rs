//! The crate's integration tests, linked as one program.

mod ledger;
mod readings;
mod seeds;
mod twins;
