//! Hints and short tables, which felixctl shows only on a terminal.

use std::process::{Command, Stdio};

use super::node::{Node, text};

#[test]
fn progress_and_waiting_hints_appear_only_on_a_terminal() {
    let node = Node::ephemeral();
    for (line, hint) in [
        ("pub orders x --count 2000", "publishing"),
        (
            "sub orders --from earliest --count 1",
            "Waiting for records",
        ),
    ] {
        let shown = on_terminal(&node, line);
        assert!(shown.contains(hint), "{shown}");
        let piped = node.sh(line);
        assert!(!piped.stderr.contains(hint) && !piped.ok().contains(hint));
    }
}

#[test]
fn a_terminal_gets_short_tables_and_a_pipe_gets_every_column() {
    let node = Node::cluster();
    let created = on_terminal(&node, "stream create clicks --shards 2");
    assert_eq!(created.lines().count(), 3, "{created}");
    assert!(created.contains("clicks --spread-keyless"), "{created}");
    for (line, heading, left_out, piped_heading) in [
        ("stream ls", "COPIES", "ROUTING", "REPLICATION FACTOR"),
        ("broker ls", "DISK FREE", "DISK TOTAL", "DISK FREE BYTES"),
        ("shard ls", "LEADER", "GENERATION", "GENERATION"),
    ] {
        let (short, wide) = (
            on_terminal(&node, line),
            on_terminal(&node, &format!("{line} -o wide")),
        );
        assert!(
            short.contains(heading) && !short.contains(left_out),
            "{short}"
        );
        assert!(wide.contains(left_out) && !wide.contains("BYTES"), "{wide}");
        let piped = node.sh(line).ok();
        assert!(
            piped.contains(left_out) && piped.contains(piped_heading),
            "{piped}"
        );
    }
}

#[test]
fn a_terminal_lists_internal_shards_only_on_request() {
    let node = Node::cluster();
    let is_hidden = |_| !on_terminal(&node, "shard ls").contains("_felix");
    // They are listed while their copies are being filled.
    assert!((0..500).any(is_hidden));
    assert!(on_terminal(&node, "shard ls -o wide").contains("_felix"));
    assert!(node.sh("shard ls").ok().contains("_felix"));
}

/// Runs a command on a pseudo-terminal from util-linux's `script`, and returns its output.
fn on_terminal(node: &Node, line: &str) -> String {
    let command = format!("stty cols 100 rows 30 && \"$FELIXCTL\" {line}");
    let output = Command::new("/usr/bin/script")
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .env_clear()
        .env("FELIXCTL", env!("CARGO_BIN_EXE_felixctl"))
        .env("HOME", node.home.path())
        .env("TERM", "xterm")
        .stdin(Stdio::null())
        .output()
        .expect("script runs");
    assert!(output.status.success(), "{}", text(&output.stdout));
    text(&output.stdout)
}
