//! The fixed limits of the formats, each with its reason. A stream's own settings are in the catalogue, and
//! cannot exceed these.

/// Longest name of a tenant, namespace, cache or cluster. Supported file systems limit a directory name to 255 bytes,
/// and a cache's directory also needs room for `@` and the incarnation.
pub const NAME_BYTES_MAX: usize = 128;

/// Longest name of a stream, the same as for a Kafka topic.
pub const STREAM_NAME_BYTES_MAX: usize = 249;

/// Longest node id, the same as for a DNS host name.
pub const NODE_ID_BYTES_MAX: usize = 253;

/// Largest body of a native frame. Existing clients refuse larger frames.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A stream's default limit on a record's key, value and headers together.
pub const RECORD_BYTES_DEFAULT: usize = 1024 * 1024;

/// Largest record any stream may allow. It equals the frame limit, because a record arrives in one frame.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of records in a batch. Without this limit, one frame could carry four million empty payloads, and
/// each would grow from 4 bytes on the wire to about 12 in the log. Real clients send far fewer than a million records
/// per batch.
pub const BATCH_RECORDS_MAX: u32 = 1 << 20;

/// Largest batch, header included. It fits a full frame of payloads plus the record format's overhead: at
/// most 12 more bytes for each of [`BATCH_RECORDS_MAX`] records. A publish is refused if repeating its
/// routing key in every record would exceed this.
pub const BATCH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum size of a batch after decompression. It equals the frame limit, so that a client cannot use compression
/// to send a larger batch.
pub const UNPACKED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum compression ratio. It applies only to batches that expand to more than [`UNPACKED_BYTES_FREE`]. Real
/// batches of repetitive JSON reach a ratio of 40.
pub const UNPACKED_RATIO_MAX: usize = 100;

/// The decompressed size up to which the ratio is not checked. A thousand identical records can legitimately compress a
/// thousandfold, and decompressing 1 MiB is harmless.
pub const UNPACKED_BYTES_FREE: usize = 1024 * 1024;

/// The base-2 logarithm of the largest window that a zstd frame may ask for: 8 MiB. Every decoder must support that
/// size, and zstd's highest ordinary compression level uses it.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The size of the smallest record: one byte each for its length, attributes, timestamp delta, offset delta, key
/// length, value length and header count. It bounds how many records a batch can hold, so a forged record count is
/// refused before any memory is reserved.
pub const RECORD_BYTES_MIN: usize = 7;

/// Longest name of a publisher. The event frame stores its length in one byte.
pub const PUBLISHER_BYTES_MAX: usize = 255;
