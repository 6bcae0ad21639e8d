//! The encodings that a layout can choose instead of a type's default.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Cursor, Field, Varint};
use crate::{BatchHeader, Offset};

/// One way to store a `T`.
pub trait Encoding<T> {
    /// Appends the value.
    fn put(value: &T, to: &mut impl BufMut);

    /// Reads a value. Returns `None` if the bytes are too few or malformed.
    fn read(from: &mut impl Cursor) -> Option<T>;
}

/// The default encoding of a [`Field`].
#[derive(Debug)]
pub struct Plain;

impl<T: Field> Encoding<T> for Plain {
    #[inline]
    fn put(value: &T, to: &mut impl BufMut) {
        value.put(to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<T> {
        from.field()
    }
}

/// A number that can precede bytes or items as their length.
pub trait Length {
    /// The largest length that fits.
    const LIMIT: usize;

    /// Appends a length, which must be at most [`Self::LIMIT`].
    fn put_length(length: usize, to: &mut impl BufMut);

    /// Reads a length. It is not yet checked against the input.
    fn read_length(from: &mut impl Cursor) -> Option<usize>;
}

macro_rules! lengths {
    ($($integer:ty),*) => {$(
        impl Length for $integer {
            const LIMIT: usize = Self::MAX as usize;

            #[inline]
            fn put_length(length: usize, to: &mut impl BufMut) {
                Self::try_from(length).unwrap_or(Self::MAX).put(to);
            }

            #[inline]
            fn read_length(from: &mut impl Cursor) -> Option<usize> {
                u64::from(from.field::<Self>()?).try_into().ok()
            }
        }
    )*};
}

lengths!(u8, u16, u32, u64);

impl Length for Varint {
    const LIMIT: usize = usize::MAX;

    #[inline]
    fn put_length(length: usize, to: &mut impl BufMut) {
        Self(length as u64).put(to);
    }

    #[inline]
    fn read_length(from: &mut impl Cursor) -> Option<usize> {
        from.field::<Self>()?.0.try_into().ok()
    }
}

/// Bytes or text after their length, which is an `L`.
///
/// A value that is too long for `L` is truncated, so that the fields after it stay readable. Callers refuse such values
/// when they arrive.
#[derive(Debug)]
pub struct Prefixed<L>(PhantomData<L>);

impl<L: Length> Prefixed<L> {
    /// Appends borrowed bytes.
    #[inline]
    pub fn put_slice(bytes: &[u8], to: &mut impl BufMut) {
        let bytes = bytes.get(..L::LIMIT).unwrap_or(bytes);
        L::put_length(bytes.len(), to);
        to.put_slice(bytes);
    }

    /// Appends borrowed text.
    #[inline]
    pub fn put_text(text: &str, to: &mut impl BufMut) {
        let (text, _) = text.split_at(text.floor_char_boundary(L::LIMIT));
        Self::put_slice(text.as_bytes(), to);
    }

    /// Reads the bytes, and passes them to `parse` without copying them.
    #[inline]
    pub fn parse<T>(from: &mut impl Cursor, parse: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let length = L::read_length(from)?;
        from.parse_next(length, parse)
    }
}

impl<L: Length> Encoding<Bytes> for Prefixed<L> {
    #[inline]
    fn put(value: &Bytes, to: &mut impl BufMut) {
        Self::put_slice(value, to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Bytes> {
        let length = L::read_length(from)?;
        from.next_bytes(length)
    }
}

impl<L: Length> Encoding<Arc<[u8]>> for Prefixed<L> {
    #[inline]
    fn put(value: &Arc<[u8]>, to: &mut impl BufMut) {
        Self::put_slice(value, to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Arc<[u8]>> {
        Self::parse(from, |bytes| Some(bytes.into()))
    }
}

macro_rules! texts {
    ($($text:ty),*) => {$(
        impl<L: Length> Encoding<$text> for Prefixed<L> {
            #[inline]
            fn put(value: &$text, to: &mut impl BufMut) {
                Self::put_text(value, to);
            }

            #[inline]
            fn read(from: &mut impl Cursor) -> Option<$text> {
                Self::parse(from, parse_text)
            }
        }
    )*};
}

texts!(String, Arc<str>);

fn parse_text<T: for<'a> From<&'a str>>(bytes: &[u8]) -> Option<T> {
    str::from_utf8(bytes).ok().map(T::from)
}

/// Text that fills the rest of the input.
#[derive(Debug)]
pub struct Rest;

impl Encoding<Arc<str>> for Rest {
    fn put(value: &Arc<str>, to: &mut impl BufMut) {
        to.put_slice(value.as_bytes());
    }

    fn read(from: &mut impl Cursor) -> Option<Arc<str>> {
        from.parse_next(from.rest().len(), parse_text)
    }
}

/// Items after their count, which is an `L`. `E` encodes each item, or each value of a map.
///
/// The collection grows only as its items are read, so a false count cannot reserve memory.
#[derive(Debug)]
pub struct Counted<L, E = Plain>(PhantomData<(L, E)>);

macro_rules! counted {
    ($($collection:ident $(where $bound:ident)?),*) => {$(
        impl<L: Length, E: Encoding<T>, T $(: $bound)?> Encoding<$collection<T>> for Counted<L, E> {
            fn put(items: &$collection<T>, to: &mut impl BufMut) {
                L::put_length(items.len(), to);
                items.iter().for_each(|item| E::put(item, to));
            }

            fn read(from: &mut impl Cursor) -> Option<$collection<T>> {
                (0..L::read_length(from)?).map(|_| E::read(from)).collect()
            }
        }
    )*};
}

counted!(Vec, BTreeSet where Ord);

impl<L: Length, E: Encoding<V>, K: Field + Ord, V> Encoding<BTreeMap<K, V>> for Counted<L, E> {
    fn put(map: &BTreeMap<K, V>, to: &mut impl BufMut) {
        L::put_length(map.len(), to);
        for (key, value) in map {
            key.put(to);
            E::put(value, to);
        }
    }

    fn read(from: &mut impl Cursor) -> Option<BTreeMap<K, V>> {
        (0..L::read_length(from)?)
            .map(|_| Some((from.field()?, E::read(from)?)))
            .collect()
    }
}

/// Items without a count, which fill the rest of the input. `E` encodes each item.
#[derive(Debug)]
pub struct ToEnd<E = Plain>(PhantomData<E>);

impl<E: Encoding<T>, T> Encoding<Vec<T>> for ToEnd<E> {
    #[inline]
    fn put(items: &Vec<T>, to: &mut impl BufMut) {
        items.iter().for_each(|item| E::put(item, to));
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !from.is_at_end() {
            items.push(E::read(from)?);
        }
        Some(items)
    }
}

/// A last field that is left out if it is `None`.
#[derive(Debug)]
pub struct Trailing;

impl<T: Field> Encoding<Option<T>> for Trailing {
    fn put(value: &Option<T>, to: &mut impl BufMut) {
        if let Some(value) = value {
            value.put(to);
        }
    }

    fn read(from: &mut impl Cursor) -> Option<Option<T>> {
        from.field_if(!from.is_at_end())
    }
}

/// An optional u64, in which all ones stand for `None`.
#[derive(Debug)]
pub struct NoneIfMax;

impl<T: Copy + From<u64> + Into<u64>> Encoding<Option<T>> for NoneIfMax {
    #[inline]
    fn put(value: &Option<T>, to: &mut impl BufMut) {
        value.map_or(u64::MAX, T::into).put(to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Option<T>> {
        let number: u64 = from.field()?;
        Some((number != u64::MAX).then(|| number.into()))
    }
}

/// An offset that must be at most [`Offset::MAX`], or a range of such offsets that does not end before it starts.
#[derive(Debug)]
pub struct ValidOffset;

impl Encoding<Offset> for ValidOffset {
    fn put(offset: &Offset, to: &mut impl BufMut) {
        offset.put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Offset> {
        from.field().filter(|offset| *offset <= Offset::MAX)
    }
}

impl Encoding<Range<Offset>> for ValidOffset {
    fn put(range: &Range<Offset>, to: &mut impl BufMut) {
        range.put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Range<Offset>> {
        let range: Range<Offset> = from.field()?;
        (range.start <= range.end && range.end <= Offset::MAX).then_some(range)
    }
}

/// A record batch, which carries its own length.
#[derive(Debug)]
pub struct WholeBatch;

impl Encoding<Bytes> for WholeBatch {
    #[inline]
    fn put(batch: &Bytes, to: &mut impl BufMut) {
        to.put_slice(batch);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Bytes> {
        let length = BatchHeader::parse(from.rest()).ok()?.total_bytes();
        from.next_bytes(length)
    }
}
