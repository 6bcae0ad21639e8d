//! A shard's counters and gauges.

/// Totals since the shard was opened, and current sizes. The driver turns them into metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Batches admitted.
    pub appended_batches: u64,
    /// Records in the admitted batches.
    pub appended_records: u64,
    /// Bytes in the admitted batches.
    pub appended_bytes: u64,
    /// Records that became visible to readers.
    pub committed_records: u64,
    /// Appends refused, for whatever reason.
    pub refused_batches: u64,
    /// Batches that an idempotent producer sent again, and that were answered with the original offset.
    pub duplicate_batches: u64,
    /// Batches whose write failed without the publisher being told, because the publisher had asked for an early ack or
    /// no ack.
    pub unacknowledged_lost_batches: u64,
    /// Batches delivered, counted once for each reader.
    pub delivered_batches: u64,
    /// Bytes delivered, counted once for each reader.
    pub delivered_bytes: u64,
    /// Pages read from the journal.
    pub reads: u64,
    /// Records that slow readers of an in-memory stream lost, counted once for each reader. It includes losses that a
    /// reader has not been told of yet.
    pub lost_records: u64,
    /// Readers that ended because retention removed their next record.
    pub overtaken_readers: u64,
    /// The current number of readers.
    pub readers: u64,
    /// Readers that are waiting for the next commit.
    pub parked_readers: u64,
    /// Bytes that are admitted and not yet committed.
    pub in_flight_bytes: u64,
    /// Batches that are admitted and not yet committed.
    pub in_flight_batches: u64,
    /// Batches that are waiting for slow readers (`overflow: block`).
    pub held_batches: u64,
    /// Bytes of committed batches that are in memory.
    pub window_bytes: u64,
    /// Idempotent producers that are currently remembered.
    pub producers: u64,
}
