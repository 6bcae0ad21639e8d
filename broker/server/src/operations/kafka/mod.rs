//! Serves the calls that use shards in Kafka's terms: appends, fetches, lookups, trims and groups.

pub(crate) mod append;
pub(crate) mod calls;
pub(crate) mod describe;
pub(crate) mod fetch;
pub(crate) mod groups;
pub(crate) mod lookup;
pub(crate) mod shards;
pub(crate) mod trim;
pub(crate) mod view;
mod watch;
