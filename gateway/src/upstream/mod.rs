//! Talks to the brokers: users' connections, their requests, and the subscriptions that browsers share.

pub(crate) mod cache_feed;
pub(crate) mod calls;
pub(crate) mod feed;
pub(crate) mod item;
mod queries;
pub(crate) mod reach;
pub(crate) mod reading;
mod ring;
pub(crate) mod shard_count;
pub(crate) mod stream_feed;
pub(crate) mod watch;
