//! The crate's integration tests, linked as one program.

mod bare_starts;
mod cluster;
mod confirmation;
mod copies;
#[cfg(test)]
mod hosts;
mod ledger;
mod lost_tail;
mod moves;
mod readings;
mod replica_races;
mod routing;
mod seeds;
mod transactions;
mod twins;
mod uploads;
