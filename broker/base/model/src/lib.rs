//! The log's basic types: names, ids, offsets, key routing, kinds of revocation and limits. Also the batch
//! format that disks, brokers and Kafka clients share, and the payload list of the native frames.
//!
//! Nothing here does I/O, reads a clock, starts a thread or keeps global state. Nothing here decides policy either,
//! such as who may append, what is retained or when an append is acknowledged. A function that reads untrusted bytes
//! returns an error instead of panicking, and checks each declared length against the input before it allocates.
//!
//! Begin with [`batch`], which describes the record batch; then [`native`], which turns payload lists into
//! batches and back. [`codec`] encodes every other stored format. [`limits`] holds every bound with its reason.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod audience;
pub mod batch;
pub mod codec;
pub mod forms;
mod group_settings;
mod ids;
pub mod limits;
mod location;
mod loopback;
mod names;
pub mod native;
mod recurrence;
mod remedy;
mod retry;
mod revoked;
pub mod routing;
mod scramble;
mod secret_path;
mod suggest;
pub mod transaction;

pub use audience::{Audience, UnknownAudience};
pub use batch::{
    ATTR_INTERNAL, BatchBuilder, BatchHeader, BatchOptions, BatchRefused, Compression,
    HEADER_BYTES, Headers, ProducerStamp, Record, Records, TimestampType, patch, set_append_time,
    set_max_timestamp, verify, verify_checksum, verify_from_client,
};
pub use group_settings::{BadGroupSettings, GroupSettings, Rate};
pub use ids::{Generation, Incarnation, Offset, ProducerId, ShardIndex, TimeMs};
pub use location::{BadLocation, Location, Provider};
pub use loopback::is_loopback;
pub use names::{
    BadName, CacheId, CacheName, ClusterId, Namespace, NodeId, StreamId, StreamName, TenantId,
};
pub use native::{
    InternalHeaders, NativeProducer, Payloads, PayloadsRefused, internal_headers,
    payloads_from_records, records_from_payloads,
};
pub use recurrence::{MissedRuns, Recurrence, UnknownMissedRuns};
pub use remedy::Remedy;
pub use retry::{BadRetryPolicy, RetryPolicy};
pub use revoked::{RevokedKind, UnknownRevokedKind};
pub use routing::{Routing, UnknownRouting, key_hash, murmur2};
pub use scramble::for_people;
pub use secret_path::{is_secret, looks_like_secret, show_path};
pub use suggest::close_matches;

#[cfg(test)]
extern crate self as felix_model;
#[cfg(test)]
mod golden;
