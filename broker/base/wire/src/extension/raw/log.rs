//! The `raw` calls for offsets, generations, record deletion, producer ids and stream metadata.

use crate::extension::requests::field::{List, Text, item, layout};

item! {
    /// One offset lookup.
    OffsetAsk {
        /// The shard.
        shard: u32,
        /// Finds the first record at or after this time, in Unix milliseconds. Negative values have Kafka's special
        /// meanings: -1 is the end of the log, -2 its start, -3 the record with the largest timestamp, -4 the first
        /// offset on this broker's disk, and -5 the end of tiered storage.
        at: i64,
        /// The shard's generation (Kafka's leader epoch), as last seen by the sender.
        generation: Option<u64>,
    }
}

layout! {
    /// Looks up offsets.
    RawOffsets {
        /// The lookups.
        asks: List<OffsetAsk>,
        /// Only records below the last stable offset (Kafka's `read_committed`).
        committed: bool = 0x0001,
    }
}

item! {
    /// An offset that was found.
    OffsetFound {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The offset; -1 when there is none.
        offset: i64,
        /// The record's time; -1 unless the lookup was by time.
        timestamp_ms: i64,
        /// The generation in which the record was appended; -1 if unknown.
        generation: i64,
    }
}

layout! {
    /// The results of offset lookups.
    RawOffsetsFound {
        /// The results, in request order.
        found: List<OffsetFound>,
    }
}

item! {
    /// A query for the offset at which one generation of a shard ends.
    EpochAsk {
        /// The shard.
        shard: u32,
        /// The generation to look up.
        of: u64,
        /// The shard's current generation, as last seen by the sender.
        generation: Option<u64>,
    }
}

layout! {
    /// Looks up the offsets at which generations end (Kafka's `OffsetForLeaderEpoch`).
    RawEpochEnd {
        /// The generations to look up.
        asks: List<EpochAsk>,
    }
}

item! {
    /// The newest generation at or below the requested one, and its end.
    EpochEnd {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The generation; -1 when there is none.
        generation: i64,
        /// The offset after its last record; -1 when there is none.
        end: i64,
    }
}

layout! {
    /// The ends of the requested generations.
    RawEpochEnded {
        /// The results, in request order.
        ends: List<EpochEnd>,
    }
}

layout! {
    /// Deletes the records below an offset.
    RawDeleteRecords {
        /// The shard.
        shard: u32,
        /// Records below this offset are deleted. If absent, all committed records are deleted.
        before: Option<u64> = 0x0001,
    }
}

layout! {
    /// The records were deleted.
    RawRecordsDeleted {
        /// The shard's oldest offset after the deletion.
        start: u64,
    }
}

layout! {
    /// Asks for a new producer id, or for the next epoch of an existing id.
    RawProducerId {
        /// The producer's current id, if it wants the next epoch for that id.
        id: Option<u64> = 0x0001,
        /// The producer's current epoch; 0 without an id.
        epoch: u16,
    }
}

layout! {
    /// The producer id and epoch issued to the caller. No other producer receives this id.
    RawProducerGiven {
        /// The id.
        id: u64,
        /// The epoch.
        epoch: u16,
    }
}

item! {
    /// A stream's namespace and name.
    StreamName {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
    }
}

layout! {
    /// Describes streams and their shards.
    RawDescribe {
        /// The streams to describe. If absent, describes every stream of the tenant that the caller may publish or
        /// subscribe to.
        streams: Option<List<StreamName>> = 0x0001,
        /// Whether to describe the shards too. A shard that was never used is reported as empty.
        want_shards: bool = 0x0002,
    }
}

item! {
    /// The current state of a shard.
    DescribedShard {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The generation.
        generation: u64,
        /// The oldest offset.
        start: u64,
        /// The offset after the last record that may be read.
        high_watermark: u64,
        /// The size of the shard's log, in bytes.
        bytes: u64,
    }
}

item! {
    /// The current settings and state of a stream.
    DescribedStream {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// A Kafka error code, or 0 for success. With an error, the following fields are empty.
        error: i16,
        /// Distinguishes the stream from earlier ones of the same name; never 0.
        incarnation: u64,
        /// How many shards it has.
        shard_count: u32,
        /// A combination of the flag constants of this type, such as [`DescribedStream::DURABLE`].
        flags: u32,
        /// The size limit for one record, in bytes.
        max_record_bytes: u32,
        /// The retention time, in milliseconds; -1 for no bound.
        retention_ms: i64,
        /// The retention size per shard, in bytes; -1 for no bound.
        retention_bytes: i64,
        /// The shards in order, if they were requested.
        shards: List<DescribedShard>,
    }
}

layout! {
    /// The streams.
    RawDescribed {
        /// The requested streams in request order, or all streams sorted by name.
        streams: List<DescribedStream>,
    }
}

impl DescribedStream {
    /// The stream is stored on disk.
    pub const DURABLE: u32 = 0x0001;
    /// The stream keeps each key's newest record instead of applying retention.
    pub const COMPACTED: u32 = 0x0002;
    /// The broker sets each record's timestamp to the time of the append.
    pub const APPEND_TIME: u32 = 0x0004;
    /// At least one shard holds atomic commits. Set only if the request had `want_shards`.
    pub const HAS_COMMITS: u32 = 0x0008;
    /// The caller may publish.
    pub const MAY_PUBLISH: u32 = 0x0010;
    /// The caller may subscribe.
    pub const MAY_SUBSCRIBE: u32 = 0x0020;
    /// The caller may manage the stream.
    pub const MAY_MANAGE: u32 = 0x0040;
    /// This broker can add shards to the stream, and none of the shards that it leads holds atomic commits. Set only if
    /// the request had `want_shards`.
    pub const CAN_GROW: u32 = 0x0080;
    /// Retention also applies to the shards that hold atomic commits. Set only together with [`Self::HAS_COMMITS`].
    pub const RETENTION_COVERS_COMMITS: u32 = 0x0100;
    /// The stream has or had history in the object store.
    pub const HISTORY: u32 = 0x0200;

    /// Whether all of `bits` are set.
    pub const fn is(&self, bits: u32) -> bool {
        self.flags & bits == bits
    }
}
