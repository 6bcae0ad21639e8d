//! The side towards brokers: connections in a user's name, what his browser asks of them, and subscriptions that the
//! browsers of a stream share.

pub(crate) mod cache_feed;
pub(crate) mod calls;
pub(crate) mod feed;
pub(crate) mod item;
mod queries;
pub(crate) mod reach;
pub(crate) mod reading;
mod ring;
pub(crate) mod stream_feed;
pub(crate) mod watch;
