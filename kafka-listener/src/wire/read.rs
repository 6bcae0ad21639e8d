//! Reads Kafka's primitive types. It never allocates for a declared length before the bytes are present.

use bytes::Bytes;
use felix_model::codec::{Cursor as _, Field};

use crate::limits::ELEMENTS_PER_REQUEST_MAX;

/// Why a request is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// A field runs past the end of the request.
    #[error("truncated request: a field needs {wanted} bytes, but {left} remain")]
    Short {
        /// Bytes the field needs.
        wanted: usize,
        /// Bytes that remain.
        left: usize,
    },
    /// A length or count is below -1, the value for null.
    #[error("invalid length {0}")]
    Negative(i64),
    /// A count is larger than the remaining bytes could hold, or exceeds the limit for a request.
    #[error("the request declares {count} elements, but at most {most} fit")]
    Count {
        /// The declared count.
        count: u64,
        /// The largest count that would be accepted.
        most: usize,
    },
    /// A varint is longer than five bytes.
    #[error("a varint is longer than 32 bits")]
    Varint,
    /// A field that may not be null is null.
    #[error("a required field is null")]
    Null,
    /// A string is not UTF-8.
    #[error("a string is not UTF-8")]
    Text,
}

/// The model's cursor over a request, with Kafka's types and limits. Slices share the request's memory.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    /// The total number of array elements and tagged fields read so far.
    elements: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { bytes, elements: 0 }
    }

    fn left(&self) -> usize {
        self.bytes.len()
    }

    /// The unread bytes.
    pub(crate) fn rest(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<Bytes, Malformed> {
        self.bytes
            .next_bytes(count)
            .ok_or_else(|| self.short(count))
    }

    fn fixed<T: Field>(&mut self) -> Result<T, Malformed> {
        self.bytes.field().ok_or_else(|| self.short(size_of::<T>()))
    }

    fn short(&self, wanted: usize) -> Malformed {
        let left = self.left();
        Malformed::Short { wanted, left }
    }

    pub(crate) fn i8(&mut self) -> Result<i8, Malformed> {
        self.fixed().map(u8::cast_signed)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, Malformed> {
        self.fixed()
    }

    pub(crate) fn i32(&mut self) -> Result<i32, Malformed> {
        self.fixed()
    }

    pub(crate) fn i64(&mut self) -> Result<i64, Malformed> {
        self.fixed()
    }

    pub(crate) fn uuid(&mut self) -> Result<[u8; 16], Malformed> {
        self.fixed()
    }

    pub(crate) fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0_u32;
        for position in 0..5 {
            let byte: u8 = self.fixed()?;
            if position == 4 && byte > 0x0f {
                break;
            }
            value |= u32::from(byte & 0x7f) << (7 * position);
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed::Varint)
    }

    /// Reads a nullable string. `flexible` selects compact encoding.
    pub(crate) fn nullable_text(&mut self, flexible: bool) -> Result<Option<Bytes>, Malformed> {
        let length = if flexible {
            i64::from(self.varint()?) - 1
        } else {
            i64::from(self.i16()?)
        };
        let Some(text) = self.sized(length)? else {
            return Ok(None);
        };
        match std::str::from_utf8(&text) {
            Ok(_) => Ok(Some(text)),
            Err(_) => Err(Malformed::Text),
        }
    }

    pub(crate) fn text(&mut self, flexible: bool) -> Result<Bytes, Malformed> {
        self.nullable_text(flexible)?.ok_or(Malformed::Null)
    }

    /// Reads nullable bytes.
    pub(crate) fn nullable_blob(&mut self, flexible: bool) -> Result<Option<Bytes>, Malformed> {
        let length = if flexible {
            i64::from(self.varint()?) - 1
        } else {
            i64::from(self.i32()?)
        };
        self.sized(length)
    }

    fn sized(&mut self, length: i64) -> Result<Option<Bytes>, Malformed> {
        match usize::try_from(length) {
            Ok(length) => self.take(length).map(Some),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(Malformed::Negative(length)),
        }
    }

    /// Reads the length of a nullable array whose elements take at least `least` bytes each. Refuses a length that the
    /// remaining bytes cannot hold, or that exceeds the request's limit, before the caller allocates for it.
    pub(crate) fn nullable_count(
        &mut self,
        flexible: bool,
        least: usize,
    ) -> Result<Option<usize>, Malformed> {
        let count = if flexible {
            i64::from(self.varint()?) - 1
        } else {
            i64::from(self.i32()?)
        };
        match u64::try_from(count) {
            Ok(count) => self.elements(count, least).map(Some),
            Err(_) if count == -1 => Ok(None),
            Err(_) => Err(Malformed::Negative(count)),
        }
    }

    fn elements(&mut self, count: u64, least: usize) -> Result<usize, Malformed> {
        let fit = self.left() / least.max(1);
        let most = fit.min(ELEMENTS_PER_REQUEST_MAX.saturating_sub(self.elements));
        match usize::try_from(count) {
            Ok(count) if count <= most => {
                self.elements += count;
                Ok(count)
            }
            _ => Err(Malformed::Count { count, most }),
        }
    }

    pub(crate) fn count(&mut self, flexible: bool, least: usize) -> Result<usize, Malformed> {
        self.nullable_count(flexible, least)?.ok_or(Malformed::Null)
    }

    /// Skips the tagged fields at the end of a structure.
    pub(crate) fn skip_tags(&mut self, flexible: bool) -> Result<(), Malformed> {
        if !flexible {
            return Ok(());
        }
        let tags = self.varint()?;
        for _ in 0..self.elements(tags.into(), 2)? {
            self.varint()?;
            let size = self.varint()?;
            self.take(size as usize)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(bytes: &'static [u8]) -> Reader {
        Reader::new(Bytes::from_static(bytes))
    }

    #[test]
    fn a_count_beyond_the_bytes_is_refused_before_allocating() {
        assert_eq!(
            reader(&[0x7f, 0xff, 0xff, 0xff, 0, 0]).count(false, 1),
            Err(Malformed::Count {
                count: 0x7fff_ffff,
                most: 2
            })
        );
        assert_eq!(reader(&[0, 0, 0, 1, 0, 0]).count(false, 2), Ok(1));
        assert_eq!(
            reader(&[0xff, 0xff, 0xff, 0xff]).nullable_count(false, 1),
            Ok(None)
        );
        assert_eq!(
            reader(&[0xff, 0xff, 0xff, 0xfe]).nullable_count(false, 1),
            Err(Malformed::Negative(-2))
        );
    }

    #[test]
    fn the_element_limit_covers_all_arrays_of_a_request() {
        let mut bytes = Vec::new();
        for count in [ELEMENTS_PER_REQUEST_MAX - 3, 2, 1, 1] {
            bytes.extend(u32::try_from(count).unwrap().to_be_bytes());
        }
        bytes.resize(16 + ELEMENTS_PER_REQUEST_MAX, 0);
        let mut reader = Reader::new(bytes.into());
        for count in [ELEMENTS_PER_REQUEST_MAX - 3, 2, 1] {
            assert_eq!(reader.count(false, 1), Ok(count));
        }
        assert_eq!(
            reader.count(false, 1),
            Err(Malformed::Count { count: 1, most: 0 })
        );
    }

    #[test]
    fn a_varint_is_five_bytes_at_most() {
        assert_eq!(
            reader(&[0xff, 0xff, 0xff, 0xff, 0x0f]).varint(),
            Ok(u32::MAX)
        );
        assert_eq!(
            reader(&[0xff, 0xff, 0xff, 0xff, 0x1f]).varint(),
            Err(Malformed::Varint)
        );
        assert_eq!(
            reader(&[0x80]).varint(),
            Err(Malformed::Short { wanted: 1, left: 0 })
        );
    }

    #[test]
    fn invalid_and_null_strings_are_refused() {
        assert_eq!(
            reader(b"\0\x02ab").nullable_text(false),
            Ok(Some(Bytes::from_static(b"ab")))
        );
        assert_eq!(reader(b"\x03ab").text(true), Ok(Bytes::from_static(b"ab")));
        assert_eq!(reader(b"\x02\xff").text(true), Err(Malformed::Text));
        assert_eq!(reader(b"\0").text(true), Err(Malformed::Null));
    }
}
