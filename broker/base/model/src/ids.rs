//! Defines distinct integer types for offsets, ids and times, so that they cannot be mixed up.
//!
//! ```text
//!   base                          next (exclusive)
//!    |                             |
//!    v                             v
//!    +----+----+----+----+----+----+
//!    | 10 | 11 | 12 | 13 | 14 | 15 |   a batch: base = 10, next = 16
//!    +----+----+----+----+----+----+
//! ```
//!
//! Wherever an offset is called `next` or `end` it names the first offset *after* the range.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares a transparent, ordered, copyable wrapper around one integer.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }

        impl From<$name> for $inner {
            fn from(value: $name) -> Self {
                value.0
            }
        }
    };
}

number! {
    /// The position of a record in its shard, from 0. Kafka stores it as a signed number, so a valid
    /// offset is at most [`Offset::MAX`].
    Offset(u64)
}

number! {
    /// A number that increases each time a broker becomes a shard's leader. It corresponds to Raft's term and to
    /// Kafka's leader epoch.
    Generation(u32)
}

number! {
    /// The number of a shard within its stream, from 0.
    ShardIndex(u32)
}

number! {
    /// Identifies an idempotent producer. Ids come from one 63-bit allocator, so that they fit the batch header's
    /// signed field. The native and Kafka protocols use the same ids.
    ProducerId(u64)
}

number! {
    /// Distinguishes a stream from an earlier one of the same name. Positions and handles carry their stream's
    /// incarnation, so those of a deleted stream are never applied to its replacement.
    Incarnation(u64)
}

impl Incarnation {
    /// A number that distinguishes a stream from every other stream that its tenant has or had. The incarnation alone
    /// is not enough, because streams that are created together share it, so the number is a hash of the incarnation
    /// and the names. Kafka groups store their positions under this number, so it must never change.
    #[must_use]
    pub fn number(self, namespace: &str, stream: &str) -> u64 {
        let names = [namespace, stream];
        let mut bytes = Vec::with_capacity(namespace.len() + stream.len() + 24);
        for name in names {
            bytes.extend_from_slice(&(name.len() as u64).to_be_bytes());
            bytes.extend_from_slice(name.as_bytes());
        }
        bytes.extend_from_slice(&self.0.to_be_bytes());
        crate::key_hash(&bytes)
    }
}

number! {
    /// A point in time, in milliseconds. A broker counts from the Unix epoch, and the simulator counts from the start
    /// of its run.
    TimeMs(u64)
}

impl Offset {
    /// The first offset of every shard.
    pub const ZERO: Self = Self(0);
    /// The largest offset the batch header can carry. A shard that wrote a million records a second
    /// would reach it after 292,000 years.
    pub const MAX: Self = Self(i64::MAX as u64);

    /// Advances the offset by `records`. Returns `None` if the result would exceed [`Offset::MAX`].
    #[must_use]
    pub fn checked_add(self, records: u64) -> Option<Self> {
        self.0
            .checked_add(records)
            .map(Self)
            .filter(|sum| *sum <= Self::MAX)
    }

    /// Advances the offset by `records`, saturating at [`Offset::MAX`].
    #[must_use]
    pub fn plus(self, records: u64) -> Self {
        self.checked_add(records).unwrap_or(Self::MAX)
    }

    /// The number of offsets in `earlier..self`, or 0 if `earlier >= self`.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Generation {
    /// The generation of a shard that has never had a leader.
    pub const ZERO: Self = Self(0);

    /// The generation of the next leader, or `None` if it would not fit the batch header.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0
            .checked_add(1)
            .filter(|next| i32::try_from(*next).is_ok())
            .map(Self)
    }
}

impl ShardIndex {
    /// The first shard. It is the only shard of an unsharded stream, and it receives all records without a key.
    pub const ZERO: Self = Self(0);
}

impl ProducerId {
    /// The largest id.
    pub const MAX: Self = Self(i64::MAX as u64);

    /// The lowest temporary id.
    const TEMPORARY_MIN: u64 = 0x7fff << 48;

    /// An id that a client draws by itself, to number its plain publishes. Such a producer starts over under a new id if
    /// a shard forgets it, so shards need not remember it for long.
    #[must_use]
    pub const fn temporary(random: u64) -> Self {
        Self(Self::TEMPORARY_MIN | random >> 16)
    }

    /// An id that a broker hands out. It is never 0 or temporary.
    #[must_use]
    pub const fn lasting(random: u64) -> Self {
        Self(1 + random % (Self::TEMPORARY_MIN - 1))
    }

    /// Whether the id has the form of [`Self::temporary`].
    #[must_use]
    pub const fn is_temporary(self) -> bool {
        self.0 >= Self::TEMPORARY_MIN
    }
}

impl TimeMs {
    /// The earliest time.
    pub const ZERO: Self = Self(0);

    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// The milliseconds from `earlier` to `self`. Saturates at 0, so that a clock that steps backwards never yields a
    /// huge age.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_never_exceeds_the_batch_headers_range() {
        assert_eq!(Offset(5).checked_add(3), Some(Offset(8)));
        assert_eq!(Offset::MAX.checked_add(0), Some(Offset::MAX));
        assert_eq!(Offset::MAX.checked_add(1), None);
        assert_eq!(Offset(1).checked_add(u64::MAX), None);
        assert_eq!(Offset(1).plus(u64::MAX), Offset::MAX);
    }

    #[test]
    fn differences_never_wrap() {
        assert_eq!(Offset(8).since(Offset(5)), 3);
        assert_eq!(Offset(5).since(Offset(8)), 0);
        assert_eq!(TimeMs(5).since(TimeMs(8)), 0);
        assert_eq!(TimeMs(u64::MAX).plus(1), TimeMs(u64::MAX));
    }

    #[test]
    fn a_generation_never_exceeds_the_batch_headers_range() {
        assert_eq!(Generation(0).next(), Some(Generation(1)));
        assert_eq!(Generation(i32::MAX as u32).next(), None);
    }

    #[test]
    fn streams_of_one_incarnation_have_distinct_numbers() {
        let orders = Incarnation(7).number("default", "orders");
        // These numbers are stored on disk, so they must never change.
        assert_eq!(orders, 0x5ae7_bd15_90f0_d85f);
        assert_eq!(
            Incarnation(8).number("default", "orders"),
            0x08e2_6bcb_8136_f187
        );
        assert_ne!(Incarnation(7).number("default", "order"), orders);
        assert_ne!(Incarnation(7).number("defaulto", "rders"), orders);
    }

    #[test]
    fn ids_are_plain_numbers_in_json() {
        assert_eq!(serde_json::to_string(&Offset(7)).unwrap(), "7");
        assert_eq!(
            serde_json::from_str::<Generation>("3").unwrap(),
            Generation(3)
        );
    }
}
