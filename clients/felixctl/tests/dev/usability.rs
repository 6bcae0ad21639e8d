//! Tests that common input from new users works, or gets an error that says what to type instead.

use std::process::Command;

use serde_json::json;

use super::files::write;
use super::node::{Node, text};

#[test]
fn values_are_accepted_in_every_common_spelling_and_a_mistyped_option_is_named() {
    let node = Node::ephemeral();
    node.sh("stream create a --consistency Leader --delivery AtLeastOnce --sync on-commit")
        .ok();
    assert_eq!(node.json(&["stream", "info", "a"])["sync"], "on_commit");
    assert_eq!(
        node.json(&["stream", "create", "b", "--durable", "no"])["durable"],
        false
    );
    node.sh("stream create c --sync often")
        .says(2, &["on_commit"]);
    node.sh("stream create Orders!")
        .says(2, &["`!` is not allowed in a name"]);
    node.sh("stream create c --max-record-size 5GiB")
        .says(2, &["--max-record-size", "16MiB"]);
    node.sh("stream set a --retention-age 500ms")
        .says(2, &["--retention-age", "at least 1s"]);
    node.sh("stream create c --retention-age 7")
        .says(2, &["add a unit"]);
    node.sh("pub orders x --kye a")
        .says(2, &["did you mean --key?"]);
    node.sh("bench watch --stream mine")
        .says(2, &["leave out --stream"]);
}

#[test]
fn the_habits_of_other_tools_work_or_lead_to_the_right_command() {
    let node = Node::ephemeral();
    node.sh("cache set config theme dark")
        .says(2, &["felixctl cache put"]);
    node.sh("cache put config theme dark").ok();
    node.sh("cache del config theme").ok();
    assert_eq!(node.sh("cache ls-keys config -o name").ok(), "");
    node.sh("stream create jobs --shards 4").ok();
    node.sh("pub jobs later --delay 1h").ok();
    node.feed("pub jobs -", "hi")
        .says(0, &["to publish standard input"]);
    node.sh("group settings jobs g --rate 1/s --max-running 1")
        .ok();
    for key in ["ann", "bob", "eve"] {
        node.sh(&format!("pub jobs {key} --key {key}")).ok();
    }
    let consumed = node.sh("group consume jobs g --count 4 --ack auto").ok();
    assert_eq!(consumed.lines().count(), 4);
    node.sh("stream delete jobs --yes").ok();
}

#[test]
fn names_are_exact_in_a_pipe_and_messages_escape_control_characters() {
    let node = Node::ephemeral();
    let key = "👩\u{200d}💻\u{1b}[2J";
    let mut shown = node.ok(&["cache", "put", "config", key, "\u{9b}"]);
    assert_eq!(
        node.sh("cache ls-keys config -o name").ok(),
        format!("{key}\n")
    );
    shown += &node.ok(&["cache", "get", "config", key, "--json"]);
    shown += &node.ok(&["cache", "rm", "config", key]);
    shown += &node.sh(&format!("commit orders e x --if {key}=3")).stderr;
    node.ok(&["pub", "orders", "\u{9b}"]);
    shown += &node.sh("read orders --json").ok();
    assert!(!shown.contains(['\u{1b}', '\u{9b}']), "{shown:?}");
}

#[test]
fn whoami_shows_only_the_rights_of_the_token_it_was_given() {
    let node = Node::ephemeral();
    let right = "stream.publish:stream:dev/default/orders";
    node.sh("rbac policy add role:w stream:dev/default/orders stream.publish")
        .ok();
    node.sh("service-account create w --role role:w --out w.key")
        .ok();
    let key = node.home.path().join("w.key");
    let token = node.json(&[
        "token",
        "show",
        "--service-account-key-file",
        key.to_str().unwrap(),
    ]);
    assert_eq!(
        node.json(&["whoami", "--token", token["token"].as_str().unwrap()])["rights"],
        json!([right])
    );
}

#[test]
fn a_service_account_is_created_whole_or_not_at_all() {
    let node = Node::ephemeral();
    let state = || node.sh("service-account ls").ok() + &node.sh("rbac grouping ls").ok();
    let before = state();
    write(&node, "taken", "");
    node.sh("service-account create a --out taken")
        .says(7, &["taken"]);
    node.sh("service-account create a --out new --role role:w --role=")
        .says(2, &[]);
    assert_eq!(state(), before);
    assert!(!node.home.path().join("new").exists());
}

#[test]
fn a_quota_that_limits_nobody_gives_a_warning() {
    let node = Node::ephemeral();
    let set = |id: &str| node.sh(&format!("quota set --of-principal {id} --connections 9"));
    set("w").says(0, &["did you mean sa:w?"]);
    set("User:w").says(0, &["did you mean sa:w?"]);
    set("sa:w").says(0, &["no service account w"]);
    node.sh("service-account create w --out w.key").ok();
    assert!(!set("sa:w").stderr.contains("nobody"));
    assert!(node.sh("service-account show w").ok().contains("scram"));
}

#[test]
fn a_grant_that_cannot_work_gives_a_warning() {
    let node = Node::ephemeral();
    let add = |n: u32| {
        node.sh(&format!(
            "rbac policy add role:writers cache:dev/default/{n:x>120}/{n:k>120} cache.read"
        ))
    };
    add(0).ok();
    node.sh("rbac grouping add sa:other role:writerz")
        .says(0, &["did you mean role:writers?"]);
    node.sh("service-account create w --role role:writers --out w.key")
        .ok();
    let warned = (1..100)
        .find(|n| add(*n).stderr.contains("sa:w may be unable to sign in"))
        .unwrap();
    add(warned + 1).ok();
    assert!(
        node.sh("token show --service-account-key-file w.key")
            .stderr
            .contains("over the limit")
    );
}

#[test]
fn a_closed_port_on_this_machine_is_reported_without_waiting_for_the_timeout() {
    let node = Node::ephemeral();
    // A connected UDP socket reserves its port, but looks closed to every other sender.
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    socket.connect(address).unwrap();
    node.sh(&format!("pub orders x --brokers {address}"))
        .says(5, &["nothing listens"]);
}

#[test]
fn bash_completes_commands_and_the_names_of_streams_and_caches() {
    let node = Node::ephemeral();
    let script = r#"source <("$0" completions bash); COMP_LINE=$1 COMP_POINT=${#1} COMP_WORDS=($1)
        COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); PATH=${0%/*}
        _felixctl_names felixctl "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    for (typed, completed) in [
        ("sub or", "orders"),
        ("group poll -n default or", "orders"),
        ("cache get con", "config"),
        ("whoa", "whoami"),
    ] {
        let mut bash = Command::new("bash");
        bash.args([
            "-c",
            script,
            env!("CARGO_BIN_EXE_felixctl"),
            &format!("felixctl {typed}"),
        ]);
        let output = bash
            .env_clear()
            .env("HOME", node.home.path())
            .output()
            .unwrap();
        assert_eq!(text(&output.stdout).trim(), completed, "{typed}");
    }
}

#[test]
fn the_rooms_guide_works_as_printed_and_leaves_the_whiteboard_alone() {
    let node = Node::ephemeral();
    let before = node.sh("namespace template show board").ok();
    let guide = include_str!("../../../../docs/guides/rooms.md")
        .replace("\\\n", "")
        .replace('\'', "");
    for line in guide
        .lines()
        .filter_map(|line| line.strip_prefix("felixctl "))
    {
        node.sh(line.split('#').next().unwrap()).ok();
    }
    assert_eq!(node.sh("namespace template show board").ok(), before);
}
