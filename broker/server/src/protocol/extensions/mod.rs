//! Serves Felix's own extensions of the published protocol.

mod caches;
pub(crate) mod calls;
mod commits;
mod group_replies;
mod groups;
pub(crate) mod kafka_groups;
mod members;
mod raw;
pub(crate) mod reauth;
