//! Applies a stream's retention limits.

use felix_journal::RetentionPolicy;
use felix_meta::Cleanup;

use super::{Kind, StreamHandle, StreamSpec, Streams};
use crate::clock::now;
use crate::logs::spec::OpenShard;

impl Streams {
    /// Applies retention to every open durable shard that is not compacted instead. A log without bounds only notes
    /// when its records were appended, in case it gets some. Blocking.
    pub(crate) fn retain(&self) {
        for (handle, shard, actor) in self.open_shards() {
            let (spec, shard) = (handle.spec(), shard.0);
            let Kind::Durable {
                retention,
                cleanup: Cleanup::Delete | Cleanup::CompactDelete,
                ..
            } = spec.kind
            else {
                continue;
            };
            let Some(log) = actor.log() else { continue };
            // Taken first, so that a commit that arrives meanwhile lies above it.
            let marks = actor.marks();
            // The state of entities is what their commits left: forgetting the oldest would change it.
            if actor.has_commits() {
                if has_bounds(&spec) && actor.tells_of_commits() {
                    tracing::warn!(stream = %spec.id, shard, "{}", RETENTION_SUSPENDED);
                }
                continue;
            }
            match log.retain(retention, now(), marks.committed) {
                Ok(start) if start > marks.start => actor.trimmed(start),
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(stream = %spec.id, shard, %error, "retention could not be applied");
                }
            }
        }
    }
}

impl StreamHandle {
    /// Whether commits exempt one of its open shards from retention.
    pub(crate) fn has_commits(&self) -> bool {
        self.open_actors()
            .iter()
            .any(|(_, actor)| actor.has_commits())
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
            cleanup: Cleanup::Delete | Cleanup::CompactDelete,
            ..
        } => retention != RetentionPolicy::default(),
        Kind::Durable { .. } | Kind::Memory { .. } => false,
    }
}
