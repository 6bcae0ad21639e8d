//! The side towards brokers: connections in a user's name, what his browser asks of them, and subscriptions that the
//! browsers of a stream share.

pub(crate) mod calls;
pub(crate) mod feed;
pub(crate) mod item;
mod queries;
pub(crate) mod reach;
pub(crate) mod reading;
mod ring;
mod subscribers;
pub(crate) mod watch;
pub(crate) mod watched;
