//! Applies a stream's retention limits.

use felix_journal::{LogOptions, RetentionPolicy};
use felix_meta::Cleanup;

use super::{Kind, StreamSpec, Streams};
use crate::clock::now;
use crate::logs::registry::OpenShard;

impl Streams {
    /// Applies retention to every open durable shard that has bounds and is not compacted instead. Blocking.
    pub(crate) fn retain(&self) {
        for (handle, shard, cell) in self.open_shards() {
            let (spec, shard) = (handle.spec(), shard.0);
            let Kind::Durable {
                retention,
                cleanup: Cleanup::Delete,
                ..
            } = spec.kind
            else {
                continue;
            };
            let Some(log) = cell.log() else { continue };
            if retention == RetentionPolicy::default() {
                continue;
            }
            // The state of entities is what their commits left: forgetting the oldest would change it.
            if cell.has_commits() {
                if cell.tells_of_commits() {
                    tracing::warn!(stream = %spec.id, shard, "{}", RETENTION_SUSPENDED);
                }
                continue;
            }
            let marks = cell.marks();
            match log.retain(retention, now(), marks.committed) {
                Ok(start) if start > marks.start => cell.trimmed(start),
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(stream = %spec.id, shard, %error, "retention could not be applied");
                }
            }
        }
    }
}

/// Said of a shard whose log grows beyond what its stream should keep.
pub(crate) const RETENTION_SUSPENDED: &str =
    "retention is suspended: the log has commits, and the state of their entities needs them all";

/// Whether retention would forget records of a stream.
pub(crate) fn has_bounds(spec: &StreamSpec) -> bool {
    match spec.kind {
        Kind::Durable {
            retention,
            cleanup: Cleanup::Delete,
            ..
        } => retention != RetentionPolicy::default(),
        Kind::Durable { .. } | Kind::Memory { .. } => false,
    }
}

/// Segments that a bound on a stream's bytes is divided into: what is kept beyond it is at most one of them.
const RETAINED_SEGMENTS: u64 = 8;

/// A segment of a stream with a tight bound; smaller ones would be more files than data.
const SEGMENT_BYTES_MIN: u64 = 1024 * 1024;

/// How large the segments of a stream may grow. Only whole ones are forgotten, so a stream that may keep little has
/// small ones.
pub(crate) fn segment_bytes(spec: &StreamSpec) -> u64 {
    let usual = LogOptions::default().segment_bytes;
    let bound = match spec.kind {
        Kind::Durable { retention, .. } => retention.max_bytes,
        Kind::Memory { .. } => None,
    };
    bound.map_or(usual, |bytes| {
        (bytes / RETAINED_SEGMENTS).clamp(SEGMENT_BYTES_MIN.min(usual), usual)
    })
}
