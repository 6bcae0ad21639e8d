//! Tests that `pub` and the list commands report accurately, and that an export imports unchanged.

use std::io::Write as _;
use std::process::Stdio;

use felixctl::parse::LineSet;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::node::Node;
use super::shell::{Finished, numbers};

#[test]
fn under_a_rate_quota_every_line_is_stored_once_and_in_order() {
    let node = Node::cluster();
    node.sh("quota set --publish-records-per-second 500").ok();
    // A broker that knows this stream also knows the quota.
    node.sh("stream create s").ok();
    node.feed("pub s", numbers(1..=2000)).ok();
    assert_eq!(node.sh("read s").ok(), numbers(1..=2000));
}

#[test]
fn with_ack_none_a_refused_record_is_sent_again_or_reported() {
    let node = Node::ephemeral();
    node.sh("quota set --publish-records-per-second 200").ok();
    node.sh("stream create s --max-record-size 1KiB").ok();
    node.feed("pub s --ack=none", numbers(1..=500)).ok();
    assert_eq!(node.sh("read s").ok(), numbers(1..=500));
    node.feed("pub s --ack=none", "x".repeat(5000))
        .says(4, &["line 1:"]);
}

#[test]
fn a_line_that_is_too_long_to_read_can_be_left_out() {
    let node = Node::ephemeral();
    let input = "x".repeat(17 << 20) + "\nnext\n";
    node.feed("pub orders", &input)
        .says(2, &["to leave it out, use --skip-lines 1-1"]);
    node.feed("pub orders --skip-lines 1-1", &input).ok();
    assert_eq!(node.sh("read orders").ok(), "next\n");
}

#[test]
fn nothing_is_stored_after_a_refused_line_and_the_rest_can_be_resumed() {
    let node = Node::cluster();
    let input = numbers(1..=100) + &"x".repeat(5000) + "\n" + &numbers(101..=200);
    for (stream, flag) in [("a", ""), ("b", "--idempotent")] {
        node.sh(&format!("stream create {stream} --max-record-size 1KiB"))
            .ok();
        node.feed(&format!("pub {stream} {flag}"), &input).says(
            4,
            &[
                "line 101:",
                "lines 1-100 are stored",
                "--skip-lines 1-100",
                "to leave it out, use --skip-lines 1-101",
            ],
        );
        assert_eq!(node.ok(&["read", stream]), numbers(1..=100));
        node.feed(&format!("pub {stream} {flag} --skip-lines 1-101"), &input)
            .ok();
        assert_eq!(node.ok(&["read", stream]), numbers(1..=200));
    }
}

#[test]
fn a_bad_line_is_named_and_every_line_before_it_is_stored() {
    let node = Node::cluster();
    node.sh("stream create s --shards 4").ok();
    let good: String = (1..=2500)
        .map(|n| format!("{{\"key\":\"{n}\",\"value\":\"v\"}}\n\n"))
        .collect();
    node.feed("pub s --ndjson", good + "{oops\n").says(
        1,
        &[
            "line 5001:",
            "published 2500 records",
            "lines 1-4999 are stored",
        ],
    );
    assert_eq!(node.sh("read s").ok().lines().count(), 2500);
    node.feed("pub s --ndjson", "{oops\n").says(2, &["line 1:"]);
}

#[test]
fn when_one_shard_refuses_the_stored_lines_are_listed_exactly() {
    let node = Node::cluster();
    let line = |n: u64| json!({"value": n.to_string(), "shard": 2 * u8::from(n > 900 && n.is_multiple_of(7))});
    let input: String = (1..=3000).map(|n| format!("{}\n", line(n))).collect();
    let error = node
        .feed("pub orders --ndjson --keep-shards --json", input)
        .error();
    let stored: LineSet = error["stored_lines"].as_str().unwrap().parse().unwrap();
    let listed: String = (1..=3000)
        .filter(|n| stored.contains(*n))
        .map(|n| format!("{n}\n"))
        .collect();
    assert_eq!(node.sh("read orders").ok(), listed);
    assert!(stored.contains(902) && !stored.contains(903), "{stored}");
}

#[test]
fn an_interrupted_import_says_where_to_resume() {
    let node = Node::cluster();
    for (stream, signal) in [("a", Signal::INT), ("b", Signal::TERM)] {
        node.ok(&["stream", "create", stream]);
        let mut child = node.spawn(&format!("pub {stream} --json"), Stdio::piped());
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(numbers(1..=30_000).as_bytes()).unwrap();
        node.sh(&format!("sub {stream} --from earliest --count 1"))
            .ok();
        kill_process(Pid::from_child(&child), signal).unwrap();
        let error = Finished::from(child).error();
        assert_eq!(error["exit"], 130);
        let stored = node.positions(stream);
        assert_eq!(error["published"], stored.len());
        assert_eq!(error["last_offset"], stored.last().unwrap().1);
        let skip = error["skip_lines"].as_str().unwrap();
        node.feed(
            &format!("pub {stream} --skip-lines {skip}"),
            numbers(1..=30_000),
        )
        .ok();
        assert!(node.ok(&["read", stream]) == numbers(1..=30_000));
    }
}

