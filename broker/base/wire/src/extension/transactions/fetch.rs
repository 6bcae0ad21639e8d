//! Fetches and offset lookups for readers that filter aborted records themselves, as Kafka clients do. `RawFetch` and
//! `RawOffsets` show committed records only.

use bytes::BytesMut;

use crate::extension::raw::{FetchHead, FetchStream, FetchedShard, OffsetAsk, Pieces, lengthen};
use crate::extension::requests::Reply;
use crate::extension::requests::field::{List, item, layout};
use crate::publish::PublishTooLong;

layout! {
    /// Like `RawFetch`, but returns the batches of aborted transactions too.
    KafkaFetch {
        /// The size limit for all batches in the reply, in bytes. The first batch may exceed it.
        max_bytes: u32,
        /// How many bytes to wait for.
        min_bytes: u32,
        /// How long to wait, in milliseconds.
        max_wait_ms: u32,
        /// Stops before the oldest open transaction, and lists the aborted ones (Kafka's `read_committed`).
        committed: bool = 0x0001,
        /// The streams and shards to fetch.
        streams: List<FetchStream>,
    }
}

item! {
    /// An aborted transaction that has records in a reply.
    Aborted {
        /// The index of its shard in the reply's `shards`.
        index: u32,
        /// Its producer id.
        producer: u64,
        /// The offset of its first batch in the reply.
        first: u64,
    }
}

layout! {
    /// The reply to a `KafkaFetch`.
    KafkaFetched {
        /// One result for each requested shard, in request order.
        shards: List<FetchedShard>,
        /// The aborted transactions, by shard and then by offset. Empty unless `committed` was set.
        aborted: List<Aborted>,
        /// The batches of all shards, in the same order. It is the last field, so that it can be sent without copying.
        batches: Pieces,
    }
}

impl KafkaFetched {
    /// Encodes the frame up to the batches, which the caller sends next.
    ///
    /// # Errors
    /// If the frame would exceed the size limit.
    pub fn head(
        head: FetchHead,
        aborted: List<Aborted>,
        correlation: u64,
    ) -> Result<BytesMut, PublishTooLong> {
        let reply = Reply::KafkaFetch(Self {
            shards: head.shards,
            aborted,
            batches: Pieces::default(),
        });
        let mut frame = BytesMut::new();
        reply.encode_into(correlation, &mut frame)?;
        lengthen(&mut frame, head.bytes)?;
        Ok(frame)
    }
}

layout! {
    /// Like `RawOffsets`, but with Kafka's semantics: the end offset includes transaction markers and the records of
    /// all transactions, whether or not they committed.
    KafkaListOffsets {
        /// The lookups.
        asks: List<OffsetAsk>,
        /// Stops before the oldest open transaction (Kafka's `read_committed`).
        committed: bool = 0x0001,
    }
}
