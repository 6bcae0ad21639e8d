//! The journal's fixed limits, each with its reason.

/// The distance between two entries of an offset index, in bytes of log. A lookup reads at most this much to find its
/// batch. An active segment of 256 MiB keeps at most 128 KiB of index in memory.
pub const INDEX_SPACING_BYTES: u32 = 16 * 1024;

/// The size at which a segment is rolled. Kafka's format allows up to 2 GiB.
pub const SEGMENT_BYTES: u64 = 256 * 1024 * 1024;

/// A log with a retention limit is split into about this many segments. The log can exceed its limit by about one
/// segment.
pub const RETAINED_SEGMENTS: u64 = 8;

/// The smallest segment size that is derived from a retention limit. Smaller segments would make too many files.
pub const RETAINED_SEGMENT_BYTES_MIN: u64 = 1024 * 1024;

/// How many generations a restore skips. The original log may have moved on to later generations after the backup was
/// taken, and readers may hold positions in them. The restored log must not reuse those generations, or it would accept
/// such a position as valid.
pub const RESTORE_SKIPS_GENERATIONS: u32 = 10_000;

/// A restored log continues at the Unix time in microseconds. No shard sustains a million writes a second, so that is
/// above every offset that it gave out, also after an earlier restore.
pub const RESTORED_OFFSETS_PER_MS: u64 = 1_000;

/// The highest offset at which a restored log continues. It leaves room below 2^53, up to which JavaScript's numbers
/// are exact. The clock reaches it in the year 2112.
pub const RESTORED_OFFSET_MAX: u64 = 1 << 52;

/// The largest segment a Kafka index can address.
pub const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// How many of a log's newest bytes are verified on each open, beyond what recovery needs. Small logs are verified
/// completely, and a thousand large ones still open in seconds.
pub const VERIFY_BYTES: u64 = 8 * 1024 * 1024;

/// The maximum number of open files that one data directory keeps for finished segments and idle logs. Each busy log
/// holds two more files.
pub const OPEN_FILES: usize = 256;

/// The number of writer threads that a small machine starts with.
pub const WRITER_THREADS: usize = 4;

/// The number of writer threads up to which the pool grows while they wait for flushes. A disk merges flushes that
/// arrive together, so 64 threads flush about three times as many logs a second as 4.
pub const WRITER_THREADS_MAX: usize = 64;

/// The number of background threads on a small machine. They sync logs, finish old segments and prepare new ones.
pub const CHORE_THREADS: usize = 2;

/// The most bytes in one write. Larger writes are no faster and would delay other logs.
pub const GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size at which a write-ahead file is full. A checkpoint flushes every busy log once, so a file must hold many
/// records of each. A start after a crash reads both files.
pub const WRITE_AHEAD_FILE_BYTES: u64 = 32 * 1024 * 1024;

/// The most zeros by which a write-ahead file grows at once. One round waits for them.
pub const WRITE_AHEAD_STEP_BYTES: u64 = 256 * 1024;

/// The largest write that goes through the write-ahead files. For a larger one, a flush of its own segment costs less
/// than writing it twice.
pub const WRITE_AHEAD_ENTRY_BYTES_MAX: u64 = 64 * 1024;

/// How long a write-ahead file is used before it is replaced, so that it does not keep deleted records for long.
pub const WRITE_AHEAD_USE_MS: u64 = 60_000;

/// How long after the last round an empty one is written. Without it, damage to the last round would look like a write
/// that a crash tore.
pub const WRITE_AHEAD_CONFIRM_MS: u64 = 500;

/// The default flush interval of `periodic` logs.
pub const PERIODIC_FLUSH_MS: u64 = 250;

/// How long after its last write an idle log closes its files and drops its index.
pub const IDLE_CLOSE_MS: u64 = 10_000;

/// Preallocation starts once a segment reaches this size, so that an idle log preallocates nothing.
pub const RESERVE_FROM_BYTES: u64 = 64 * 1024;

/// The size of a segment's first preallocation. Each later one doubles the allocated space.
pub const RESERVE_STEP_BYTES: u64 = 1024 * 1024;

/// The writer stops preallocating once a segment reaches this size, because preallocating locks the file for up to 40
/// ms on a busy disk. For a log this large, the next segment is preallocated in full before it is used.
pub const RESERVE_UPTO_BYTES: u64 = 16 * 1024 * 1024;

/// The most bytes that are preallocated for a segment before it is used.
pub const RESERVE_AHEAD_BYTES: u64 = 256 * 1024 * 1024;

/// Bytes that a compaction reads per second. It is a tenth of a typical disk's speed, so that other I/O is not delayed.
pub const COMPACT_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// The most logs that a large machine compacts at once. Together they still leave most of a fast disk to other work.
pub const COMPACTIONS_MAX: usize = 4;

/// A log is compacted only if at least this many of its bytes are uncompacted.
pub const COMPACT_FROM_BYTES: u64 = 1024 * 1024;

/// The maximum number of keys in one compaction pass over a stream. At 35 bytes each they take 64 MiB, as in Kafka's
/// log cleaner.
pub const COMPACT_KEYS_MAX: usize = 1_800_000;

/// How long compaction keeps a tombstone by default, from the pass that first meets it. A reader that reads the whole
/// log within a day sees every deletion.
pub const DELETION_GRACE_MS: u64 = 24 * 60 * 60 * 1000;

/// How long compaction keeps a transaction's `Begin` and marker after its records are gone. A client that has already
/// read the records needs the marker to learn whether they were committed or aborted.
pub const MARKER_GRACE_MS: u64 = 24 * 60 * 60 * 1000;

/// Compaction uses a set of offset ranges to remember which transactions have no records left. This is the maximum
/// number of ranges. A full set takes about 5 MiB.
pub const EMPTIED_RUNS_MAX: usize = 128 * 1024;

/// How long compaction keeps an idempotent producer's earlier batches whole, so that a retry after a restart is
/// recognised. The producer's last batch always stays.
pub const PRODUCER_GRACE_MS: u64 = 10 * 60 * 1000;

/// The share of a disk that is kept in reserve. New records are refused while only the reserve is left.
pub const LOW_DISK_REFUSE_PERCENT: u64 = 2;

/// The maximum size of the free space reserve. Two percent of a large disk is too much to leave unused.
pub const LOW_DISK_REFUSE_BYTES: u64 = 1024 * 1024 * 1024;

/// The minimum size of the free space reserve. It leaves room for the records in flight and for a compaction. On a very
/// small disk, the reserve is a quarter of the disk instead.
pub const LOW_DISK_REFUSE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The maximum size of the preallocated emergency space. It is several times what 10,000 shards need to store their
/// replication state and new start offsets.
pub const BALLAST_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The broker logs a warning when less than this share of the disk is available.
pub const LOW_DISK_WARN_PERCENT: u64 = 10;

/// How often free disk space is measured, to notice what other programs use. Between measurements, the broker subtracts
/// its own writes.
pub const SPACE_CHECK_MS: u64 = 1_000;
