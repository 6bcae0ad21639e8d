//! Defines how cache entries, counters, commits and scheduled records are stored in a log.
//!
//! Each is stored as an ordinary record in a batch marked [`ATTR_INTERNAL`](crate::ATTR_INTERNAL). Clients cannot set
//! that mark, so a user's header is never mistaken for an internal one. The internal headers say which kind (form) of
//! record it is:
//!
//! ```text
//! form                key           value    headers
//! cache put           cache key     value    "x" expiry, i64, when it expires
//! cache delete        cache key     null
//! counter add         counter key   null     "+" delta, i64; with an idempotency key also "i" and
//!                                            "s" sum after it, i64
//! counter checkpoint  counter key   null     "=" sum, i64
//! counter delete      counter key   null     "=" 0, i64; "-" null
//! cache transaction   null          writes   "t" the coordinator's `Begin` or marker
//! cache series        null          writes   "w" null
//! commit              entity key    event    for each change in order "p" + state key -> value or
//!                                            "d" + state key -> null; "c" -> null without changes;
//!                                            "i" idempotency key, if any
//! scheduled record    routing key   payload  "s" schedule id; the user's headers follow
//! ```
//!
//! All numbers are big-endian, and an expiry is in milliseconds since 1970. A record with "+" or "=" belongs
//! to a counter and any other to a cache entry, so a cache key and a counter may have the same name. An
//! idempotent add stores the sum, so that a retry can be answered after compaction has dropped the earlier
//! adds. If a counter expires, each of its adds and checkpoints also has "x". The record of a numbered
//! write also has "w", with the write's number and answer.
//!
//! [`KeyedBuilder`] puts many cache and counter records into one batch. [`Keyed::read`] and [`Commit::read`]
//! decode a record. [`shown()`] strips the internal headers for readers.

mod commit;
mod keyed;
mod series;
mod shown;
mod transaction;

pub use commit::{
    Change, Commit, commit_record, numbered_key, schedule_id, schedule_record, slot_of_key,
    users_headers,
};
pub use keyed::{AddOnce, Keyed, KeyedBuilder};
pub use series::{FirstAnswer, REMEMBERED_WRITE_BYTES_MAX, RememberedWrite, SeriesRecord, WriteId};
pub use shown::shown;
pub use transaction::TransactionRecord;

use bytes::Bytes;

use crate::batch::BatchRefused;
use crate::codec;

/// The longest idempotency key, in bytes. A key may not be empty.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;

const HEADER_EXPIRY: &[u8] = b"x";
const HEADER_DELTA: &[u8] = b"+";
const HEADER_SUM: &[u8] = b"=";
const HEADER_DELETED: &[u8] = b"-";
const HEADER_IDEMPOTENCY: &[u8] = b"i";
const HEADER_SUM_AFTER: &[u8] = b"s";
const HEADER_CONTROL: &[u8] = b"t";
const HEADER_SERIES: &[u8] = b"w";
const HEADER_SCHEDULE: &[u8] = b"s";
const HEADER_NO_CHANGE: &[u8] = b"c";
const PREFIX_PUT: u8 = b'p';
const PREFIX_DELETE: u8 = b'd';

fn malformed(name: &'static str) -> BatchRefused {
    BatchRefused::InternalHeader { name }
}

fn number(name: &'static str, value: Option<&Bytes>) -> Result<i64, BatchRefused> {
    value
        .and_then(|bytes| codec::decode(bytes))
        .ok_or_else(|| malformed(name))
}

fn idempotency_key(value: Option<Bytes>) -> Result<Bytes, BatchRefused> {
    value
        .filter(|key| (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()))
        .ok_or_else(|| malformed("i"))
}
