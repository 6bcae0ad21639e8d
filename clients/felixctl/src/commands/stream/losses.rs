//! Finds the records that a change of a stream's settings would delete.

use felix_meta::{Cleanup, QueueSettings, Retention, StreamRecord};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::output::counted;
use crate::parse::show_size;

/// Describes what the stream loses by the request `body` of `stream set`. Returns `None` if it loses nothing.
pub(super) fn of_change(stream: &StreamRecord, body: &Value) -> Option<String> {
    let retention: Retention = field(body, "retention").unwrap_or(stream.retention);
    if let Some(queue) = &stream.queue {
        return of_queue(stream, queue, retention);
    }
    let cleanup: Cleanup = field(body, "cleanup").unwrap_or(stream.cleanup);
    // Retention does not apply to a stream that is only compacted.
    let applied = |retention, cleanup| match cleanup {
        Cleanup::Compact => Retention::default(),
        Cleanup::Delete | Cleanup::CompactDelete => retention,
    };
    let before = applied(stream.retention, stream.cleanup);
    let after = applied(retention, cleanup);
    let starts_compaction = stream.cleanup == Cleanup::Delete && cleanup != Cleanup::Delete;
    let covers_commits = field(body, "retention_covers_commits") == Some(true)
        && !stream.retention_covers_commits
        && after != Retention::default();
    let losses = [
        lowered(before.max_age_seconds, after.max_age_seconds).map(|seconds| {
            format!(
                "the records that are older than {}",
                counted(seconds, "second")
            )
        }),
        lowered(before.max_size_bytes, after.max_size_bytes).map(|bytes| {
            format!(
                "the oldest records of each shard that holds more than {}",
                show_size(bytes)
            )
        }),
        starts_compaction.then(|| "all records but the latest of each key".to_owned()),
        covers_commits.then(|| "the events of commits that are beyond the retention".to_owned()),
        match field(body, "durable") {
            Some(false) if stream.durable => {
                Some("the stored records, groups, waiting jobs and schedules".to_owned())
            }
            Some(true) if !stream.durable => Some("the records that are in memory".to_owned()),
            Some(_) | None => None,
        },
    ];
    let losses: Vec<String> = losses.into_iter().flatten().collect();
    let name = &stream.stream;
    (!losses.is_empty()).then(|| format!("from stream {name} {}", losses.join(", and ")))
}

/// A queue loses only finished jobs. The control plane refuses to compact it, or to move it into memory.
fn of_queue(stream: &StreamRecord, queue: &QueueSettings, after: Retention) -> Option<String> {
    let before = stream.retention;
    let removes_all =
        |limits: Retention| queue.removes_finished && limits.max_age_seconds.is_none();
    let removes_more = removes_all(after)
        || lowered(before.max_age_seconds, after.max_age_seconds).is_some()
        || lowered(before.max_size_bytes, after.max_size_bytes).is_some();
    let name = &stream.stream;
    (removes_more && !removes_all(before))
        .then(|| format!("from queue {name} old records of finished jobs, but no unfinished job"))
}

fn lowered(old: Option<u64>, new: Option<u64>) -> Option<u64> {
    new.filter(|new| old.is_none_or(|old| *new < old))
}

fn field<T: DeserializeOwned>(body: &Value, name: &str) -> Option<T> {
    T::deserialize(body.get(name)?).ok()
}
