//! The Kafka wire format: the supported versions, the checks before decoding, and the hand-written codecs.

pub(crate) mod api;
pub(crate) mod codes;
pub(crate) mod guard;
pub(crate) mod header;
mod legacy;
pub(crate) mod read;
pub(crate) mod sample;
mod schema;
pub(crate) mod write;
