//! Calls that let operators inspect transactions and abort hanging ones.

use crate::extension::requests::field::{List, Text, item, layout};

layout! {
    /// Lists the transactional ids in one shard of `_transactions`, in order. Ids that the caller may not use are
    /// omitted.
    TransactionList {
        /// The shard of `_transactions`.
        shard: u32,
        /// Continues after this id.
        after: Option<Text> = 0x0001,
        /// Lists only ids whose transaction is open, or whose coordinator is still sending its commit or abort markers.
        unfinished: bool = 0x0002,
    }
}

layout! {
    /// Describes one transactional id. The reply is an empty list if the id is unknown.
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
        /// The state, as Kafka names it: `Empty`, `Ongoing`, `PrepareCommit`, `PrepareAbort`, `CompleteCommit` or
        /// `CompleteAbort`.
        state: Text,
        /// How long each transaction may stay open, in milliseconds.
        timeout_ms: u32,
        /// When the transaction opened, in Unix milliseconds. It is -1 if the state is `Empty`, or if `TransactionInit`
        /// aborted the transaction and the state is `CompleteAbort`.
        started_ms: i64,
        /// The transaction's shards. They are listed until all of them have received the commit or abort marker.
        participants: List<ParticipantListing>,
    }
}

layout! {
    /// A page of ids.
    TransactionListed {
        /// The ids, in order.
        transactions: List<TransactionListing>,
        /// Whether more ids follow this page.
        more: bool = 0x0001,
    }
}

layout! {
    /// Lists the Kafka producers and open transactions of one shard. The call's `names` identify the stream.
    ShardProducers {
        /// The shard.
        shard: u32,
    }
}

item! {
    /// A producer's state on one shard.
    ProducerListing {
        /// The producer id.
        producer: u64,
        /// The producer's newest epoch on this shard.
        epoch: i16,
        /// The sequence of its last record; -1 if it has none in this epoch.
        last_sequence: i64,
        /// The offset of the `Begin` record of the producer's open transaction.
        open_offset: Option<u64>,
        /// The offset of the first data record of the producer's open transaction.
        first_offset: Option<u64>,
        /// When the producer's open transaction began on this shard, in Unix milliseconds; -1 if none is open.
        started_ms: i64,
        /// 1 if its transaction is open, but no coordinator will end it; otherwise 0.
        hanging: u16,
    }
}

layout! {
    /// The producers of a shard.
    ShardProducersListed {
        /// The last stable offset. Readers that see only committed transactions cannot read past it.
        stable: u64,
        /// The offset below which all of the shard's records are committed to the log (the high watermark).
        committed: u64,
        /// The producers, by id.
        producers: List<ProducerListing>,
    }
}

layout! {
    /// Aborts a hanging transaction on one shard. It is refused while a coordinator may still end the transaction. The
    /// call's `names` identify the stream.
    ShardAbort {
        /// The shard.
        shard: u32,
        /// The transaction's producer id.
        producer: u64,
    }
}
