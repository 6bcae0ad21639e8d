//! The options with which the driver opens a shard.

use felix_model::{Generation, Offset};

/// The point at which a batch counts as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitWhen {
    /// Once the batch is written, so that it survives a process crash (`sync: periodic` and `none`).
    Written,
    /// Once the batch is flushed, so that it survives power loss (`sync: on_commit`).
    Flushed,
}

/// The policy of an in-memory stream for a reader that is slower than its publishers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Overflow {
    /// The reader keeps its backlog. Once the backlog is full, the reader loses new records until
    /// it has read the whole backlog.
    #[default]
    DropNew,
    /// The reader loses the oldest records of its backlog.
    DropOld,
    /// Nothing is lost; publishers wait.
    Block,
}

/// The place where a shard keeps its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In a journal on disk. Readers that fall behind read from the journal.
    Durable {
        /// When a batch counts as committed.
        commit: CommitWhen,
    },
    /// Only in memory. A batch is committed as soon as it is admitted.
    Memory {
        /// The stream's capacity for all readers together, in
        /// [`Batch::bytes_len`](crate::Batch::bytes_len). The stream always holds at least one
        /// batch, whatever its size.
        ring_bytes: u64,
        /// The largest backlog of one reader, in bytes. It is capped at `ring_bytes`. Under `drop_new` it is capped at
        /// half of `ring_bytes`, because the stream must hold both the slow readers' backlogs and the new records.
        reader_bytes: u64,
        /// The policy for a reader whose backlog exceeds `reader_bytes`.
        overflow: Overflow,
    },
}

/// Limits that protect the broker's resources. They are not part of a stream's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of recent batches that a durable stream keeps in memory for readers at the tail. A larger window saves
    /// slow readers from reading the journal, but costs that memory in every busy shard.
    pub window_bytes: u64,
    /// The most bytes that may be admitted and not yet committed. A single batch is admitted even if it is larger.
    pub in_flight_bytes_max: u64,
    /// The most readers at a time.
    pub readers_max: u32,
    /// The most idempotent producers to remember. The producer that appended least recently is forgotten first.
    pub producers_max: u32,
    /// The most batches that may wait for slow readers under [`Overflow::Block`].
    pub held_max: u32,
    /// How long a batch may wait for slow readers before it is refused, in milliseconds.
    pub held_ms_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window_bytes: 8 << 20,
            in_flight_bytes_max: 64 << 20,
            readers_max: 65_536,
            producers_max: 4096,
            held_max: 1024,
            held_ms_max: 2_000,
        }
    }
}

/// The options of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardOptions {
    /// The kind of storage, and its settings.
    pub storage: Storage,
    pub limits: Limits,
    /// The leader's generation, which is written into every new batch.
    pub generation: Generation,
    /// The start of the recovered log, or 0 for an in-memory stream.
    pub start: Offset,
    /// The end of the recovered log, or 0 for an in-memory stream. Everything below it counts as committed.
    pub end: Offset,
}

impl ShardOptions {
    /// A new durable shard, empty.
    pub fn durable(commit: CommitWhen) -> Self {
        Self::new(Storage::Durable { commit })
    }

    /// A new in-memory shard.
    pub fn memory(ring_bytes: u64, reader_bytes: u64, overflow: Overflow) -> Self {
        Self::new(Storage::Memory {
            ring_bytes,
            reader_bytes,
            overflow,
        })
    }

    fn new(storage: Storage) -> Self {
        Self {
            storage,
            limits: Limits::default(),
            generation: Generation(0),
            start: Offset(0),
            end: Offset(0),
        }
    }
}
