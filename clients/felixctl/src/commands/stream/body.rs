//! Builds the request bodies of `stream create` and `stream set` from their flags.

use felix_meta::{Delivery, Retention, StreamKind, StreamRecord};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::put;
use crate::cli::{StreamCreate, StreamSet};
use crate::exit::Failure;
use crate::parse::{retention_age, size};

/// The flags that are sent as they are. Flags that were not given are left out, so that the server's defaults apply.
fn plain_flags(flags: &impl Serialize) -> Map<String, Value> {
    let mut body = json!(flags).as_object().cloned().unwrap_or_default();
    body.retain(|_, value| !value.is_null());
    body
}

/// Refuses a guarantee that the stream would not keep. The control plane of 55996a6f accepts it.
pub(in crate::commands) fn check_delivery(
    delivery: Delivery,
    is_durable: bool,
) -> Result<(), Failure> {
    if is_durable && delivery == Delivery::AtMostOnce {
        let message = "a durable stream cannot deliver at most once, because its groups retry jobs";
        return Err(Failure::usage(message).with_hint(
            "to run no job twice, use `felixctl group policy STREAM GROUP --attempts 1`",
        ));
    }
    Ok(())
}

pub(super) fn create_body(create: &StreamCreate) -> Value {
    let retention = Retention {
        max_age_seconds: create.retention_age.map(|age| age.as_secs()),
        max_size_bytes: create.retention_size,
    };
    let local = Retention {
        max_age_seconds: create.local_retention.map(|age| age.as_secs()),
        max_size_bytes: create.local_retention_size,
    };
    let mut body = plain_flags(create);
    body.insert("kind".into(), json!(StreamKind::Stream));
    body.insert("retention".into(), json!(retention));
    put(&mut body, "history", create.history.then_some(true));
    if local != Retention::default() {
        body.insert("local_retention".into(), json!(local));
    }
    Value::Object(body)
}

/// Builds a pair of limits from the age and size flags, each with its name. The server replaces both limits together,
/// so a limit that is not being changed is taken from `old`.
fn limits(
    old: Retention,
    age_flag: &'static str,
    age: Option<&str>,
    size_flag: &'static str,
    bytes: Option<&str>,
) -> Result<Option<Retention>, Failure> {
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
    Ok(Some(Retention {
        max_age_seconds,
        max_size_bytes,
    }))
}

/// Builds the body for `stream set`.
pub(super) fn set_body(set: &StreamSet, found: &StreamRecord) -> Result<Value, Failure> {
    let mut body = plain_flags(set);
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

    fn parse(verb: &str, args: &[&str]) -> StreamCommand {
        let start = ["felixctl", "stream", verb];
        let line = start.iter().chain(args).map(|arg| (*arg).into());
        let Cli { command, .. } = crate::parse(line.collect()).expect("a good command line");
        let Command::Stream(command) = command else {
            panic!("another command");
        };
        command
    }

    fn create(args: &[&str]) -> StreamCreate {
        let StreamCommand::Create(create) = parse("create", args) else {
            panic!("another command");
        };
        create
    }

    fn set(args: &[&str]) -> StreamSet {
        let StreamCommand::Set(set) = parse("set", args) else {
            panic!("another command");
        };
        set
    }

    #[test]
    fn set_sends_every_flag_under_the_control_planes_name() {
        let line = "orders --history --local-retention 1h --retention-covers-commits --spread-keyless false \
                    --replication 3 --consistency quorum --delivery at-most-once --sync none --overflow block \
                    --cleanup compact --timestamps append --max-record-size 1KiB --durable true";
        assert_eq!(
            set_body(&set(&Vec::from_iter(line.split(' '))), &orders()).expect("a body"),
            json!({
                "history": true, "local_retention": {"max_age_seconds": 3600, "max_size_bytes": null},
                "retention_covers_commits": true, "spread_keyless": false, "replication_factor": 3,
                "consistency": "Quorum", "delivery": "AtMostOnce", "sync": "none", "overflow": "block",
                "cleanup": "compact", "timestamps": "append", "max_record_bytes": 1024, "durable": true,
            })
        );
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
        let set = set(&["orders", "--retention-age", "1h"]);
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
