//! `felixctl dev --nodes 3` and the commands for brokers and shards.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::node::Node;

#[test]
fn a_single_node_grows_into_a_cluster_that_survives_its_first_broker() {
    let single = Node::start(tempfile::tempdir().expect("a home"), &[]);
    single.ok(&["pub", "orders", "before"]);
    let (_, error) = single.fails(&["stream", "set", "orders", "--replication", "3"]);
    assert!(error.contains("start more brokers"), "{error}");

    let cluster = Node::start(single.stop().0, &["--nodes", "3"]);
    let shard = || cluster.json(&["shard", "info", "orders"]);
    until("the stream has three copies", || {
        shard()["replicas"] == json!(["dev", "dev-2", "dev-3"])
    });
    for (args, copies, consistency) in [
        ("stream create orders", 3, "Leader"),
        ("stream create new", 3, "Quorum"),
        ("stream create memory --durable false", 1, "Leader"),
        ("cache create new", 3, "Quorum"),
        ("cache set config --replication 2", 2, "Leader"),
        (
            "stream set orders --replication 3 --consistency quorum",
            3,
            "Quorum",
        ),
    ] {
        let made = cluster.json(&args.split(' ').collect::<Vec<_>>());
        assert_eq!(made["replication_factor"], copies, "{args}");
        assert_eq!(made["consistency"], consistency, "{args}");
    }
    until("the copies are made", || shard()["state"] == "ok");
    let (_, error) = cluster.fails(&["shard", "move", "new", "--shard", "1", "--to", "dev-2"]);
    assert!(error.contains("stream new has only shard 0"), "{error}");
    cluster.ok(&["pub", "new", "x"]);
    assert_eq!(
        cluster.json(&["stream", "info", "new", "--timeout", "60s"])["records"],
        1
    );

    let first = cluster.ready()["nodes"][0].clone();
    let pid = Pid::from_raw(first["pid"].as_i64().expect("a number") as i32);
    kill_process(pid.expect("a pid"), Signal::KILL).expect("the broker is killed");
    until("another broker leads", || shard()["leader"] != "dev");
    assert!(
        cluster
            .ok(&["read", "orders", "--from", "earliest", "--timeout", "60s"])
            .contains("before")
    );

    let command: Vec<String> = serde_json::from_value(first["command"].clone()).expect("a list");
    let mut again = Command::new(&command[0])
        .args(&command[1..])
        .env_clear()
        .stdout(Stdio::null())
        .spawn()
        .expect("the broker starts");
    until("the ready file names the new process", || {
        cluster.ready()["nodes"][0]["pid"] == again.id()
    });
    assert_eq!(
        cluster.json(&["broker", "info", "dev"])["address"],
        first["address"]
    );
    let (home, status) = cluster.stop();
    assert_eq!(status, Some(0));
    assert!(
        again
            .wait()
            .expect("the broker ends with its parent")
            .success()
    );

    let cluster = Node::start(home, &[]);
    assert_eq!(cluster.ready()["nodes"][2]["name"], "dev-3");
}

fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
