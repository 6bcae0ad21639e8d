//! Serves the calls that read shards in Kafka's terms: fetches, lookups of offsets, descriptions, trims and history.

pub(crate) mod describe;
pub(crate) mod fetch;
pub(crate) mod lookup;
pub(crate) mod shards;
pub(crate) mod trim;
pub(crate) mod view;
mod watch;
