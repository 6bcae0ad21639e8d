//! Builds the request bodies of `stream create` and `stream set` from their flags.

use felix_meta::{Retention, StreamRecord};
use serde_json::{Map, Value, json};

use super::{pascal, put};
use crate::cli::{StreamCreate, StreamSet};
use crate::exit::Failure;
use crate::parse::{retention_age, size};

pub(super) fn create_body(create: &StreamCreate) -> Value {
    let mut body = json!({
        "stream": create.stream,
        "kind": "Stream",
        "shards": create.shards,
        "retention": {
            "max_age_seconds": create.retention_age.map(|age| age.as_secs()),
            "max_size_bytes": create.retention_size,
        },
        "delivery": pascal(&create.delivery),
        "durable": create.durable,
    });
    if let Some(body) = body.as_object_mut() {
        // Omit options that were not given, so that the server's defaults apply.
        put(body, "sync", create.sync.clone());
        put(body, "overflow", create.overflow.clone());
        put(body, "cleanup", create.cleanup.clone());
        put(body, "timestamps", create.timestamps.clone());
        put(body, "max_record_bytes", create.max_record_size);
        put(body, "routing", create.routing.clone());
        put(body, "spread_keyless", create.spread_keyless);
        put(body, "region", create.region.clone());
        put(body, "history", create.history.then_some(true));
        let age = create.local_retention.map(|age| age.as_secs());
        if age.or(create.local_retention_size).is_some() {
            let local =
                json!({ "max_age_seconds": age, "max_size_bytes": create.local_retention_size });
            body.insert("local_retention".into(), local);
        }
    }
    body
}

/// Builds a pair of limits from the age and size flags, each with its name. The server replaces both limits together,
/// so a limit that is not being changed is taken from `old`.
fn limits(
    old: Retention,
    age_flag: &'static str,
    age: Option<&str>,
    size_flag: &'static str,
    bytes: Option<&str>,
) -> Result<Option<Value>, Failure> {
    if age.or(bytes).is_none() {
        return Ok(None);
    }
    let max_age_seconds = match age {
        None => old.max_age_seconds,
        Some("default") => None,
        Some(text) => Some(retention_age(text).map_err(bad(age_flag))?.as_secs()),
    };
    let max_size_bytes = match bytes {
        None => old.max_size_bytes,
        Some("default") => None,
        Some(text) => Some(size(text).map_err(bad(size_flag))?),
    };
    Ok(Some(json!(Retention {
        max_age_seconds,
        max_size_bytes
    })))
}

/// Builds the body for `stream set`.
pub(super) fn set_body(set: &StreamSet, found: &StreamRecord) -> Result<Value, Failure> {
    let mut body = Map::new();
    let retention = limits(
        found.retention,
        "--retention-age",
        set.retention_age.as_deref(),
        "--retention-size",
        set.retention_size.as_deref(),
    )?;
    put(&mut body, "retention", retention);
    let local = limits(
        found.local_retention,
        "--local-retention",
        set.local_retention.as_deref(),
        "--local-retention-size",
        set.local_retention_size.as_deref(),
    )?;
    put(&mut body, "local_retention", local);
    put(&mut body, "history", set.history);
    put(
        &mut body,
        "consistency",
        set.consistency.as_deref().map(pascal),
    );
    put(&mut body, "replication_factor", set.replication_factor);
    put(&mut body, "delivery", set.delivery.as_deref().map(pascal));
    put(&mut body, "sync", set.sync.clone());
    put(&mut body, "overflow", set.overflow.clone());
    put(&mut body, "cleanup", set.cleanup.clone());
    put(&mut body, "timestamps", set.timestamps.clone());
    put(&mut body, "max_record_bytes", set.max_record_size);
    put(&mut body, "durable", set.durable);
    put(&mut body, "spread_keyless", set.spread_keyless);
    let covers = set.retention_covers_commits.then_some(true);
    put(&mut body, "retention_covers_commits", covers);
    if body.is_empty() {
        return Err(Failure::usage("there is nothing to change")
            .with_hint("`felixctl stream set --help` lists the settings"));
    }
    Ok(Value::Object(body))
}

fn bad<E: std::fmt::Display>(flag: &'static str) -> impl Fn(E) -> Failure {
    move |error| Failure::usage(format!("{flag}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command, StreamCommand};
    use crate::commands::stream::tests::orders;
    use crate::exit::Exit;

    fn create(args: &[&str]) -> StreamCreate {
        let line = ["felixctl", "stream", "create"]
            .iter()
            .chain(args)
            .map(|arg| (*arg).into());
        let (Cli { command, .. }, _) = crate::parse(line.collect()).expect("a good command line");
        let Command::Stream(StreamCommand::Create(create)) = command else {
            panic!("another command");
        };
        create
    }

    #[test]
    fn create_sends_the_control_planes_field_names_and_spellings() {
        assert_eq!(
            create_body(&create(&["orders"])),
            json!({
                "stream": "orders", "kind": "Stream", "shards": 1,
                "retention": {"max_age_seconds": null, "max_size_bytes": null},
                "delivery": "AtLeastOnce", "durable": true,
            })
        );
        let full = create_body(&create(&[
            "clicks",
            "--shards",
            "8",
            "--retention-age",
            "7d",
            "--retention-size",
            "10GiB",
            "--sync",
            "on_commit",
            "--routing",
            "murmur2",
            "--durable",
            "false",
            "--delivery",
            "at-most-once",
            "--overflow",
            "drop_old",
        ]));
        assert_eq!(full["retention"]["max_age_seconds"], 604_800);
        assert_eq!(full["retention"]["max_size_bytes"], 10_u64 << 30);
        assert_eq!(full["sync"], "on_commit");
        assert_eq!(full["routing"], "murmur2");
        assert_eq!(full["delivery"], "AtMostOnce");
        assert_eq!(full["durable"], false);
        assert_eq!(full["overflow"], "drop_old");
    }

    #[test]
    fn changing_one_retention_limit_resends_the_other() {
        let found = StreamRecord {
            retention: Retention {
                max_age_seconds: Some(60),
                max_size_bytes: Some(1000),
            },
            ..orders()
        };
        let set = StreamSet {
            stream: "orders".into(),
            retention_age: Some("1h".into()),
            retention_size: None,
            history: None,
            local_retention: None,
            local_retention_size: None,
            retention_covers_commits: false,
            spread_keyless: None,
            replication_factor: None,
            consistency: None,
            delivery: None,
            sync: None,
            overflow: None,
            cleanup: None,
            timestamps: None,
            max_record_size: None,
            durable: None,
        };
        assert_eq!(
            set_body(&set, &found).expect("a body"),
            json!({"retention": {"max_age_seconds": 3600, "max_size_bytes": 1000}})
        );
        let cleared = StreamSet {
            retention_age: Some("default".into()),
            ..set.clone()
        };
        assert_eq!(
            set_body(&cleared, &found).expect("a body")["retention"]["max_age_seconds"],
            Value::Null
        );
        let nothing = StreamSet {
            retention_age: None,
            ..set
        };
        assert_eq!(
            set_body(&nothing, &found).expect_err("nothing").exit,
            Exit::Usage
        );
    }
}