#[test]
fn an_export_imports_with_its_nulls_headers_timestamps_and_shards() {
    let node = Node::cluster();
    let headers = json!([
        {"name": "h", "value": null, "value_encoding": null},
        {"name": "h", "value": "", "value_encoding": "utf-8"},
        {"name": "/w==", "name_encoding": "base64", "value": "/g==", "value_encoding": "base64"},
    ]);
    let records = [
        json!({"key": "k", "value": null, "timestamp_ms": 1_700_000_000_000_u64}),
        json!({"key": "", "value": "", "timestamp_ms": 0, "headers": headers}),
        json!({"key": null, "value": "\u{feff}a\r\n", "timestamp_ms": 5, "shard": 2}),
        json!({"key": "/wA=", "key_encoding": "base64", "value": "v", "timestamp_ms": 4}),
    ];
    let copy = |stream: &str, input: &str| {
        node.ok(&["stream", "create", stream, "--shards", "3"]);
        assert_eq!(
            node.feed(&format!("pub {stream} --ndjson"), input).stderr,
            ""
        );
        node.ok(&["read", stream, "--json"])
    };
    let input: String = records.iter().map(|record| format!("{record}\n")).collect();
    let export = copy("first", &input.repeat(50));
    for record in &records {
        let same = |line: &&str| {
            let read: Value = serde_json::from_str(line).unwrap();
            record
                .as_object()
                .unwrap()
                .iter()
                .all(|(name, value)| read[name] == *value)
        };
        assert_eq!(export.lines().filter(same).count(), 50, "{record}");
    }
    assert_eq!(
        copy("second", &export),
        export.replace("\"first\"", "\"second\"")
    );
}

#[test]
fn idempotent_records_keep_their_headers_timestamps_and_null_values() {
    let node = Node::cluster();
    node.sh("stream create s").ok();
    node.sh("pub s one --idempotent -H source=web").ok();
    let line = r#"{"key":"k","value":null,"timestamp_ms":1700000000000,"headers":[{"name":"a","value":"b"}]}"#;
    node.feed("pub s --idempotent --ndjson", format!("{line}\n"))
        .ok();
    let read = node.ok(&["read", "s", "--json"]);
    let records: Vec<Value> = read
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(records.len(), 2);
    assert_eq!(records[0]["headers"][0]["value"], "web");
    assert_eq!(records[1]["headers"][0]["value"], "b");
    assert_eq!(records[1]["value"], Value::Null);
    assert_eq!(records[1]["timestamp_ms"], 1_700_000_000_000_i64);
}

#[test]
fn idempotent_records_with_different_keys_keep_their_keys_and_shards() {
    let node = Node::cluster();
    let line = |number| format!("{{\"key\":\"k{number}\",\"value\":\"{number}\"}}\n");
    let input: String = (0..50).map(line).collect();
    let [plain, idempotent] = [("a", ""), ("b", "--idempotent")].map(|(stream, flag)| {
        node.sh(&format!("stream create {stream} --shards 3")).ok();
        node.feed(&format!("pub {stream} --ndjson {flag}"), &input)
            .ok();
        let read = node.ok(&["read", stream, "--json"]);
        let mut places = Vec::from_iter(read.lines().map(|line| {
            let record: Value = serde_json::from_str(line).unwrap();
            ["key", "value", "shard"].map(|field| record[field].to_string())
        }));
        places.sort();
        places
    });
    assert_eq!(plain.len(), 50);
    assert_eq!(idempotent, plain);
}

#[test]
fn lines_saved_on_windows_become_the_same_records() {
    let node = Node::cluster();
    let saved = "\u{feff}one\r\n\r\nGrüße 🦀";
    let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    node.feed("pub orders", saved).ok();
    node.feed("pub orders", utf16).ok();
    assert_eq!(node.sh("read orders").ok(), "one\n\nGrüße 🦀\n".repeat(2));
    node.feed("pub orders", b"\xff\x01\n").ok();
    let last = node.positions("orders")[6].1.to_string();
    assert_eq!(
        node.run(&["read", "orders", "--shard", "0", "--from", &last])
            .stdout,
        b"\xff\x01\n"
    );
}

#[test]
fn surprising_input_gets_a_warning_or_an_error() {
    let node = Node::ephemeral();
    node.feed(
        "pub orders --ndjson",
        r#"{"Key":"t1","value":"21.5","unit":"C"}"#,
    )
    .says(0, &["\"Key\"", "\"unit\"", "leave out --ndjson"]);
    node.feed("pub orders", "a\rb\r").says(0, &["CR alone"]);
    node.feed("pub orders", "a\0\n\0").says(0, &["UTF-16"]);
    node.sh("pub orders x --at 2020-01-01")
        .says(0, &["in the past"]);
    node.sh("pub orders x --in 4000d")
        .says(4, &["--in", "ten years"]);
    node.sh("cache put config k v --ttl 0")
        .says(0, &["expires the key at once"]);
    node.sh("stream create s --retention-size 1.000")
        .says(2, &["whole number"]);
    node.sh("stream create s --retention-size 10")
        .says(0, &["only 10 bytes", "a larger unit"]);
    node.sh("stream set s --local-retention-size 20")
        .says(0, &["only 20 bytes", "until you turn on --history"]);
    node.sh("stream set s --local-retention 7d --retention-age 1h --yes")
        .says(0, &["is less than --local-retention,"]);
    assert_eq!(
        node.sh("pub orders").ok(),
        "No input; nothing was published.\n"
    );
}

