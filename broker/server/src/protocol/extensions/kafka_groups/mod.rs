//! Translates the calls of Kafka groups for the [coordinator](crate::logs::coordinator).

mod access;
mod answers;
mod calls;
mod describe;
mod offsets;
mod pattern;
mod share;
mod topics;

pub(super) use self::access::allow;
pub(crate) use self::calls::calls;
