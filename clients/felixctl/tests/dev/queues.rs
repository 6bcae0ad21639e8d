//! Tests `felixctl queue`, and the metrics of queues.

#![expect(clippy::indexing_slicing, reason = "a missing field fails the test")]

use std::process::Stdio;
use std::time::Duration;

use felix_client::{Client, QueueOptions};
use serde_json::{Value, json};

use super::node::Node;
use super::shell::Finished;

const FAIL_ONE: &str = "group consume q workers --count 1 --exec false";

/// Starts a node with the queue `q`. The data is in the home directory, where `token mint` looks for it.
fn start() -> Node {
    let node = Node::start(tempfile::tempdir().expect("a home"), &[]);
    node.sh("queue create q").ok();
    node
}

fn json_of(node: &Node, line: &str) -> Value {
    node.json(&Vec::from_iter(line.split(' ')))
}

/// The numbers of scheduled, waiting, running, retrying and dead jobs in the only queue.
fn counts(node: &Node) -> Value {
    let row = &json_of(node, "queue ls")["items"][0];
    let states = ["scheduled", "waiting", "running", "retrying", "dead"];
    states.iter().map(|state| row[state].clone()).collect()
}

#[test]
fn create_changes_only_the_given_settings_and_asks_before_it_removes_anything() {
    let node = start();
    assert_eq!(json_of(&node, "queue create q")["outcome"], "unchanged");
    node.sh("queue create q --keep 7d").ok();
    node.sh("queue create q --keep 2d")
        .says(2, &["more than 2d ago", "--yes"]);
    node.sh("queue create q --shards 2").says(7, &["--shards"]);
    node.sh("queue create q --remove-finished=false").ok();
    node.sh("queue create q --remove-finished")
        .says(2, &["records", "--yes"]);
    let info = json_of(&node, "stream info q");
    assert_eq!(info["queue"], true);
    assert_eq!(info["queue_keep_ms"], 7 * 86_400_000);
    assert_eq!(info["queue_removes_finished"], false);
    let changed = json_of(&node, "queue create q --keep 1h --yes");
    assert_eq!(changed["keep_ms"], 3_600_000);
    assert_eq!(changed["removes_finished"], false);
}

#[test]
fn only_create_makes_a_stream_a_queue_and_it_keeps_the_records() {
    let node = Node::ephemeral();
    node.sh("pub orders old").ok();
    node.sh("queue add orders new")
        .says(3, &["felixctl queue create orders"]);
    node.sh("queue rm orders --yes").says(3, &["not a queue"]);
    let adopted = json_of(&node, "queue create orders");
    assert_eq!(adopted["outcome"], "adopted");
    assert_eq!(adopted["removes_finished"], false);
    assert_eq!(counts(&node), json!([0, 1, 0, 0, 0]));
    node.sh("queue add order new")
        .says(3, &["did you mean orders"]);
    node.sh("stream set orders --retention-age 1s")
        .says(2, &["finished jobs, but no unfinished job"]);
    node.sh("queue create orders --remove-finished --yes").ok();
    node.sh("stream set orders --retention-age 7d")
        .says(0, &["only finished jobs"]);
    node.sh("stream set orders --retention-age default")
        .says(2, &["--yes"]);
    node.sh("queue rm orders").says(2, &["--yes"]);
    node.sh("queue rm orders --yes").ok();
    assert_eq!(node.sh("queue ls -o name").ok(), "");
}

#[test]
fn jobs_are_added_once_and_can_be_found_cancelled_and_retried_by_their_ids() {
    let node = start();
    node.sh("group policy q workers --attempts 1").ok();
    assert_eq!(json_of(&node, "queue add q 1 --id bad")["added"], true);
    assert_eq!(json_of(&node, "queue add q 2 --id bad")["added"], false);
    node.sh(FAIL_ONE).ok();
    node.sh("queue add q 3 --id now --key k").ok();
    node.sh("queue add q 4 --id later --delay 1h").ok();
    assert_eq!(counts(&node), json!([1, 1, 0, 0, 1]));
    for (state, id) in [("dead", "bad"), ("waiting", "now"), ("scheduled", "later")] {
        assert_eq!(json_of(&node, &format!("queue job q {id}"))["state"], state);
        let listed = node.sh(&format!("queue jobs q --state {state} -o name"));
        assert_eq!(listed.ok().trim(), id);
    }
    node.sh("queue add q 5 --id soon --delay 1h --expires 1m")
        .says(2, &["expires"]);
    node.sh("queue job q soon").says(3, &["job_unknown"]);
    node.sh("queue cancel q soon").says(3, &["job_unknown"]);
    node.sh("queue retry q now").says(7, &["is waiting"]);
    node.sh("queue cancel q later").ok();
    node.sh("queue retry q bad").ok();
    assert_eq!(json_of(&node, "queue job q later")["state"], "cancelled");
    assert_eq!(counts(&node)[4], 0);
}

