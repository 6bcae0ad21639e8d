//! The calls that open, write and end a transaction.

use bytes::Bytes;
use felix_model::{Generation, Offset, transaction};

use crate::extension::raw::{OffsetsOf, ShardsOf};
use crate::extension::requests::field::{List, Text, item, layout};
use crate::extension::requests::{Claim, Entry};

item! {
    /// The position at which an id last opened or decided a transaction. While one is open, this is its number.
    Stamp {
        /// The coordinator's generation.
        generation: u32,
        /// The offset after the coordinator's record.
        end: u64,
    }
}

impl From<transaction::Stamp> for Stamp {
    fn from(stamp: transaction::Stamp) -> Self {
        Self {
            generation: stamp.generation.0,
            end: stamp.end.0,
        }
    }
}

impl From<Stamp> for transaction::Stamp {
    fn from(stamp: Stamp) -> Self {
        Self {
            generation: Generation(stamp.generation),
            end: Offset(stamp.end),
        }
    }
}

layout! {
    /// Takes a transactional id. This aborts its open transaction, and fences its earlier producers.
    TransactionInit {
        /// The transactional id.
        id: Text,
        /// How long each transaction may stay open, in milliseconds.
        timeout_ms: u32,
        /// The sender's producer id, if it already holds the transactional id.
        producer: Option<u64> = 0x0001,
        /// The sender's epoch; 0 without a producer id.
        epoch: i16,
    }
}

layout! {
    /// Opens a transaction unless one is open, and adds shards to it. Answered once they accept its writes.
    TransactionAdd {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// Refuses the call with `stale_stamp` unless `stamp` is the id's current one.
        checks_stamp: bool = 0x0001,
        /// The stamp in the last answer that the sender got.
        stamp: Option<Stamp> = 0x0002,
        /// The shards that the transaction appends to.
        streams: List<ShardsOf>,
        /// A Kafka group whose offsets the transaction commits.
        group: Option<Text> = 0x0004,
    }
}

layout! {
    /// Reads one key of the cache that the names identify. Only the leader of the key's shard answers.
    TransactionGet {
        /// The key.
        key: Text,
    }
}

layout! {
    /// The entry of one key, and the cache that it was read from.
    TransactionGot {
        /// The cache's incarnation.
        incarnation: u64,
        /// Absent when the key has no live entry.
        entry: Option<Entry> = 0x0001,
    }
}

item! {
    /// One change to a cache in a transaction.
    CacheWrite {
        /// The namespace.
        namespace: Text,
        /// The cache.
        cache: Text,
        /// The key.
        key: Text,
        /// [`CacheWrite::PUT`], [`CacheWrite::DELETE`], [`CacheWrite::ADD`] or [`CacheWrite::CHECK`].
        kind: u16,
        /// The value of a put.
        value: Bytes,
        /// The lifetime of a put, in milliseconds.
        ttl_ms: Option<u64>,
        /// The amount of an add.
        delta: i64,
        /// [`CacheWrite::ALWAYS`], [`CacheWrite::IF_ABSENT`] or [`CacheWrite::IF_VERSION`]. An add has no condition.
        condition: u16,
        /// The version that [`CacheWrite::IF_VERSION`] requires.
        version: u64,
        /// The incarnation that the key was read from. With any other, the transaction aborts.
        incarnation: Option<u64>,
    }
}

impl CacheWrite {
    /// Sets the entry.
    pub const PUT: u16 = 0;
    /// Removes the entry.
    pub const DELETE: u16 = 1;
    /// Adds to the counter.
    pub const ADD: u16 = 2;
    /// Changes nothing, but requires the condition.
    pub const CHECK: u16 = 3;

    /// No condition.
    pub const ALWAYS: u16 = 0;
    /// The key must hold nothing.
    pub const IF_ABSENT: u16 = 1;
    /// The entry must have the given version.
    pub const IF_VERSION: u16 = 2;
}

item! {
    /// Records of one group and shard that a transaction acknowledges.
    ClaimsOf {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The claims, as the worker got them.
        claims: List<Claim>,
        /// The incarnation that delivered them. With any other, the transaction aborts.
        incarnation: Option<u64>,
    }
}

