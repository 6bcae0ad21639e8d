//! Keeps group logs small by writing a checkpoint and then removing the records that it replaces.

use std::ops::ControlFlow;
use std::sync::Arc;

use felix_engine::groups::LiveRecords;
use felix_journal::{CompactOptions, Keep};
use felix_model::{BatchHeader, Record};

use super::shard::GroupsActor;
use crate::limits::COMPACT_WHEN_FULL_BYTES;
use crate::logs::log::Log;
use crate::logs::registry::OpenShard;
use crate::logs::stream::Streams;

/// A group log is compacted when it exceeds both this size and `COMPACT_FACTOR` times its live bytes.
const COMPACT_FROM_BYTES: u64 = 1 << 20;
const COMPACT_FACTOR: u64 = 4;

/// The read rate during compaction.
const COMPACT_BYTES_PER_SECOND: u64 = 64 << 20;

/// Why a group log was not compacted. It is tried again later.
#[derive(Debug, thiserror::Error)]
enum NotCompacted {
    #[error("the group log cannot be flushed: {0}")]
    Flush(felix_journal::SyncFailed),
    #[error("the group log's segment cannot be closed: {0}")]
    Roll(felix_journal::RollFailed),
    #[error(transparent)]
    Compact(#[from] felix_journal::CompactFailed),
}

/// A log's bytes before and after its compaction.
struct Sizes {
    before: u64,
    after: u64,
}

impl Streams {
    /// Compacts the group logs that are much larger than their live data. Blocking.
    pub(crate) fn compact_group_logs(&self) {
        for OpenShard {
            handle,
            shard,
            actor,
        } in self.open_shards()
        {
            let spec = handle.spec();
            let shard = shard.0;
            let Some(groups) = actor.groups() else {
                continue;
            };
            let group_log = groups.own_log();
            let mut needed = groups.live_bytes().saturating_mul(COMPACT_FACTOR);
            if groups.has_queue() {
                // Most of a queue's records are results that expire, so its live bytes are a large part of the log.
                let last = groups.lock().compacted_bytes;
                needed = needed.min(last.saturating_add(last / 2));
            }
            let from = if group_log.space.is_any_full() {
                COMPACT_WHEN_FULL_BYTES
            } else {
                COMPACT_FROM_BYTES
            };
            if group_log.reader().bytes() <= needed.max(from) || group_log.is_held() {
                continue;
            }
            match compact(&groups, &group_log) {
                Ok(Sizes { before, after }) => {
                    groups.lock().compacted_bytes = after;
                    tracing::debug!(stream = %spec.id, shard, before, after, "a group log was compacted");
                }
                Err(error) => {
                    tracing::warn!(stream = %spec.id, shard, %error, "failed to compact a group log");
                }
            }
        }
    }
}

fn compact(groups: &Arc<GroupsActor>, group_log: &Log) -> Result<Sizes, NotCompacted> {
    let before = group_log.reader().bytes();
    let keeping = groups.checkpoint();
    // The checkpoint replaces the records that compaction drops, so it must be on disk first.
    group_log.flush().map_err(NotCompacted::Flush)?;
    group_log.roll().map_err(NotCompacted::Roll)?;
    let options = CompactOptions {
        below: keeping.from,
        bytes_per_second: Some(COMPACT_BYTES_PER_SECOND),
    };
    group_log.compact(options, &mut LiveRecordFilter(keeping), &mut |_| {
        ControlFlow::Continue(())
    })?;
    Ok(Sizes {
        before,
        after: group_log.reader().bytes(),
    })
}

struct LiveRecordFilter(LiveRecords);

impl Keep for LiveRecordFilter {
    fn keep(&mut self, _: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        stay.extend(records.iter().map(|record| self.0.keeps(record.offset)));
    }
}
