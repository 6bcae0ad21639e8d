//! Reads a template file, with the defaults and spellings of `stream create` and `cache create`.

use std::error::Error;
use std::path::Path;

use felix_meta::{Delivery, StreamSpec, TemplateSpec};
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::cli::same_word;
use crate::commands::stream::check_delivery;
use crate::exit::Failure;
use crate::parse::{retention_age, size};

/// The largest template file. The control plane would refuse a larger request.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The control plane's spelling of each choice.
const CHOICES: [(&str, &[&str]); 7] = [
    ("consistency", &["Leader", "Quorum"]),
    ("delivery", &["AtLeastOnce", "AtMostOnce"]),
    ("sync", &["on_commit", "periodic", "none"]),
    ("overflow", &["drop_new", "drop_old", "block"]),
    ("cleanup", &["delete", "compact", "compact_delete"]),
    ("timestamps", &["create", "append"]),
    ("routing", &["modulo", "jump_hash", "murmur2"]),
];

pub(in crate::commands) fn read(file: &Path, copies: Option<u32>) -> Result<TemplateSpec, Failure> {
    let parse = || {
        let text = crate::text::read(file, FILE_BYTES_MAX)?;
        complete(serde_json::from_str(&text)?, copies)
    };
    parse().map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

/// Fills in what a template leaves out. Its durable streams and caches get `copies` replicas, if that is given.
pub(in crate::commands) fn complete(
    mut template: Value,
    copies: Option<u32>,
) -> Result<TemplateSpec, Box<dyn Error>> {
    let stream = serde_json::to_value(StreamSpec::new("unnamed".parse()?))?;
    let mut stream: Map<String, Value> = serde_json::from_value(stream)?;
    stream.retain(|name, _| !["stream", "replication_factor", "consistency"].contains(&&**name));
    for (list, defaults) in [("streams", stream), ("caches", Map::new())] {
        let parts = template.get_mut(list).and_then(Value::as_array_mut);
        for part in parts.into_iter().flatten().filter_map(Value::as_object_mut) {
            for (name, value) in std::mem::replace(part, defaults.clone()) {
                set(part, &name.replace('-', "_"), value)
                    .map_err(|why| format!("{name}: {why}"))?;
            }
            let is_durable = part.get("durable") != Some(&Value::Bool(false));
            if let Some(Ok(delivery)) = part.get("delivery").map(Delivery::deserialize) {
                check_delivery(delivery, is_durable).map_err(|failure| failure.message)?;
            }
            if let Some(copies) = if is_durable { copies } else { Some(1) } {
                part.entry("replication_factor")
                    .or_insert_with(|| copies.into());
            }
            let copies = part.get("replication_factor").and_then(Value::as_u64);
            let consistency = if copies > Some(1) { "Quorum" } else { "Leader" };
            part.entry("consistency")
                .or_insert_with(|| consistency.into());
        }
    }
    Ok(serde_json::from_value(template)?)
}

/// Stores one setting in `part`, under the field name that the control plane uses.
fn set(part: &mut Map<String, Value>, name: &str, value: Value) -> Result<(), Box<dyn Error>> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let (field, value) = match name {
        "retention_age" => ("max_age_seconds", retention_age(&text)?.as_secs().into()),
        "retention_size" => ("max_size_bytes", size(&text)?.into()),
        "max_record_size" => ("max_record_bytes", size(&text)?.into()),
        "memory_size" => ("memory_bytes", size(&text)?.into()),
        "replication" => ("replication_factor", value),
        _ => {
            let mut words = CHOICES
                .iter()
                .filter(|(setting, _)| *setting == name)
                .flat_map(|(_, words)| *words);
            (
                name,
                words
                    .find(|word| same_word(word, &text))
                    .map_or(value, |word| (*word).into()),
            )
        }
    };
    match part.get_mut("retention").and_then(Value::as_object_mut) {
        Some(retention) if name.starts_with("retention_") => retention.insert(field.into(), value),
        _ => part.insert(field.into(), value),
    };
    Ok(())
}
