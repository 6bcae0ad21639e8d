//! The `raw` calls for offsets, generations, record deletion, producer ids and stream metadata.

use crate::extension::requests::field::{List, Text, item, layout};

item! {
    /// One offset lookup.
    OffsetAsk {
        /// The shard.
        shard: u32,
        /// Finds the first record at or after this time, in Unix milliseconds. Negative values are Kafka's special
        /// ones: -1 the end, -2 the start, -3 the record with the largest time, -4 the start on this broker's disk, -5
        /// the end of tiered storage.
        at: i64,
        /// The shard's generation as the sender knows it.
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
        /// The generation in which it was appended; -1 when that is not known.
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
    /// A generation whose end is asked for.
    EpochAsk {
        /// The shard.
        shard: u32,
        /// The generation.
        of: u64,
        /// The shard's generation as the sender knows it.
        generation: Option<u64>,
    }
}

layout! {
    /// Asks where generations ended.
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
        /// The offset; absent for the committed mark.
        before: Option<u64> = 0x0001,
    }
}

layout! {
    /// The records were deleted.
    RawRecordsDeleted {
        /// The shard's new start.
        start: u64,
    }
}

layout! {
    /// Asks for a producer id, or for the next epoch of one.
    RawProducerId {
        /// The producer's current id, if it wants the next epoch for that id.
        id: Option<u64> = 0x0001,
        /// The producer's current epoch; 0 without an id.
        epoch: u16,
    }
}

layout! {
    /// A producer id for the caller alone.
    RawProducerGiven {
        /// The id.
        id: u64,
        /// The epoch.
        epoch: u16,
    }
}

item! {
    /// A stream by its name.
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
        /// Absent for every stream of the tenant that the caller may publish or subscribe to.
        streams: Option<List<StreamName>> = 0x0001,
        /// Whether to describe the shards too. A shard that was never used is reported as empty.
        want_shards: bool = 0x0002,
    }
}

item! {
    /// A shard as it is now.
    DescribedShard {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The generation.
        generation: u64,
        /// The oldest offset.
        start: u64,
        /// The offset after the last record that may be read.
        high_watermark: u64,
        /// How many bytes its log takes.
        bytes: u64,
    }
}

item! {
    /// A stream as it is now.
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
        /// Bits: 0x0001 it is kept on disk, 0x0002 it is compacted, 0x0004 the broker stamps the
        /// time, 0x0010 the caller may publish, 0x0020 subscribe, 0x0040 manage.
        flags: u32,
        /// The largest record, in bytes.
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
    /// It is kept on disk.
    pub const DURABLE: u32 = 0x0001;
    /// The stream keeps each key's newest record instead of applying retention.
    pub const COMPACTED: u32 = 0x0002;
    /// Records get the broker's time.
    pub const APPEND_TIME: u32 = 0x0004;
    /// A shard holds commits. Set only when the shards were asked for.
    pub const HAS_COMMITS: u32 = 0x0008;
    /// The caller may publish.
    pub const MAY_PUBLISH: u32 = 0x0010;
    /// The caller may subscribe.
    pub const MAY_SUBSCRIBE: u32 = 0x0020;
    /// The caller may manage.
    pub const MAY_MANAGE: u32 = 0x0040;
    /// This broker can add shards to the stream, and leads none with commits. Set only when the shards were asked for.
    pub const CAN_GROW: u32 = 0x0080;
    /// Set with [`Self::HAS_COMMITS`] unless those commits exempt a shard from retention.
    pub const RETENTION_COVERS_COMMITS: u32 = 0x0100;

    /// Whether all of `bits` are set.
    pub const fn is(&self, bits: u32) -> bool {
        self.flags & bits == bits
    }
}
