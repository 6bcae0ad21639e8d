//! The calls that show transactions to operators, and end one that hangs.

use crate::extension::requests::field::{List, Text, item, layout};

layout! {
    /// Lists the ids of one shard of `_transactions` that the caller may use, in order.
    TransactionList {
        /// The shard of `_transactions`.
        shard: u32,
        /// Continues after this id.
        after: Option<Text> = 0x0001,
        /// Only ids whose transaction is open, or still sends its markers.
        unfinished: bool = 0x0002,
    }
}

layout! {
    /// Describes one id. The reply lists it, or is empty if it is unknown.
    TransactionDescribe {
        /// The transactional id.
        id: Text,
    }
}

item! {
    /// A shard in a transaction.
    ParticipantListing {
        /// `stream`, `offsets`, `groups` or `cache`.
        kind: Text,
        /// The namespace; empty for `offsets`.
        namespace: Text,
        /// The stream or cache; empty for `offsets`.
        name: Text,
        /// The shard.
        shard: u32,
    }
}

item! {
    /// A transactional id and its latest transaction.
    TransactionListing {
        /// The transactional id.
        id: Text,
        /// The producer id.
        producer: u64,
        /// The producer's epoch.
        epoch: i16,
        /// Kafka's name: `Empty`, `Ongoing`, `PrepareCommit`, `PrepareAbort`, `CompleteCommit` or `CompleteAbort`.
        state: Text,
        /// How long each transaction may stay open, in milliseconds.
        timeout_ms: u32,
        /// When the transaction opened, in Unix milliseconds. It is -1 for `Empty`, and for a `CompleteAbort` that an
        /// init caused.
        started_ms: i64,
        /// Its shards, until all have their markers.
        participants: List<ParticipantListing>,
    }
}

layout! {
    /// A page of ids.
    TransactionListed {
        /// The ids, in order.
        transactions: List<TransactionListing>,
        /// Whether more follow.
        more: bool = 0x0001,
    }
}

layout! {
    /// Lists the Kafka producers and open transactions of one shard. The names are the stream's.
    ShardProducers {
        /// The shard.
        shard: u32,
    }
}

item! {
    /// A producer as one shard knows it.
    ProducerListing {
        /// The producer id.
        producer: u64,
        /// Its newest epoch here.
        epoch: i16,
        /// The sequence of its last record; -1 if it has none in this epoch.
        last_sequence: i64,
        /// The offset of its open transaction's `Begin`.
        open_offset: Option<u64>,
        /// The offset of its open transaction's first record.
        first_offset: Option<u64>,
        /// When its open transaction began here, in Unix milliseconds; -1 without one.
        started_ms: i64,
        /// 1 if its transaction is open, but no coordinator will end it; otherwise 0.
        hanging: u16,
    }
}

layout! {
    /// The producers of a shard.
    ShardProducersListed {
        /// Readers of committed records wait at this offset.
        stable: u64,
        /// The committed mark.
        committed: u64,
        /// The producers, by id.
        producers: List<ProducerListing>,
    }
}

layout! {
    /// Aborts a hanging transaction on one shard. It is refused while a coordinator may still end the transaction. The
    /// names are the stream's.
    ShardAbort {
        /// The shard.
        shard: u32,
        /// The transaction's producer id.
        producer: u64,
    }
}
