//! Cache calls: gets, conditional writes, deletes and listings.

use bytes::{Bytes, BytesMut};

use super::field::{Field, List, Text, item, layout};
use super::{EarlierWrite, WriteNumber};
use crate::cursor::{Cursor, Malformed};
use crate::publish::PublishTooLong;

layout! {
    /// Reads one key.
    CacheGet {
        /// The key.
        key: Text,
    }
}

item! {
    /// A live entry.
    Entry {
        /// The entry's version, which is the log offset of the put that wrote it.
        version: u64,
        /// When it expires, Unix milliseconds; 0 for never.
        expires_at_ms: u64,
        /// The value; empty if the request did not ask for values.
        value: Bytes,
    }
}

layout! {
    /// The entry of one key.
    CacheGot {
        /// Absent when the key has no live entry.
        entry: Option<Entry> = 0x0001,
    }
}

layout! {
    /// Reads several keys, which may be in different shards.
    CacheGetMany {
        /// The keys.
        keys: List<Text>,
    }
}

item! {
    /// The result for one key of a multi-key read.
    Slot {
        /// Absent when the key has no live entry.
        entry: Option<Entry>,
    }
}

layout! {
    /// The entries of the requested keys, in order. If the frame is full, there are fewer slots than keys, and the
    /// client must ask again for the rest.
    CacheGotMany {
        /// One slot for each key, starting with the first key of the request.
        slots: List<Slot>,
    }
}

/// The condition for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has no live entry.
    Absent,
    /// The key's live entry has exactly this version.
    Version(u64),
}

layout! {
    /// Sets a key.
    CachePut {
        /// The key.
        key: Text,
        /// The value.
        value: Bytes,
        /// The entry's time to live, in milliseconds on the broker's clock. Absent if it never expires.
        ttl_ms: Option<u64> = 0x0001,
        /// An optional condition. If it fails, the put is refused with `version_mismatch`.
        condition: Option<Condition> = 0x0002,
        /// Makes the write safe to repeat. Needs the `write_series` extension.
        number: Option<WriteNumber> = 0x0004,
        /// The write of the same series that must be applied first.
        follows: Option<EarlierWrite> = 0x0008,
    }
}

layout! {
    /// The entry is written.
    CacheStored {
        /// Its version.
        version: u64,
    }
}

layout! {
    /// Removes a key.
    CacheDelete {
        /// The key.
        key: Text,
        /// Deletes the entry only if it has this version. Otherwise the delete is refused with `version_mismatch`.
        version: Option<u64> = 0x0001,
        /// Whether the answer should include the removed value.
        want_value: bool = 0x0002,
        /// Makes the write safe to repeat. Needs the `write_series` extension.
        number: Option<WriteNumber> = 0x0004,
        /// The write of the same series that must be applied first.
        follows: Option<EarlierWrite> = 0x0008,
    }
}

layout! {
    /// The result of a delete.
    CacheDeleted {
        /// The entry that was removed; absent when there was none.
        removed: Option<Entry> = 0x0001,
    }
}

layout! {
    /// Lists live entries in the order of their keys.
    CacheList {
        /// Only keys with this prefix; empty for all.
        prefix: Text,
        /// At most this many entries; 0 for as many as a page holds.
        limit: u32,
        /// Only keys greater than this one.
        after: Option<Text> = 0x0001,
        /// Whether to send values too.
        want_values: bool = 0x0002,
        /// Lists only the keys of this shard. If absent, merges the keys of all shards.
        shard: Option<u32> = 0x0004,
    }
}

item! {
    /// One entry of a list.
    Listed {
        /// The key.
        key: Text,
        /// The key's entry.
        entry: Entry,
    }
}

layout! {
    /// One page of a list.
    CacheListed {
        /// Ascending by key.
        entries: List<Listed>,
        /// Whether more entries follow this page.
        more: bool = 0x0001,
    }
}

/// Encoded as a presence byte, followed by the entry if there is one.
impl Field for Option<Entry> {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        // Encoding the version as an `Option` writes the presence byte for the whole entry.
        self.as_ref().map(|entry| entry.version).put(into, field)?;
        match self {
            Some(entry) => {
                entry.expires_at_ms.put(into, field)?;
                entry.value.put(into, field)
            }
            None => Ok(()),
        }
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let Some(version) = Option::<u64>::read(cursor, field)? else {
            return Ok(None);
        };
        Ok(Some(Entry {
            version,
            expires_at_ms: u64::read(cursor, "expires_at_ms")?,
            value: Bytes::read(cursor, "value")?,
        }))
    }
}

/// Encoded as an optional version. No version means that the key must be absent.
impl Field for Condition {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        match *self {
            Self::Absent => None,
            Self::Version(version) => Some(version),
        }
        .put(into, field)
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let version = Option::<u64>::read(cursor, field)?;
        Ok(version.map_or(Self::Absent, Self::Version))
    }
}
