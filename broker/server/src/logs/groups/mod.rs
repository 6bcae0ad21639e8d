//! Serves a stream shard's consumer groups and schedules, which have a log of their own.

mod compact;
mod find;
pub(crate) mod open;
pub(crate) mod post;
mod settings;
pub(crate) mod shard;
