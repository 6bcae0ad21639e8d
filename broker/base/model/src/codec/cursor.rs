//! Reads fields from the front of untrusted bytes.

use bytes::{Buf as _, Bytes};

use super::Field;

/// The bytes that are left to read. A cursor over [`Bytes`] shares its memory with the byte strings that it returns,
/// and a cursor over a slice copies them.
///
/// Each method returns `None` if the bytes are too few or malformed. A cursor never moves past a number or a run of
/// bytes that is incomplete.
pub trait Cursor: Sized {
    /// Returns the unread bytes.
    fn rest(&self) -> &[u8];

    /// Passes the next `length` bytes to `parse`, and moves past them.
    fn parse_next<T>(&mut self, length: usize, parse: impl FnOnce(&[u8]) -> Option<T>)
    -> Option<T>;

    /// Reads the next `length` bytes.
    fn next_bytes(&mut self, length: usize) -> Option<Bytes>;

    /// Returns whether every byte has been read.
    #[inline]
    fn is_at_end(&self) -> bool {
        self.rest().is_empty()
    }

    /// Reads a field in its default encoding.
    #[inline]
    fn field<T: Field>(&mut self) -> Option<T> {
        T::read(self)
    }

    /// Reads a field that is stored only if `is_present`. The outer `None` means that it is malformed.
    #[inline]
    fn field_if<T: Field>(&mut self, is_present: bool) -> Option<Option<T>> {
        match is_present {
            true => self.field().map(Some),
            false => Some(None),
        }
    }

    /// Reads a field that must equal `expected`, such as a version.
    #[inline]
    fn constant<T: Field + PartialEq>(&mut self, expected: &T) -> Option<()> {
        (self.field::<T>()? == *expected).then_some(())
    }

    /// Reads fields until one fails, and ignores the bytes that remain.
    #[inline]
    fn whole_fields<T: Field>(mut self) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || self.field())
    }
}

impl Cursor for &[u8] {
    #[inline]
    fn rest(&self) -> &[u8] {
        self
    }

    #[inline]
    fn parse_next<T>(
        &mut self,
        length: usize,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<T> {
        parse(self.split_off(..length)?)
    }

    #[inline]
    fn next_bytes(&mut self, length: usize) -> Option<Bytes> {
        self.split_off(..length).map(Bytes::copy_from_slice)
    }
}

impl Cursor for Bytes {
    #[inline]
    fn rest(&self) -> &[u8] {
        self
    }

    #[inline]
    fn parse_next<T>(
        &mut self,
        length: usize,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<T> {
        let value = parse(self.get(..length)?);
        self.advance(length);
        value
    }

    #[inline]
    fn next_bytes(&mut self, length: usize) -> Option<Bytes> {
        (length <= self.len()).then(|| self.split_to(length))
    }
}