#[test]
fn a_repeated_run_with_an_id_prefix_schedules_no_job_twice() {
    let node = Node::ephemeral();
    node.feed("pub orders --id-prefix run-", "a\n")
        .says(2, &["--in"]);
    node.feed("pub orders --in 1h --id-prefix run1", "a\n")
        .says(2, &["write run1-"]);
    let publish = |lines| node.feed("pub orders --in 1h --id-prefix run-", lines);
    assert_eq!(publish("a\nb\n").stderr, "");
    publish("a\nb\nc\n").says(0, &["2 of 3 ids existed already"]);
    let listed = node.sh("schedule ls orders -o name").ok();
    assert_eq!(listed, "run-1\nrun-2\nrun-3\n");
}

#[test]
fn a_list_says_when_there_is_more() {
    let node = Node::cluster();
    for key in ["a", "b", "c"] {
        node.ok(&["cache", "put", "config", key, "v"]);
    }
    node.sh("pub orders x --count 3 --in 1h").ok();
    for list in ["cache ls-keys config", "schedule ls orders"] {
        let cut = node.sh(&format!("{list} --limit 2 -o name"));
        cut.says(0, &["2 shown; use --limit for more"]);
        assert_eq!(cut.stdout.lines().count(), 2);
        assert_eq!(node.sh(&format!("{list} --limit 3")).stderr, "");
    }
}

#[test]
fn scheduled_records_are_listed_in_pages_with_the_ids_that_were_printed() {
    let node = Node::ephemeral();
    let ids = node.feed("pub orders --in 3000d -o name", numbers(1..=10_001));
    let first = node.sh("schedule ls orders --limit 8000 -o name");
    let cursor = first.stderr.split_whitespace().last().expect("a cursor");
    let rest = node.sh(&format!(
        "schedule ls orders --limit 8000 -o name --after {cursor}"
    ));
    assert_eq!(rest.stderr, "");
    assert_eq!(ids.stdout.lines().count(), 10_001);
    assert!(format!("{}{}", first.stdout, rest.stdout) == ids.stdout);
}

#[test]
fn a_cron_expression_from_quartz_is_refused_until_it_names_its_weekday() {
    let node = Node::ephemeral();
    let add = |cron| ["schedule", "add", "orders", "noon", "x", "--cron", cron];
    let refused = node.run(&add("0 0 12 ? * 6"));
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("Quartz"));
    let ran = node.run(&add("0 0 12 ? * SAT"));
    let shown = String::from_utf8_lossy(&ran.stdout);
    assert_eq!(shown.matches("  Sat ").count(), 3, "{shown}");
    let added = node.json(&add("0 0 12 ? * FRI"));
    assert_eq!(added["next_runs"][0], added["due"]);
    assert!(added["next_runs"][2].is_string());
    node.sh("schedule add orders noon x --cron @daily")
        .says(0, &["replaced the schedule"]);
}

#[test]
fn the_largest_record_that_is_accepted_can_be_consumed() {
    let node = Node::ephemeral();
    node.sh("stream create s --max-record-size 16MiB")
        .says(0, &["16515072 bytes"]);
    node.feed("pub s --whole --timeout 5m", vec![b'x'; 16_515_073])
        .says(4, &["16515072"]);
    node.feed("pub s --whole --timeout 5m", vec![b'x'; 16_515_072])
        .ok();
    assert!(
        node.sh("group poll s g --wait 20s --timeout 5m --json")
            .ok()
            .len()
            > 16_515_072
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_limit_applies_to_each_record_and_a_refusal_only_to_its_own_publish() {
    let node = Node::start(tempfile::tempdir().unwrap(), &[]);
    node.sh("stream create s --max-record-size 1000").ok();
    let ready = node.ready();
    let client = felix_client::Client::builder()
        .broker(ready["brokers"][0].as_str().unwrap())
        .ca_file(ready["ca_file"].as_str().unwrap())
        .tenant("dev")
        .token(
            node.sh("token mint --permission stream.publish:stream:dev/default/s")
                .ok()
                .trim(),
        );
    let client = client.connect().await.unwrap();
    let record = |bytes| {
        felix_client::Record::new(vec![0; bytes])
            .key("k")
            .timestamp_ms(1)
    };
    assert_eq!(
        client.publish("orders", "x").await.unwrap_err().code(),
        "forbidden"
    );
    let hidden = client.publish_batch("s", [record(1), record(1001)]).await;
    assert_eq!(hidden.unwrap_err().code(), "limit_exceeded");
    assert_eq!(
        client.publish("s", record(1000)).await.unwrap().offset,
        Some(0)
    );
}
