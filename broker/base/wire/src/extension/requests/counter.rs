//! Calls for the counters of a cache.

use bytes::Bytes;

use super::field::{List, Text, item, layout};
use super::{EarlierWrite, WriteNumber};

layout! {
    /// Adds to a counter.
    CounterAdd {
        /// The key. A counter is separate from an entry with the same key.
        key: Text,
        /// The amount to add. An add that would overflow the sum is refused with `overflow`.
        delta: i64,
        /// An idempotency key of 1 to 128 bytes. A repeated add with the same key is not applied again.
        once: Option<Bytes> = 0x0001,
        /// The time to live in milliseconds, for a counter that has no expiry yet. It must not be 0.
        ttl_ms: Option<u64> = 0x0002,
        /// Makes the write safe to repeat. Needs the `write_series` extension.
        number: Option<WriteNumber> = 0x0004,
        /// The write of the same series that must be applied first.
        follows: Option<EarlierWrite> = 0x0008,
    }
}

layout! {
    /// Reads a counter.
    CounterGet {
        /// The key.
        key: Text,
    }
}

layout! {
    /// A counter's value.
    CounterValue {
        /// The sum; absent when nothing was ever added.
        value: Option<i64> = 0x0001,
        /// The add is a duplicate, and the value is the result of the original add.
        repeated: bool = 0x0002,
        /// The time until the counter expires, in milliseconds. Sent only in reply to an add with `ttl_ms`.
        expires_in_ms: Option<u64> = 0x0004,
    }
}

layout! {
    /// Deletes a counter. The reply contains the counter's last value.
    CounterDelete {
        /// The key.
        key: Text,
        /// Makes the write safe to repeat. Needs the `write_series` extension.
        number: Option<WriteNumber> = 0x0004,
        /// The write of the same series that must be applied first.
        follows: Option<EarlierWrite> = 0x0008,
    }
}

layout! {
    /// Lists counters in the order of their keys.
    CounterList {
        /// Only keys with this prefix; empty for all.
        prefix: Text,
        /// At most this many counters; 0 for a full page.
        limit: u32,
        /// Only keys greater than this one.
        after: Option<Text> = 0x0001,
        /// Lists only the keys of this shard. If absent, merges the keys of all shards.
        shard: Option<u32> = 0x0002,
    }
}

item! {
    /// One counter of a list.
    CounterListing {
        /// The key.
        key: Text,
        /// The sum.
        value: i64,
    }
}

layout! {
    /// One page of counters.
    CounterListed {
        /// Ascending by key.
        counters: List<CounterListing>,
        /// Whether more counters follow the last one.
        more: bool = 0x0001,
    }
}
