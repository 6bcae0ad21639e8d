//! The calls that open, write and end a transaction.

use bytes::Bytes;
use felix_model::{Generation, Offset, transaction};

use crate::extension::raw::{OffsetsOf, ShardsOf};
use crate::extension::requests::field::{List, Text, item, layout};
use crate::extension::requests::{Claim, Entry, Header, JobWrite};

item! {
    /// A position in the coordinator's log. A transactional id gets a new stamp whenever one of its transactions is
    /// opened, committed or aborted. A transaction is identified by the stamp from its opening, which is called its
    /// number.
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
    /// Acquires a transactional id. This aborts the id's open transaction, and fences its earlier producers.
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
    /// Adds shards to a transaction, and opens the transaction first if necessary. The broker answers once those shards
    /// are ready to accept the transaction's writes.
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
    /// Reads one key of a cache for a transaction. The call must go to the leader of the key's shard.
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
        /// One of the kinds from [`CacheWrite::PUT`] to [`CacheWrite::COUNTER_AT_MOST`].
        kind: u16,
        /// The value of a put.
        value: Bytes,
        /// The lifetime of a put, in milliseconds.
        ttl_ms: Option<u64>,
        /// The amount of an add, or the sum that a counter is compared with.
        delta: i64,
        /// [`CacheWrite::ALWAYS`], [`CacheWrite::IF_ABSENT`] or [`CacheWrite::IF_VERSION`]. An add has no condition.
        condition: u16,
        /// The version that [`CacheWrite::IF_VERSION`] requires.
        version: u64,
        /// The cache's incarnation when the key was read. If the cache now has a different one, the transaction aborts.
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
    /// Only checks the condition, and changes nothing.
    pub const CHECK: u16 = 3;
    /// The counter must still have the sum that the transaction has read.
    pub const COUNTER_IS: u16 = 4;
    /// The counter must have at least this sum, without the transaction's own adds.
    pub const COUNTER_AT_LEAST: u16 = 5;
    /// The counter must have at most this sum, without the transaction's own adds.
    pub const COUNTER_AT_MOST: u16 = 6;

    /// No condition.
    pub const ALWAYS: u16 = 0;
    /// The key must have no entry.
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
        /// The stream's incarnation when the records were delivered. If the stream now has a different one, the
        /// transaction aborts.
        incarnation: Option<u64>,
    }
}

layout! {
    /// Commits or aborts the open transaction. Repeating the call returns the stored outcome.
    TransactionEnd {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// Commits if set, and aborts otherwise.
        commit: bool = 0x0001,
        /// The stamp in the last answer that the sender got. If it is out of date, the call is refused with
        /// `stale_stamp`.
        stamp: Option<Stamp> = 0x0002,
        /// The cache writes to apply on commit. If any of them cannot be applied, the transaction aborts.
        caches: List<CacheWrite>,
        /// The records to acknowledge on commit. If the worker has lost any of these claims, the transaction aborts.
        claims: List<ClaimsOf>,
    }
}

item! {
    /// A record that a transaction schedules. It is left out if its shard knows its id.
    ScheduleWrite {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The shard.
        shard: u32,
        /// The schedule's id.
        id: Text,
        /// When the record is due, in Unix milliseconds.
        due_ms: u64,
        /// The record's key.
        key: Option<Bytes>,
        /// The record's headers.
        headers: List<Header>,
        /// The record's value.
        value: Bytes,
    }
}

item! {
    /// All the records that a transaction appends to one shard.
    StreamWrite {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The shard.
        shard: u32,
        /// One batch, as for [`TransactionAppend`].
        batch: Bytes,
    }
}

