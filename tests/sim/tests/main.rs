//! The crate's integration tests, linked as one program.

mod cluster;
mod ledger;
mod lost_tail;
mod readings;
mod replica_races;
mod seeds;
mod twins;
