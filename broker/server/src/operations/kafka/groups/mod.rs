//! Admits the calls of Kafka groups, and takes them to their [coordinator](crate::logs::coordinator).

mod access;
mod answers;
mod calls;
mod describe;
mod offsets;
mod pattern;
mod share;
mod topics;

pub(in crate::operations) use self::access::allow;
pub(crate) use self::calls::submit;
