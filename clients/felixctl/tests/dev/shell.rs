//! Runs command lines against a node, with input, and checks what they print.

use std::io::{Seek as _, Write as _};
use std::ops::RangeInclusive;
use std::process::{Child, Stdio};

use serde_json::Value;

use super::node::{Node, felixctl, text};

/// The exit status and output of a finished command.
#[derive(Debug)]
pub(super) struct Finished {
    exit: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl From<Child> for Finished {
    fn from(child: Child) -> Self {
        let output = child.wait_with_output().expect("felixctl ends");
        Self {
            exit: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }
}

impl Finished {
    #[track_caller]
    pub(super) fn ok(self) -> String {
        self.says(0, &[]);
        self.stdout
    }

    /// Asserts the exit status, and that standard error contains each part.
    #[track_caller]
    pub(super) fn says(&self, exit: i32, parts: &[&str]) {
        assert_eq!(self.exit, Some(exit), "{}", self.stderr);
        for part in parts {
            assert!(
                self.stderr.contains(part),
                "no {part:?} in: {}",
                self.stderr
            );
        }
    }

    pub(super) fn error(&self) -> Value {
        serde_json::from_str(&self.stderr).expect("a JSON error")
    }
}

impl Node {
    /// Runs a command line, split at spaces, in the home directory.
    pub(super) fn sh(&self, line: &str) -> Finished {
        self.feed(line, "")
    }

    pub(super) fn feed(&self, line: &str, input: impl AsRef<[u8]>) -> Finished {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(input.as_ref()).expect("written");
        file.rewind().expect("rewound");
        self.spawn(line, file.into()).into()
    }

    pub(super) fn spawn(&self, line: &str, stdin: Stdio) -> Child {
        felixctl(self.home.path())
            .args(line.split(' ').filter(|word| !word.is_empty()))
            .current_dir(self.home.path())
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("felixctl runs")
    }
}

pub(super) fn numbers(range: RangeInclusive<u64>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}
