//! The crate's integration tests, linked as one program.

mod cache_batches;
mod cache_random;
mod cache_scripts;
#[cfg(test)]
mod cache_series;
#[cfg(test)]
mod cache_transactions;
mod classic_restart;
mod consumer_restart;
mod groups;
#[cfg(test)]
mod history;
mod kafka_groups;
mod membership;
mod mixed_groups;
#[cfg(test)]
mod model;
mod producer_snapshot;
mod random;
#[cfg(test)]
mod script;
mod scripts;
mod share_groups;
mod state;
mod transaction_aborts;
mod transaction_formats;
mod transaction_pause;
mod transaction_tenants;
