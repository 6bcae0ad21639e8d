//! The fixed limits of the formats, each with its reason. A stream's own settings are in the catalogue, and
//! cannot exceed these.

/// Longest name of a tenant, namespace, cache or cluster. A directory name on every file system
/// we run on takes 255 bytes, and a cache's directory adds `@` and its incarnation.
pub const NAME_BYTES_MAX: usize = 128;

/// Longest name of a stream, the same as for a Kafka topic.
pub const STREAM_NAME_BYTES_MAX: usize = 249;

/// Longest node id, the same as for a DNS host name.
pub const NODE_ID_BYTES_MAX: usize = 253;

/// Largest body of a native frame. The published clients accept no more.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A stream's default limit on a record's key, value and headers together.
pub const RECORD_BYTES_DEFAULT: usize = 1024 * 1024;

/// Largest record any stream may allow. It equals the frame limit, because a record arrives in one frame.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Most records in a batch. A frame could carry four times as many empty payloads, and each would take three
/// times its four bytes in the log. Clients put far fewer than a million records into a batch.
pub const BATCH_RECORDS_MAX: u32 = 1 << 20;

/// Largest batch, header included. It fits a full frame of payloads plus the record format's overhead: at
/// most 12 more bytes for each of [`BATCH_RECORDS_MAX`] records. A publish is refused if repeating its
/// routing key in every record would exceed this.
pub const BATCH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Most bytes that a compressed batch may expand to. It equals the frame limit, so compression does not allow
/// a larger batch.
pub const UNPACKED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Highest compression ratio of a batch that expands to more than [`UNPACKED_BYTES_FREE`]. Real batches of
/// repetitive JSON reach 40.
pub const UNPACKED_RATIO_MAX: usize = 100;

/// Bytes that a compressed batch may expand to at any ratio. A thousand equal records legitimately compress a
/// thousandfold, and one mebibyte is harmless.
pub const UNPACKED_BYTES_FREE: usize = 1024 * 1024;

/// Largest window that a zstd frame may ask for, as a power of two. Every decoder must support 8 MiB, and the
/// highest ordinary level uses it.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// Smallest record: one byte each for its length, attributes, two deltas, two lengths and the header count. A
/// claimed record count is checked against this before any memory is reserved.
pub const RECORD_BYTES_MIN: usize = 7;

/// Longest name of a publisher. The event frame stores its length in one byte.
pub const PUBLISHER_BYTES_MAX: usize = 255;
