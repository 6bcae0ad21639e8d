//! Converts between the payload lists of native frames and record batches.
//!
//! A publish frame carries a list of payloads and at most one key; the log keeps each payload as a
//! record with that key. Event frames carry the same kind of list, so a batch that is read from the log
//! is written to subscribers as one list again.
//!
//! The publisher and the native sequence go into internal headers on the batch's first record. The batch is
//! then marked [`ATTR_INTERNAL`](crate::ATTR_INTERNAL):
//!
//! ```text
//! "@"  the publisher's name, UTF-8
//! "#"  the native sequence, u64 big-endian; the producer's id is in the batch header, whose base sequence
//!      holds the low 31 bits of it
//! ```
//!
//! An idempotent publish of whole records has the user's headers too. Each of its records begins with the header "##",
//! and the user's follow. On the first record, "##" holds the native sequence. On the others it is null.

mod decode;
mod digest;
mod encode;
mod payloads;
mod whole;

pub use decode::{Run, Runs, Times, digest_from_records, internal_headers, payloads_from_records};
pub use digest::payload_digest;
pub use encode::records_from_payloads;
pub use payloads::{Payloads, PayloadsIter, PayloadsRefused};
pub(crate) use whole::split_whole;
pub use whole::{digest_whole_records, sequence_records};

use crate::ProducerId;

/// Key of the header that names the publisher.
pub(crate) const HEADER_PUBLISHER: &[u8] = b"@";
/// Key of the header that holds the native sequence.
const HEADER_SEQUENCE: &[u8] = b"#";

/// The metadata that the broker stores with a native publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InternalHeaders<'a> {
    /// The publisher's name, if the stream tells subscribers who published each record. At most
    /// [`PUBLISHER_BYTES_MAX`](crate::limits::PUBLISHER_BYTES_MAX) bytes.
    pub publisher: Option<&'a str>,
    /// The idempotent producer and this batch's sequence.
    pub sequence: Option<NativeProducer>,
}

/// The idempotent producer of a native batch, and the batch's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NativeProducer {
    /// The producer's id.
    pub producer: ProducerId,
    /// The number of this batch among the producer's batches to this shard, from 0.
    pub sequence: u64,
}

impl InternalHeaders<'_> {
    /// Whether there are no headers, so that the batch need not be marked internal.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.publisher.is_none() && self.sequence.is_none()
    }
}