#[test]
fn a_paused_queue_hands_out_no_job_and_a_wait_says_why_it_has_no_result() {
    let node = start();
    node.sh("queue pause q").ok();
    assert_eq!(json_of(&node, "queue ls")["items"][0]["paused"], true);
    node.sh("queue add q 1 --expires 50ms --wait")
        .says(1, &["job_expired"]);
    node.sh("queue add q 2 --wait=50ms")
        .says(5, &["job_unfinished"]);
    assert_eq!(node.sh("group poll q workers").ok(), "");
    node.sh("queue resume q").ok();
    assert_eq!(node.sh("group poll q workers --wait 30s").ok().trim(), "2");
}

#[test]
fn an_account_that_may_only_publish_can_add_a_job_and_see_it() {
    let node = start();
    let token = node.sh("token mint --permission stream.publish:stream:dev/default/q");
    let token = format!("--token {}", token.ok().trim());
    node.sh(&format!("queue add q 1 --id mine {token}")).ok();
    node.sh(&format!("queue job q mine {token}")).ok();
    node.sh(&format!("queue pause q {token}"))
        .says(4, &["forbidden"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_printed_by_a_wait_and_listed_page_by_page() {
    let node = start();
    node.sh("queue add q 1 --id first").ok();
    let waiter = node.spawn("queue add q 2 --id second --wait", Stdio::null());
    until(async || counts(&node)[1] == 2).await;
    let ready = node.ready();
    let token = node.sh("token show").ok();
    let client = Client::builder()
        .broker(ready["brokers"][0].as_str().expect("an address"))
        .ca_file(ready["ca_file"].as_str().expect("a file"))
        .tenant("dev")
        .token(token.trim());
    let client = client.connect().await.expect("a connection");
    let queue = client.queue("q", QueueOptions::default()).expect("a queue");
    let worker = client.worker("w");
    let worker = worker.serve_queue(&queue, None, async |_| Ok(Some("42".into())));
    worker.until_empty().run().await.expect("a run");

    assert_eq!(Finished::from(waiter).ok(), "42\n");
    assert_eq!(json_of(&node, "queue job q first")["result"], "42");
    let done = json_of(&node, "queue jobs q --state done");
    assert_eq!(done["items"][1]["id"], "second");
    assert_eq!(done["items"][1]["result"], "42");
    let page = node.sh("queue jobs q --state done --limit 1 -o name");
    let (_, cursor) = page.stderr.split_once("--after ").expect("a cursor");
    let rest = format!(
        "queue jobs q --state done -o name --after {}",
        cursor.trim()
    );
    assert_eq!(page.stdout + &node.sh(&rest).ok(), "first\nsecond\n");
}

#[tokio::test]
async fn the_metrics_follow_a_queue_through_a_restart_until_it_is_removed() {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let node = start();
    node.sh("group policy q workers --attempts 1").ok();
    node.sh("queue add q 1").ok();
    node.sh(FAIL_ONE).ok();
    node.sh("queue add q 2").ok();
    node.sh("queue add q 3 --delay 1h").ok();
    node.sh("queue pause q").ok();
    let lasting = [
        r#"jobs{queue="dev/default/q",state="scheduled"} 1"#,
        r#"jobs{queue="dev/default/q",state="waiting"} 1"#,
        r#"jobs{queue="dev/default/q",state="dead"} 1"#,
        r#"paused{queue="dev/default/q"} 1"#,
    ];
    await_series(&node, &lasting).await;
    let attempts = [
        r#"failures_total{queue="dev/default/q"} 1"#,
        r#"run_seconds_count{queue="dev/default/q"} 1"#,
    ];
    await_series(&node, &attempts).await;

    let node = Node::start(node.stop().0, &[]);
    await_series(&node, &lasting).await;
    let ageless = r#"oldest_waiting_age_seconds{queue="dev/default/q"} 0"#;
    assert!(!series(&node).await.iter().any(|it| it == ageless));
    node.sh("queue rm q --yes").ok();
    until(async || series(&node).await.is_empty()).await;
}

/// The series of queues, without their common prefix.
async fn series(node: &Node) -> Vec<String> {
    let ready = node.ready();
    let url = ready["broker_admin_url"].as_str().expect("a URL");
    let answer = reqwest::get(format!("{url}/metrics")).await;
    let page = answer.expect("an answer").text().await.expect("metrics");
    let lines = page.lines();
    let series = lines.filter_map(|line| line.strip_prefix("felix_queue_"));
    series.map(str::to_owned).collect()
}

async fn await_series(node: &Node, wanted: &[&str]) {
    until(async || {
        let found = series(node).await;
        wanted.iter().all(|line| found.iter().any(|it| it == line))
    })
    .await;
}

async fn until(condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let patience = Duration::from_secs(60);
    let waited = tokio::time::timeout(patience, waiting).await;
    waited.expect("the condition holds in time");
}
