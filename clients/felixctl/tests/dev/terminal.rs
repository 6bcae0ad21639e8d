//! Hints that felixctl shows only on a terminal.

use std::process::{Command, Stdio};

use super::node::{Node, text};

#[test]
fn a_terminal_shows_progress_and_that_sub_waits_and_a_pipe_shows_neither() {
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

/// What a command shows on the terminal that util-linux's `script` gives it.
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