layout! {
    /// Commits or aborts the open transaction. A repeat returns the stored outcome.
    TransactionEnd {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// Commits if set, and aborts otherwise.
        commit: bool = 0x0001,
        /// The stamp in the last answer that the sender got. Any but the current one is refused with `stale_stamp`.
        stamp: Option<Stamp> = 0x0002,
        /// The cache writes of a commit. If one cannot be applied, the transaction aborts.
        caches: List<CacheWrite>,
        /// The acknowledgements of a commit. If a claim was lost, the transaction aborts.
        claims: List<ClaimsOf>,
    }
}

layout! {
    /// Aborts an id's open transaction and fences its producer, as a timeout would.
    TransactionAbort {
        /// The transactional id.
        id: Text,
    }
}

layout! {
    /// A coordinator's answer.
    TransactionAnswer {
        /// The number of a `TransactionError`, or 0 for success.
        error: i16,
        /// With an error, what happened and what to do.
        message: Text,
        /// The id's producer; 0 with an error.
        producer: u64,
        /// The producer's epoch; 0 with an error.
        epoch: i16,
        /// The id's current stamp, if the coordinator knows the id.
        stamp: Option<Stamp> = 0x0001,
        /// If `TransactionAdd` refused a shard: a Kafka error code for each one, in request order. None was added.
        /// `message` then explains the first refusal.
        errors: List<i16>,
        /// How long a quota asks the sender to wait before it opens its next transaction, in milliseconds.
        throttle_ms: Option<u64> = 0x0002,
    }
}

layout! {
    /// Appends a batch to a shard that was added to its producer's open transaction. The names are the stream's.
    TransactionAppend {
        /// The transactional id.
        id: Text,
        /// The transaction's number. Kafka clients know none.
        number: Option<Stamp> = 0x0001,
        /// The shard.
        shard: u32,
        /// The shard's generation as the sender knows it.
        generation: Option<u64> = 0x0002,
        /// One record batch v2 with the transactional bit, a producer, an epoch and a sequence, at base offset 0.
        batch: Bytes,
    }
}

layout! {
    /// Commits positions of a Kafka group in a transaction. It goes to the group's coordinator.
    TransactionOffsets {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// The transaction's number. Kafka clients know none.
        number: Option<Stamp> = 0x0001,
        /// A random number for the sender's connection, renewed after any call with an unknown outcome. A transaction
        /// takes a group's positions under one tag. Another tag may only repeat them.
        tag: u64,
        /// The group.
        group: Text,
        /// The generation, or the member's epoch; -1 if the sender names none.
        generation: i64,
        /// The member's id; empty if the sender names none.
        member: Text,
        /// The member's static instance id.
        instance: Option<Text> = 0x0002,
        /// The positions.
        streams: List<OffsetsOf>,
    }
}

layout! {
    /// Passes a `Begin` or a marker from a coordinator to a participant. Only brokers may send it.
    ParticipantControl {
        /// 0 a stream's shard, 1 a shard of `_groups`, 2 the groups of a stream's shard, 3 a cache's shard.
        kind: u16,
        /// The incarnation of the stream or cache that the names identify.
        incarnation: u64,
        /// The shard.
        shard: u32,
        /// The control batch.
        batch: Bytes,
        /// With `Begin` for a cache: the writes to check and reserve.
        caches: List<CacheWrite>,
        /// With `Begin` for groups: the claims to check and reserve.
        claims: List<ClaimsOf>,
    }
}

layout! {
    /// Asks a coordinator whether it will still send a transaction's markers. Only brokers may send it.
    TransactionKnown {
        /// The shard of `_transactions`.
        shard: u32,
        /// The transaction's number.
        number: Stamp,
    }
}

layout! {
    /// One broker's answer to another.
    ParticipantAnswer {
        /// The number of a `TransactionError`, or 0 for success.
        error: i16,
        /// With an error, what happened.
        message: Text,
    }
}
