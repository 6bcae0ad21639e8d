//! Runs a browser's session without I/O: messages in, effects out. The caller passes the time, and nothing
//! here waits.

pub(crate) mod answer;
mod effect;
pub(crate) mod fault;
pub(crate) mod features;
mod fields;
pub(crate) mod message;
pub(crate) mod once;
mod state;
pub(crate) mod writes;

pub(crate) use self::effect::{Ask, Effect, Rights, Shape, Subscribe};
pub(crate) use self::state::Session;

/// The protocol version.
pub(crate) const PROTOCOL: u64 = 1;
