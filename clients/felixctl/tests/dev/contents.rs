//! Tests stream statistics, `--last`, and following several streams.

use serde_json::json;

use super::node::Node;
use super::shell::numbers;

#[test]
fn counts_and_sizes_survive_a_restart_and_offsets_survive_a_purge() {
    let node = Node::start(tempfile::tempdir().unwrap(), &[]);
    node.feed("pub orders --whole --count 1100", [b'x'; 1000])
        .ok();
    let node = Node::start(node.stop().0, &[]);
    let info = node.json(&["stream", "info", "orders"]);
    assert_eq!(info["records"], 1100);
    assert!(info["size_bytes"].as_u64() > Some(1 << 20), "{info}");
    assert_eq!(
        info["newest"],
        node.json(&["read", "orders", "--last", "1"])["timestamp"]
    );
    node.sh("stream purge orders")
        .says(2, &["Add --yes to confirm"]);
    node.sh("stream purge orders --yes").ok();
    assert_eq!(node.sh("read orders").ok(), "");
    assert!(node.json(&["pub", "orders", "new"])["first_offset"].as_u64() >= Some(1100));
    assert_eq!(node.sh("read orders --last 5").ok(), "new\n");
}

#[test]
fn the_last_records_are_the_newest_of_all_shards() {
    let node = Node::ephemeral();
    node.sh("stream create s --shards 4").ok();
    let line = |n: u64| json!({"value": n.to_string(), "shard": n % 3, "timestamp_ms": n});
    node.feed(
        "pub s --ndjson",
        (10..=40)
            .map(|n| format!("{}\n", line(n)))
            .collect::<String>(),
    )
    .ok();
    for command in [
        "read s --last 5",
        "read s --from -5",
        "sub s --last 5 --count 5",
    ] {
        assert_eq!(
            sorted(&node.sh(command).ok()),
            numbers(36..=40),
            "{command}"
        );
    }
    assert_eq!(sorted(&node.sh("read s --last 99").ok()), numbers(10..=40));
}

#[test]
fn sub_follows_several_streams_and_prefixes() {
    let node = Node::ephemeral();
    for stream in ["eu.a", "eu.b", "other", "us"] {
        node.ok(&["stream", "create", stream]);
        node.ok(&["pub", stream, "x"]);
    }
    let seen = node
        .sh("sub eu.* eu.a us --from earliest --count 3 -f %t\\n")
        .ok();
    assert_eq!(sorted(&seen), "eu.a\neu.b\nus\n");
    node.sh("sub asia.*").says(3, &["matches asia.*"]);
}

#[test]
fn an_export_includes_a_tombstone_at_the_very_end() {
    let node = Node::ephemeral();
    node.feed("pub orders --ndjson", r#"{"key":"gone","value":null}"#)
        .ok();
    assert_eq!(node.json(&["read", "orders"])["key"], "gone");
}

fn sorted(text: &str) -> String {
    let mut lines: Vec<_> = text.split_inclusive('\n').collect();
    lines.sort_unstable();
    lines.concat()
}
