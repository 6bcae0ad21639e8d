//! Calls that read the per-entity state that atomic commits write.

use bytes::Bytes;

use super::field::{List, Text, item, layout};

layout! {
    /// Reads one key of an entity's state.
    StateGet {
        /// The entity.
        entity: Bytes,
        /// The key within its state.
        key: Text,
        /// The shard to read instead of hashing the entity.
        shard: Option<u32> = 0x0001,
    }
}

item! {
    /// A value and the commit that wrote it.
    Versioned {
        /// Offset of the commit.
        version: u64,
        /// The value.
        value: Bytes,
    }
}

layout! {
    /// The value of a key of an entity's state.
    StateGot {
        /// The offset of the last commit that the result includes. Absent if the shard has no commits.
        as_of: Option<u64> = 0x0001,
        /// Absent if the key has no value.
        value: Option<Versioned> = 0x0002,
    }
}

layout! {
    /// Lists an entity's state in the order of its keys.
    StateList {
        /// The entity.
        entity: Bytes,
        /// Only keys with this prefix; empty for all.
        prefix: Text,
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// Only keys greater than this one.
        after: Option<Text> = 0x0001,
        /// The shard to read instead of hashing the entity.
        shard: Option<u32> = 0x0002,
    }
}

item! {
    /// One key of an entity's state.
    StateEntry {
        /// The key.
        key: Text,
        /// Offset of the commit that wrote the value.
        version: u64,
        /// The value.
        value: Bytes,
    }
}

layout! {
    /// One page of an entity's state.
    StateListed {
        /// Ascending by key.
        entries: List<StateEntry>,
        /// Whether more keys follow this page.
        more: bool = 0x0001,
        /// The offset of the last commit that the result includes. Absent if the shard has no commits.
        as_of: Option<u64> = 0x0002,
    }
}
