//! Tests what commands say about transactions.

#![expect(clippy::indexing_slicing, reason = "a missing field fails the test")]

use felix_client::Client;
use felix_client::raw::transactions::{TransactionAdd, TransactionInit};
use felix_client::raw::{List, ShardsOf};
use rustix::process::{Pid, Signal, kill_process};

use super::node::Node;

const SEE: &str = "see `felixctl transaction ls --stream s`";

/// Keeps the data in the home directory, where `token mint` looks for it.
fn start(flags: &[&str]) -> Node {
    Node::start(tempfile::tempdir().expect("a home"), flags)
}

/// Creates the stream `s`, and connects a client that may write to it in transactions.
async fn connect(node: &Node) -> Client {
    node.sh("stream create s").ok();
    let ready = node.ready();
    let token = node.sh("token mint --permission stream.publish:stream:dev/default/s --permission transaction.use:transaction:dev/*");
    let builder = Client::builder()
        .broker(ready["brokers"][0].as_str().expect("an address"))
        .ca_file(ready["ca_file"].as_str().expect("a file"))
        .tenant("dev")
        .token(token.ok().trim());
    builder.connect().await.expect("a connection")
}

/// Opens a transaction on `s` with the id `stalled`.
async fn begin(client: &Client) {
    let init = TransactionInit {
        id: "stalled".into(),
        timeout_ms: 3_600_000,
        producer: None,
        epoch: 0,
    };
    let taken = client.raw().transaction(init).await.expect("an answer");
    let shard = ShardsOf {
        namespace: "default".into(),
        stream: "s".into(),
        shards: List::build([0]).expect("a list"),
    };
    let add = TransactionAdd {
        id: "stalled".into(),
        producer: taken.producer,
        epoch: taken.epoch,
        checks_stamp: false,
        stamp: None,
        streams: List::build([shard]).expect("a list"),
        group: None,
    };
    let added = client.raw().transaction(add).await.expect("an answer");
    assert_eq!(added.error, 0, "{added:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_say_when_an_open_transaction_hides_records() {
    let node = start(&["--nodes", "3"]);
    let client = connect(&node).await;
    node.sh("pub s before").ok();
    node.sh("group create s g --at earliest").ok();
    begin(&client).await;
    assert_eq!(node.sh("read s").stderr, "");
    node.sh("pub s behind").ok();
    assert_eq!(node.sh("read s").ok(), "before\n");
    for command in [
        "read s",
        "read s --json",
        "read s --last 1",
        "stream info s",
        "stream ls",
        "group describe s g",
        "group ls s",
    ] {
        node.sh(command).says(0, &["hides the newest records", SEE]);
    }
    for complete in ["read s --count 1", "read s --until 1"] {
        assert_eq!(node.sh(complete).stderr, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_say_that_they_include_markers_and_a_caught_up_group_has_no_lag() {
    let node = start(&[]);
    let client = connect(&node).await;
    node.sh("group create s g --at earliest").ok();
    for value in ["a", "b"] {
        let transaction = client.transactions().begin();
        transaction.publish("s", value).unwrap();
        transaction.commit().await.unwrap();
    }
    node.sh("sub s --from earliest --count 2").ok();
    for command in ["stream info s", "stream ls", "group describe s g"] {
        node.sh(command).says(0, &["transaction markers"]);
    }
    let consumed = node.sh("group consume s g --count 2 --ack auto");
    assert_eq!((&*consumed.stdout, &*consumed.stderr), ("a\nb\n", ""));
    let described = node.json(&["group", "describe", "s", "g"]);
    assert_eq!(described["items"][0]["lag"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_transactions_names_the_missing_permission() {
    const NEEDS: &str = "needs transaction.use on transaction:dev/*";
    let node = start(&[]);
    begin(&connect(&node).await).await;
    let with = |permission: &str, command: &str| {
        let token = node.sh(&format!("token mint --permission {permission}"));
        node.sh(&format!("{command} --token {}", token.ok().trim()))
    };
    let reader = "stream.subscribe:stream:dev/default/s";
    with(reader, "transaction ls").says(4, &[NEEDS]);
    with(reader, "transaction ls --stream s").says(0, &[NEEDS]);
    with("transaction.use:transaction:dev/a*", "transaction ls").says(0, &[NEEDS]);
    assert_eq!(node.sh("transaction ls").stderr, "");
}

#[test]
fn listing_transactions_without_a_majority_does_not_claim_a_write() {
    let node = Node::steady_cluster();
    node.sh("transaction ls --timeout 60s").ok();
    let ready = node.ready();
    for broker in &ready["nodes"].as_array().unwrap()[1..] {
        let pid = Pid::from_raw(broker["pid"].as_i64().unwrap() as i32);
        kill_process(pid.unwrap(), Signal::KILL).unwrap();
    }
    let first = ready["nodes"][0]["address"].as_str().unwrap();
    let failed = node.sh(&format!("transaction ls --brokers {first}"));
    failed.says(5, &[]);
    assert!(!failed.stderr.contains("write"), "{}", failed.stderr);
}
