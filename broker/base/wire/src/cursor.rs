//! Reads fields from an untrusted payload without copying it.

use bytes::Bytes;
use felix_model::PayloadsRefused;
use felix_model::codec::{Cursor as _, Field};

/// A payload that is not laid out as its flags say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The payload ends in the middle of a field.
    #[error("truncated payload: {field} needs {missing} more bytes")]
    Truncated {
        /// The field.
        field: &'static str,
        /// How many bytes are missing, at least.
        missing: usize,
    },
    /// A field that is text is not UTF-8.
    #[error("{field} is not UTF-8")]
    NotText {
        /// The field.
        field: &'static str,
    },
    /// A field has an invalid value.
    #[error("{field} cannot be {value}")]
    Value {
        /// The field.
        field: &'static str,
        /// Its value.
        value: u64,
    },
    /// There are extra bytes after the last field.
    #[error("{bytes} unexpected bytes after the last field")]
    Behind {
        /// How many bytes.
        bytes: usize,
    },
    /// A count is too large for the rest of the payload.
    #[error("{count} events do not fit in the remaining {bytes} bytes")]
    Count {
        /// The count.
        count: u32,
        /// The bytes that remain.
        bytes: usize,
    },
    /// The payload list is malformed, or too long for one batch.
    #[error(transparent)]
    Payloads(#[from] PayloadsRefused),
}

/// The model's cursor over a payload, with errors that name the field. Slices it hands out share the payload's memory.
#[derive(Clone, Debug)]
pub(crate) struct Cursor(pub(crate) Bytes);

impl Cursor {
    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, Malformed> {
        self.integer(field)
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, Malformed> {
        self.integer(field)
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, Malformed> {
        self.integer(field)
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, Malformed> {
        self.integer(field)
    }

    pub(crate) fn bytes(&mut self, len: usize, field: &'static str) -> Result<Bytes, Malformed> {
        self.0
            .next_bytes(len)
            .ok_or_else(|| self.truncated(len, field))
    }

    /// Reads bytes with a two-byte length prefix.
    pub(crate) fn short(&mut self, field: &'static str) -> Result<Bytes, Malformed> {
        let len = self.u16(field)?;
        self.bytes(len.into(), field)
    }

    /// Reads and copies text with a two-byte length prefix.
    pub(crate) fn string(&mut self, field: &'static str) -> Result<String, Malformed> {
        let bytes = self.short(field)?;
        str(&bytes, field).map(Into::into)
    }

    #[inline]
    pub(crate) fn integer<T: Field>(&mut self, field: &'static str) -> Result<T, Malformed> {
        self.0
            .field()
            .ok_or_else(|| self.truncated(size_of::<T>(), field))
    }

    #[cold]
    fn truncated(&self, len: usize, field: &'static str) -> Malformed {
        let missing = len.saturating_sub(self.0.len());
        Malformed::Truncated { field, missing }
    }
}

/// Skips text with a two-byte length prefix, and returns its length.
pub(crate) fn skip_text(rest: &mut &[u8], field: &'static str) -> Result<usize, Malformed> {
    let short = |missing| Malformed::Truncated { field, missing };
    let length: u16 = rest.field().ok_or_else(|| short(2 - rest.len()))?;
    let length = usize::from(length);
    let text = rest.split_off(..length);
    check_text(text.ok_or_else(|| short(length - rest.len()))?, field)?;
    Ok(length)
}

/// Checks that bytes are UTF-8. Most names and keys are ASCII, which is quicker to recognise.
pub(crate) fn check_text(bytes: &[u8], field: &'static str) -> Result<(), Malformed> {
    if bytes.is_ascii() {
        return Ok(());
    }
    str(bytes, field).map(drop)
}

pub(crate) fn str<'a>(bytes: &'a [u8], field: &'static str) -> Result<&'a str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed::NotText { field })
}
