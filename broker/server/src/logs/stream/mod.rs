//! Serves stream shards: their records, producers, commits, retention and compaction.

mod compact;
mod drops;
pub(crate) mod history;
mod lookup;
pub(crate) mod marker;
mod open;
pub(crate) mod producers;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod retention;
pub(crate) mod shard;
mod spec;
pub(crate) mod state_snapshot;
pub(crate) mod transactions;

use felix_engine::Overflow;
use felix_journal::{RetentionPolicy, SyncMode};
use felix_meta::Cleanup;
use felix_model::{Incarnation, Routing, StreamId, TimeMs};

pub(crate) use self::retention::retention_suspended;
use super::registry::Registry;
use super::registry::handle::Handle;

/// The catalogue settings that the broker needs to serve a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamSpec {
    pub(crate) id: StreamId,
    pub(crate) incarnation: Incarnation,
    pub(crate) shards: u32,
    pub(crate) routing: Routing,
    /// Whether records without a key use every shard.
    pub(crate) spread_keyless: bool,
    /// The first shard that was added after the stream was created.
    pub(crate) first_added_shard: Option<u32>,
    pub(crate) max_record_bytes: u32,
    /// Whether records from Kafka clients get the producer's time or the broker's.
    pub(crate) timestamps: felix_meta::Timestamps,
    /// Whether an operator has confirmed that retention may remove commits written by an older release.
    pub(crate) retention_covers_commits: bool,
    /// The bounds on uploaded records on disk, if history is on.
    pub(crate) local_retention: Option<RetentionPolicy>,
    /// Whether history is on or ever was.
    pub(crate) may_have_history: bool,
    pub(crate) compaction: felix_meta::CompactionSettings,
    /// Whether every replica understands what this release adds: a compaction that leaves stubs for native producers,
    /// a group's backlog, and a queue's jobs.
    pub(crate) is_finalized: bool,
    /// Until this time, no record is removed for its age.
    pub(crate) retention_held_until: Option<TimeMs>,
    /// Whether scheduled records wait. A change to `true` does not reach open shards.
    pub(crate) holds_schedules: bool,
    /// The quota on the bytes of one shard. The size limit in `kind` is no larger.
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) queue: Option<felix_meta::QueueSettings>,
    pub(crate) kind: Kind,
}

/// Whether a stream is durable or in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Durable {
        sync: SyncMode,
        retention: RetentionPolicy,
        /// Whether the log is cleaned by retention, compaction or both.
        cleanup: Cleanup,
    },
    Memory {
        overflow: Overflow,
        /// How far one reader may fall behind.
        reader_bytes: u64,
    },
}

/// The streams that this broker serves.
pub(crate) type Streams = Registry<StreamSpec>;

/// One stream in service.
pub(crate) type StreamHandle = Handle<StreamSpec>;
