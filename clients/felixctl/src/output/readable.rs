//! Turns the names of JSON fields into headings for a terminal, and their numbers into sizes and times.

use std::time::Duration;

use serde_json::Value;

use crate::parse::{show_duration, show_size, show_time};

type Show = fn(&Value) -> String;

/// Returns a field's heading. If the field's name ends with a unit, also returns a formatter for its values.
pub(super) fn column(name: &'static str) -> (&'static str, Option<Show>) {
    let units: [(&str, Show); 4] = [
        ("_bytes", show_bytes),
        ("_seconds", seconds),
        ("_at_ms", show_ms),
        ("_ms", millis),
    ];
    match name {
        "tenant_id" => ("tenant", None),
        "replication_factor" => ("copies", None),
        "retention_bytes" => ("retention_size", Some(show_bytes)),
        "max_record_bytes" => ("max_record_size", Some(show_bytes)),
        "mib" => ("size", Some(mebibytes)),
        "at_ms" => ("time", Some(show_ms)),
        "due_ms" => ("due", Some(show_ms)),
        _ => units
            .into_iter()
            .find_map(|(unit, show)| Some((name.strip_suffix(unit)?, Some(show))))
            .unwrap_or((name, None)),
    }
}

pub(crate) fn show_bytes(value: &Value) -> String {
    or_dash(value.as_u64().map(show_size))
}

fn mebibytes(value: &Value) -> String {
    or_dash(
        value
            .as_u64()
            .map(|mib| show_size(mib.saturating_mul(1 << 20))),
    )
}

fn seconds(value: &Value) -> String {
    or_dash(value.as_u64().map(Duration::from_secs).map(show_duration))
}

fn millis(value: &Value) -> String {
    or_dash(value.as_u64().map(Duration::from_millis).map(show_duration))
}

/// Formats Unix milliseconds.
pub(crate) fn show_ms(value: &Value) -> String {
    or_dash(value.as_i64().map(show_time))
}

fn or_dash(shown: Option<String>) -> String {
    shown.unwrap_or_else(|| "-".into())
}
