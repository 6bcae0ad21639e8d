//! Encodes and decodes the formats that Felix stores, apart from the record batch.
//!
//! A format lists its fields once, with [`layout!`]. Each field is written in the default encoding of its type (see
//! [`Field`]), unless the layout names another [`Encoding`] after `as`. A [`Cursor`] reads fields, and an [`Envelope`]
//! adds a magic and a checksum to a file.
//!
//! Numbers are big-endian. Decoding returns `None` for malformed bytes. It never panics, and it never allocates for a
//! length or a count before the input has shown that much data.

mod cursor;
mod encodings;
mod envelope;
mod field;
mod layout;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use bytes::BufMut;

pub use self::cursor::Cursor;
pub use self::encodings::{
    Counted, Encoding, Length, NoneIfMax, Plain, Prefixed, Rest, ToEnd, Trailing, ValidOffset,
    WholeBatch,
};
pub use self::envelope::{BadEnvelope, Envelope};
pub use self::field::{Field, Varint, decode, encode, encode_array};
#[doc(inline)]
pub use crate::__layout as layout;
