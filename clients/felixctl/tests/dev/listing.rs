//! Lists of keys and counters: pages, deletion, rights and memory.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use felix_client::Client;
use serde_json::json;

use super::node::Node;

#[test]
fn counters_are_listed_and_stay_deleted_after_a_restart() {
    let node = Node::start(tempfile::tempdir().unwrap(), &[]);
    node.sh("cache create c --shards 3").ok();
    for (key, delta) in [("b2", 2), ("a", -1), ("b1", 1), ("b3", 3), ("c", 4)] {
        node.sh(&format!("counter add c {key} {delta}")).ok();
    }
    node.sh("cache put c b2 entry").ok();
    assert_eq!(node.sh("counter ls c b -o name").ok(), "b1\nb2\nb3\n");
    assert_eq!(
        node.sh("counter ls c --after b1 --limit 2 -o name").ok(),
        "b2\nb3\n"
    );
    assert_eq!(node.sh("counter rm c b2").ok(), "b2 is removed\n");
    assert_eq!(node.json(&["counter", "rm", "c", "b2"])["removed"], false);
    node.sh("counter rm c c").ok();
    assert_eq!(node.sh("counter add c c 5").ok(), "5\n");

    let node = Node::start(node.stop().0, &[]);
    let sums = [("a", -1), ("b1", 1), ("b3", 3), ("c", 5)];
    let sums = sums.map(|(key, value)| json!({"key": key, "value": value}));
    assert_eq!(node.json(&["counter", "ls", "c"])["items"], json!(sums));
    assert_eq!(node.sh("cache get c b2").ok(), "entry");
    node.sh("counter ls confg").says(3, &["config"]);
}

#[test]
fn the_right_to_add_to_counters_does_not_list_or_delete_them() {
    let node = Node::cluster();
    node.sh("rbac policy add role:w cache:dev/default/config counter.add")
        .ok();
    node.sh("service-account create w --role role:w --out w.key")
        .ok();
    let run = |command: &str| {
        node.sh(&format!(
            "counter {command} --service-account-key-file w.key"
        ))
    };
    run("add config hits").ok();
    assert!(run("rm config hits").stderr.contains("cache.write"));
    assert!(run("ls config").stderr.contains("cache.read"));
    assert_eq!(node.sh("counter get config hits").ok(), "1\n");
}

#[test]
fn groups_are_listed_without_naming_a_stream() {
    let node = Node::ephemeral();
    node.sh("stream create clicks").ok();
    node.sh("stream create volatile --durable false").ok();
    node.sh("group create clicks counting").ok();
    let listed = node.json(&["group", "ls"]);
    let items = listed["items"].as_array().unwrap();
    let names: Vec<_> = items
        .iter()
        .map(|it| json!([it["stream"], it["group"]]))
        .collect();
    assert_eq!(names, [json!(["clicks", "counting"])]);
}

const KEY_BYTES: usize = 1024;

#[tokio::test]
async fn memory_does_not_grow_with_the_number_of_keys_listed() {
    let (few, many) = (5_000, 25_000);
    let node = Node::ephemeral();
    let ready = node.ready();
    let client = Client::builder()
        .broker(ready["brokers"][0].as_str().unwrap())
        .tenant("dev")
        .token(ready["token"].as_str().unwrap())
        .ca_file(ready["ca_file"].as_str().unwrap());
    let cache = client.connect().await.unwrap().cache("config").unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for first in 0..250 {
        let cache = cache.clone();
        writers.spawn(async move {
            for number in (first..many).step_by(250) {
                cache
                    .put(&format!("{number:0KEY_BYTES$}"), "v")
                    .await
                    .unwrap();
            }
        });
    }
    writers.join_all().await;
    for shape in ["name", "ndjson"] {
        let (small, large) = (
            peak_bytes(&node, shape, few),
            peak_bytes(&node, shape, many),
        );
        let more_keys = (many - few) * KEY_BYTES;
        assert!(
            large < small + more_keys / 2,
            "{shape}: {small}, then {large}"
        );
    }
}

/// The peak memory that `felixctl` used to list `keys` keys. The last lines are left unread, so that it is still
/// running.
fn peak_bytes(node: &Node, shape: &str, keys: usize) -> usize {
    let line = format!("cache ls-keys config --limit {keys} -o {shape}");
    let mut child = node.spawn(&line, Stdio::null());
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    assert!(lines.nth(keys - 500).is_some());
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()));
    assert_eq!(lines.count(), 499);
    assert!(child.wait().expect("felixctl ends").success());
    let status = status.expect("a status");
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    1024 * words
        .nth(1)
        .and_then(|kib| kib.parse::<usize>().ok())
        .expect("a peak")
}
