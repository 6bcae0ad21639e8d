//! Flattens a stream's settings and contents into the row that `stream ls` and `stream info` print.

use felix_meta::{
    Cleanup, Consistency, Delivery, LOCAL_RETENTION_SECONDS_DEFAULT, Overflow, StreamRecord,
    SyncMode, Timestamps,
};
use felix_model::Routing;
use serde::Serialize;
use serde_json::Value;

use crate::commands::stream_stats::Contents;
use crate::output::{Field, show_bytes};
use crate::parse::show_duration;

pub(super) const LIST_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("shards"),
    Field::plain("records"),
    Field::shown("size_bytes", show_bytes),
    Field::plain("newest"),
    Field::plain("replication_factor"),
    Field::plain("durable").wide(),
    Field::plain("sync").wide(),
    Field::plain("consistency").wide(),
    Field::plain("delivery").wide(),
    Field::plain("overflow").wide(),
    Field::shown("retention_age_seconds", show_seconds).wide(),
    Field::shown("retention_bytes", show_bytes).wide(),
    Field::plain("routing").wide(),
    Field::plain("queue"),
];

pub(super) const INFO_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("tenant_id"),
    Field::plain("namespace"),
    Field::plain("shards"),
    Field::plain("records"),
    Field::shown("size_bytes", show_bytes),
    Field::plain("newest"),
    Field::plain("replication_factor"),
    Field::plain("durable"),
    Field::plain("sync"),
    Field::plain("consistency"),
    Field::plain("delivery"),
    Field::plain("overflow"),
    Field::shown("retention_age_seconds", show_seconds),
    Field::shown("retention_bytes", show_bytes),
    Field::plain("history"),
    Field::shown("local_retention_seconds", show_seconds),
    Field::shown("local_retention_bytes", show_bytes),
    Field::shown("remote_bytes", show_bytes),
    Field::shown("waiting_bytes", show_bytes),
    Field::plain("routing"),
    Field::plain("spread_keyless"),
    Field::shown("retention_exempt", show_exempt),
    Field::plain("cleanup"),
    Field::plain("timestamps"),
    Field::shown("max_record_bytes", show_bytes),
    Field::plain("queue"),
    Field::plain("queue_group"),
    Field::plain("queue_keep_ms"),
    Field::plain("queue_removes_finished"),
    Field::plain("region"),
    Field::plain("incarnation"),
    Field::plain("acknowledged_means"),
    Field::plain("records_means"),
];

/// A setting that does not apply to the stream is `None`.
#[derive(Serialize)]
pub(super) struct Row<'a> {
    stream: &'a str,
    tenant_id: &'a str,
    namespace: &'a str,
    shards: u32,
    #[serde(flatten)]
    contents: Contents,
    replication_factor: u32,
    durable: bool,
    sync: Option<SyncMode>,
    consistency: Consistency,
    delivery: Delivery,
    overflow: Option<Overflow>,
    retention_age_seconds: Option<u64>,
    retention_bytes: Option<u64>,
    history: bool,
    local_retention_seconds: Option<u64>,
    local_retention_bytes: Option<u64>,
    routing: Routing,
    spread_keyless: bool,
    cleanup: Cleanup,
    /// Released as null for the default.
    timestamps: Option<Timestamps>,
    max_record_bytes: u32,
    queue: bool,
    queue_group: Option<&'a str>,
    queue_keep_ms: Option<u64>,
    queue_removes_finished: Option<bool>,
    region: Option<&'a str>,
    incarnation: u64,
    acknowledged_means: String,
}

impl<'a> Row<'a> {
    pub(super) fn of(stream: &'a StreamRecord, contents: Contents) -> Self {
        let local = stream.history.then_some(stream.local_retention);
        let queue = stream.queue.as_ref();
        Self {
            stream: stream.stream.as_str(),
            tenant_id: stream.tenant_id.as_str(),
            namespace: stream.namespace.as_str(),
            shards: stream.shards,
            contents,
            replication_factor: stream.replication_factor,
            durable: stream.durable,
            sync: stream.durable.then_some(stream.sync),
            consistency: stream.consistency,
            delivery: stream.delivery,
            overflow: (!stream.durable).then_some(stream.overflow),
            retention_age_seconds: stream.retention.max_age_seconds,
            retention_bytes: stream.retention.max_size_bytes,
            history: stream.history,
            local_retention_seconds: local.map(|retention| {
                retention
                    .max_age_seconds
                    .unwrap_or(LOCAL_RETENTION_SECONDS_DEFAULT)
            }),
            local_retention_bytes: local.and_then(|retention| retention.max_size_bytes),
            routing: stream.routing,
            spread_keyless: stream.spread_keyless,
            cleanup: stream.cleanup,
            timestamps: Some(stream.timestamps).filter(|it| *it != Timestamps::default()),
            max_record_bytes: stream.max_record_bytes,
            queue: queue.is_some(),
            queue_group: queue.map(|it| it.group.as_str()),
            queue_keep_ms: queue.map(|it| it.keep_ms),
            queue_removes_finished: queue.map(|it| it.removes_finished),
            region: stream.region.as_deref(),
            incarnation: stream.incarnation.0,
            acknowledged_means: acknowledged_means(stream),
        }
    }
}

/// Describes in one sentence which failures an acknowledged record survives.
pub(super) fn acknowledged_means(stream: &StreamRecord) -> String {
    if !stream.durable {
        return "the broker has it in memory; it is lost when the broker stops".into();
    }
    let disk = match stream.sync {
        SyncMode::OnCommit => "flushed to disk: it survives a crash and a power cut",
        SyncMode::None => {
            "written to the file: it survives a crash; a power cut can lose what is not yet flushed"
        }
        SyncMode::Periodic => {
            "written to the file: it survives a crash; a power cut can take the last quarter of a second"
        }
    };
    // The consistency level does not matter here, because brokers wait for a majority at both levels.
    match stream.replication_factor {
        0 | 1 => disk.to_owned(),
        2 => format!("on both copies, {disk}; writes stop while either broker is down"),
        copies => format!(
            "on a majority of its {copies} copies, {disk}; once all copies are filled, it survives the loss of {} of their brokers",
            (copies - 1) / 2
        ),
    }
}

fn show_exempt(value: &Value) -> String {
    match value.as_bool() {
        Some(true) => "yes: it has commits from an older release; see `felixctl doctor`",
        Some(false) => "no",
        None => "-",
    }
    .into()
}

fn show_seconds(value: &Value) -> String {
    value.as_u64().map_or_else(
        || "-".into(),
        |seconds| show_duration(std::time::Duration::from_secs(seconds)),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::stream::tests::orders;

    #[test]
    fn every_column_is_a_field_of_the_row() {
        let row = json!(Row::of(&orders(), Contents::default()));
        for field in LIST_FIELDS.iter().chain(INFO_FIELDS) {
            assert!(row.get(field.name).is_some(), "{}", field.name);
        }
    }
}
