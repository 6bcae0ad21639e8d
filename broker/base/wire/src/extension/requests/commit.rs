//! Atomic commits: one event and the state it changes.

use bytes::Bytes;

use super::field::{List, Text, item, layout};

layout! {
    /// Appends an event and changes the state of its entity in one record.
    Commit {
        /// The entity's key. It selects the shard in the same way as a publish's routing key.
        entity: Bytes,
        /// The event that subscribers receive.
        event: Bytes,
        /// The changes to the entity's state, which are applied in order.
        changes: List<Change>,
        /// The offset that the record must get. Otherwise the commit is refused with `offset_mismatch`.
        expected_offset: Option<u64> = 0x0001,
        /// The versions that the entity's keys must have. Otherwise the commit is refused with `version_mismatch`,
        /// which reports the first key that differs.
        preconditions: Option<List<Precondition>> = 0x0002,
        /// An idempotency key of 1 to 128 bytes. A repeated commit with the same key is not applied again.
        once: Option<Bytes> = 0x0004,
        /// Shard to write to instead of hashing the entity.
        shard: Option<u32> = 0x0008,
    }
}

item! {
    /// One change of an entity's state.
    Change {
        /// The key.
        key: Text,
        /// Its new value; absent to remove the key.
        value: Option<Bytes>,
    }
}

item! {
    /// The version that a key must have for a commit to be applied.
    Precondition {
        /// The key.
        key: Text,
        /// The offset of the commit that wrote the key. Absent if the key must have no value.
        version: Option<u64>,
    }
}

layout! {
    /// The commit is in the log.
    Committed {
        /// The offset of the commit's record. It is also the new version of each key that the commit wrote.
        offset: u64,
        /// The commit is a duplicate and was not applied again.
        repeated: bool = 0x0001,
    }
}