layout! {
    /// A [`TransactionEnd`] that commits, and can carry more kinds of writes.
    TransactionCommit {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// The stamp in the last answer that the sender got.
        stamp: Option<Stamp> = 0x0002,
        /// The cache writes to apply.
        caches: List<CacheWrite>,
        /// The records to acknowledge.
        claims: List<ClaimsOf>,
        /// The records to schedule.
        schedules: List<ScheduleWrite>,
        /// The jobs to add, cancel or finish.
        jobs: Option<List<JobWrite>> = 0x0004,
        /// The records to append. If this is present, the call is the whole transaction, and none may be open.
        streams: Option<List<StreamWrite>> = 0x0008,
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
        /// If the call failed, a description of what happened and what to do.
        message: Text,
        /// The producer id; 0 if the call failed.
        producer: u64,
        /// The producer's epoch; 0 if the call failed.
        epoch: i16,
        /// The id's current stamp, if the coordinator knows the id.
        stamp: Option<Stamp> = 0x0001,
        /// Set if `TransactionAdd` refused any shard: one Kafka error code for each requested shard, in request order.
        /// In that case no shard was added, and `message` explains the first refusal.
        errors: List<i16>,
        /// How long the sender should wait before its next transaction to stay within its quota, in milliseconds.
        throttle_ms: Option<u64> = 0x0002,
    }
}

layout! {
    /// Appends a batch in the producer's open transaction. The shard must already have been added to the transaction.
    /// The call's `names` identify the stream.
    TransactionAppend {
        /// The transactional id.
        id: Text,
        /// The stamp that identifies the transaction. Absent for Kafka clients, which have no stamps.
        number: Option<Stamp> = 0x0001,
        /// The shard.
        shard: u32,
        /// The shard's generation (Kafka's leader epoch), as last seen by the sender.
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
        /// The stamp that identifies the transaction. Absent for Kafka clients, which have no stamps.
        number: Option<Stamp> = 0x0001,
        /// A random number that identifies the sender's connection. The sender picks a new tag after any call whose
        /// outcome is unknown. Within a transaction, only one tag may set a group's positions. A call with another tag
        /// may only repeat the same positions.
        tag: u64,
        /// The group.
        group: Text,
        /// The group's generation, or the member's epoch; -1 if the sender gives neither.
        generation: i64,
        /// The member's id; empty if the sender does not give one.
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
        /// The kind of participant: 0 for a stream's shard, 1 for a shard of `_groups`, 2 for the groups of a stream's
        /// shard, and 3 for a cache's shard.
        kind: u16,
        /// The incarnation of the stream or cache that the call addresses.
        incarnation: u64,
        /// The shard.
        shard: u32,
        /// The control batch.
        batch: Bytes,
        /// If the batch is a `Begin` for a cache's shard, the writes that the shard must check and reserve.
        caches: List<CacheWrite>,
        /// If the batch is a `Begin` for a shard's groups, the claims that they must check and reserve.
        claims: List<ClaimsOf>,
        /// If the batch is a `Begin` for a stream's shard, a batch of records to append with it.
        records: Option<Bytes> = 0x0001,
    }
}

layout! {
    /// A [`ParticipantControl`] with a `Begin` for a shard's groups that also schedules records.
    ParticipantSchedule {
        /// The stream's incarnation.
        incarnation: u64,
        /// The shard.
        shard: u32,
        /// The control batch.
        batch: Bytes,
        /// The claims to check and reserve.
        claims: List<ClaimsOf>,
        /// The records to check and reserve.
        schedules: List<ScheduleWrite>,
        /// The principal that adds the records.
        owner: Option<Text> = 0x0001,
        /// The jobs to check and reserve.
        jobs: Option<List<JobWrite>> = 0x0002,
    }
}

layout! {
    /// Asks a coordinator whether it will still send a transaction's markers. Only brokers may send it.
    TransactionKnown {
        /// The shard of `_transactions`.
        shard: u32,
        /// The stamp that identifies the transaction.
        number: Stamp,
    }
}

layout! {
    /// Asks a coordinator to abort a transaction as if it had timed out. Only brokers may send it.
    TransactionExpire {
        /// The shard of `_transactions`.
        shard: u32,
        /// The stamp that identifies the transaction.
        number: Stamp,
    }
}

layout! {
    /// The reply to a transaction call between a coordinator and a participant, or to `ShardAbort`.
    ParticipantAnswer {
        /// The number of a `TransactionError`, or 0 for success.
        error: i16,
        /// If the call failed, a description of what happened.
        message: Text,
        /// For `QueueReaders`, the lowest position, if there is one. For `QueueHolds`, the indexes of the known ids.
        found: Option<List<u64>> = 0x0001,
    }
}
