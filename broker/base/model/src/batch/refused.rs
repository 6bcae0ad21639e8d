//! Errors from reading a batch, building one, or removing records from one (thinning).

/// Why bytes are not a valid batch, or may not be appended. The sender is at fault, and a retry fails again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchRefused {
    /// The bytes end before the batch does.
    #[error("truncated batch: it needs {need} bytes, but only {have} are present")]
    Short {
        /// The number of bytes present.
        have: usize,
        /// The number of bytes that the batch needs.
        need: usize,
    },
    /// More bytes follow where exactly one batch was expected.
    #[error("{extra} unexpected bytes follow the batch")]
    Trailing {
        /// The number of extra bytes.
        extra: usize,
    },
    /// The bytes are in another version of the format, or are not a batch at all.
    #[error("unsupported record batch version {found}; only version 2 is supported")]
    Magic {
        /// The version byte.
        found: i8,
    },
    /// The length field is out of range.
    #[error("batch length {claimed} is not between 49 and {limit}")]
    Length {
        /// The value of the length field.
        claimed: i32,
        /// The largest allowed length.
        limit: usize,
    },
    /// The header's offsets are negative or too large.
    #[error("base offset {base} with last delta {last_delta} is out of range")]
    Offsets {
        /// The base offset field.
        base: i64,
        /// The last offset delta field.
        last_delta: i32,
    },
    /// The record count is impossible.
    #[error("the batch claims {claimed} records, but can hold at most {limit}")]
    Count {
        /// The record count in the header.
        claimed: i32,
        /// The largest count that is possible, given the batch's size, its range of offsets and the limit on records.
        limit: u32,
    },
    /// The checksum does not match, so the batch is damaged.
    #[error("checksum mismatch: computed {computed:08x}, but the batch has {stored:08x}")]
    Checksum {
        /// The checksum stored in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// Forbidden attribute bits are set.
    #[error("attribute bits 0x{bits:04x} are not allowed")]
    Attributes {
        /// The forbidden bits that are set.
        bits: u16,
    },
    /// The compression code is unknown.
    #[error("unknown compression {code}")]
    Compression {
        /// The code, 5 to 7.
        code: u8,
    },
    /// A batch must hold at least one record.
    #[error("the batch holds no record")]
    Empty,
    /// A new batch must hold one record for every offset it claims.
    #[error("the batch has {count} records for {offsets} offsets; a new batch may have no gaps")]
    Sparse {
        /// How many records there are.
        count: u32,
        /// How many offsets the batch covers.
        offsets: u32,
    },
    /// A record's timestamp exceeds the header's maximum timestamp. Lookups by time would miss that record.
    #[error("a record's timestamp {found} is later than the batch's maximum {max}")]
    LaterThanMax {
        /// The record's time.
        found: i64,
        /// The header's maximum timestamp.
        max: i64,
    },
    /// The compressed block is damaged.
    #[error("the {codec} block cannot be decoded")]
    Undecodable {
        /// The codec's name.
        codec: &'static str,
    },
    /// The records expand beyond the limit for a block of their compressed size, as in a decompression bomb.
    #[error("{compressed} compressed bytes expand to more than the limit of {limit}")]
    Bomb {
        /// The size of the compressed block.
        compressed: usize,
        /// The largest allowed size after decompression.
        limit: usize,
    },
    /// A record is malformed.
    #[error("record {index} of the batch: {why}")]
    Record {
        /// The record's index in the batch, starting at 0.
        index: u32,
        /// The problem with the record.
        why: BadRecord,
    },
    /// Bytes are left after the last record.
    #[error("bytes are left after the last of {count} records")]
    Leftover {
        /// How many records the header counts.
        count: u32,
    },
    /// Internal headers are missing or malformed in a batch that is marked as having them.
    #[error("internal header {name:?} is malformed")]
    InternalHeader {
        /// The header's key.
        name: &'static str,
    },
}

/// Why a record is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// The record ends in the middle of a field.
    #[error("truncated in the middle of a field")]
    Cut,
    /// A variable-length number does not end, or is out of range.
    #[error("a number is out of range")]
    Number,
    /// A length is below -1, or is -1 (null) in a field that cannot be null.
    #[error("negative length {length}")]
    Negative {
        /// The length.
        length: i32,
    },
    /// The record has extra bytes after its last field.
    #[error("{bytes} unexpected bytes follow its fields")]
    Leftover {
        /// The number of extra bytes.
        bytes: usize,
    },
    /// A record's offset is not above the previous record's, or is beyond the batch's last offset.
    #[error("offset delta {delta} is not between {min} and {max}")]
    Offset {
        /// The record's delta.
        delta: i32,
        /// The previous record's delta plus one.
        min: i32,
        /// The header's last offset delta.
        max: i32,
    },
    /// The base timestamp plus the delta overflows.
    #[error("timestamp out of range")]
    Time,
}

impl BadRecord {
    /// Adds the record's index to the error.
    pub(crate) fn at(self, index: u32) -> BatchRefused {
        BatchRefused::Record { index, why: self }
    }
}

/// Why a batch could not be built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildRefused {
    /// The batch would exceed the size limit.
    #[error("a batch of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size that the batch would have, in bytes.
        bytes: usize,
        /// [`crate::limits::BATCH_BYTES_MAX`].
        limit: usize,
    },
    /// The batch would exceed the limit on records.
    #[error("{records} records are over the limit of {limit}")]
    TooMany {
        /// The number of records that the batch would have.
        records: u64,
        /// [`crate::limits::BATCH_RECORDS_MAX`].
        limit: u32,
    },
    /// The batch has no records.
    #[error("a batch needs at least one record")]
    Empty,
    /// Two timestamps are too far apart to encode as a delta.
    #[error("timestamp {timestamp_ms} is too far from {base_ms}")]
    Time {
        /// The record's timestamp.
        timestamp_ms: i64,
        /// The first record's timestamp.
        base_ms: i64,
    },
    /// The producer id is too large for the header's signed field. The broker never issues such an id.
    #[error("producer id {id} is over the limit of {limit}")]
    Producer {
        /// The id.
        id: u64,
        /// [`ProducerId::MAX`](crate::ProducerId::MAX).
        limit: u64,
    },
    /// Compression failed.
    #[error("the {codec} encoder failed")]
    Unpackable {
        /// The codec's name.
        codec: &'static str,
    },
    /// The publisher's name is too long to send to subscribers in an event frame.
    #[error("a publisher name of {bytes} bytes is over the limit of {limit}")]
    Publisher {
        /// The name's length, in bytes.
        bytes: usize,
        /// [`crate::limits::PUBLISHER_BYTES_MAX`].
        limit: usize,
    },
}

/// Why records could not be removed from a batch. The caller can keep the original batch instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThinRefused {
    /// The batch could not be decoded completely.
    #[error(transparent)]
    Batch(#[from] BatchRefused),
    /// The remaining records could not be recompressed.
    #[error(transparent)]
    Build(#[from] BuildRefused),
    /// The recompressed batch would exceed the size limit.
    #[error("a thinned batch of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size that the batch would have, in bytes.
        bytes: usize,
        /// [`crate::limits::BATCH_BYTES_MAX`].
        limit: usize,
    },
}
