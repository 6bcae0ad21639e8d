//! Gives each common type its default encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Counted, Cursor, Encoding, Prefixed, layout};
use crate::{Generation, Incarnation, Offset, ProducerId, ShardIndex, TimeMs};

/// A type with a default encoding.
///
/// | type | encoding |
/// |---|---|
/// | an integer, an id, a time | big-endian |
/// | `bool` | one byte; any value but 0 is read as `true` |
/// | `[u8; N]` | the bytes |
/// | `String`, `Arc<str>` | length u16, UTF-8 |
/// | `Bytes` | length u32, the bytes |
/// | `Vec`, `BTreeSet`, `BTreeMap` | count u32, the items |
/// | `Option` | a `bool`, then the value if there is one |
/// | a pair, a `Range` | both parts in order |
pub trait Field: Sized {
    /// Appends the value.
    fn put(&self, to: &mut impl BufMut);

    /// Reads a value. Returns `None` if the bytes are too few or malformed.
    fn read(from: &mut impl Cursor) -> Option<Self>;
}

/// Encodes one value.
pub fn encode(value: &impl Field) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.put(&mut bytes);
    bytes
}

/// Encodes a value that always takes `N` bytes, without allocating.
///
/// # Panics
/// If the value takes more bytes.
#[inline]
pub fn encode_array<const N: usize>(value: &impl Field) -> [u8; N] {
    let mut bytes = [0; N];
    let mut unwritten = bytes.as_mut_slice();
    value.put(&mut unwritten);
    debug_assert!(unwritten.is_empty(), "the value is shorter than {N} bytes");
    bytes
}

/// Decodes bytes that hold one value and nothing more.
#[inline]
pub fn decode<T: Field>(mut bytes: &[u8]) -> Option<T> {
    bytes.field().filter(|_| bytes.is_empty())
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Field for $integer {
            #[inline]
            fn put(&self, to: &mut impl BufMut) {
                to.put_slice(&self.to_be_bytes());
            }

            #[inline]
            fn read(from: &mut impl Cursor) -> Option<Self> {
                from.field().map(Self::from_be_bytes)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i16, i32, i64);

layout! {
    Generation { 0 }
    Incarnation { 0 }
    Offset { 0 }
    ProducerId { 0 }
    ShardIndex { 0 }
    TimeMs { 0 }
}

/// Makes an [`Encoding`] the default of a type.
macro_rules! defaults {
    ($([$($generics:tt)*] $type:ty as $encoding:ty,)*) => {$(
        impl<$($generics)*> Field for $type {
            #[inline]
            fn put(&self, to: &mut impl BufMut) {
                <$encoding>::put(self, to);
            }

            #[inline]
            fn read(from: &mut impl Cursor) -> Option<Self> {
                <$encoding>::read(from)
            }
        }
    )*};
}

defaults! {
    [] String as Prefixed<u16>,
    [] Arc<str> as Prefixed<u16>,
    [] Bytes as Prefixed<u32>,
    [T: Field] Vec<T> as Counted<u32>,
    [T: Field + Ord] BTreeSet<T> as Counted<u32>,
    [K: Field + Ord, V: Field] BTreeMap<K, V> as Counted<u32>,
}

impl<const N: usize> Field for [u8; N] {
    #[inline]
    fn put(&self, to: &mut impl BufMut) {
        to.put_slice(self);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Self> {
        from.parse_next(N, |bytes| bytes.try_into().ok())
    }
}

impl Field for bool {
    #[inline]
    fn put(&self, to: &mut impl BufMut) {
        u8::from(*self).put(to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Self> {
        Some(from.field::<u8>()? != 0)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, to: &mut impl BufMut) {
        self.is_some().put(to);
        if let Some(value) = self {
            value.put(to);
        }
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        let is_present = from.field()?;
        from.field_if(is_present)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    #[inline]
    fn put(&self, to: &mut impl BufMut) {
        self.0.put(to);
        self.1.put(to);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Self> {
        Some((from.field()?, from.field()?))
    }
}

impl<T: Field> Field for Range<T> {
    fn put(&self, to: &mut impl BufMut) {
        self.start.put(to);
        self.end.put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        Some(from.field()?..from.field()?)
    }
}

/// An unsigned LEB128 number: seven bits in each byte, lowest first. It takes at most ten bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Varint(pub u64);

impl Field for Varint {
    #[inline]
    fn put(&self, to: &mut impl BufMut) {
        let mut number = self.0;
        while number >= 0x80 {
            to.put_u8(number as u8 | 0x80);
            number >>= 7;
        }
        to.put_u8(number as u8);
    }

    #[inline]
    fn read(from: &mut impl Cursor) -> Option<Self> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte: u8 = from.field()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(Self(number));
            }
        }
        None
    }
}
