//! The rule that servers and libraries leave felixctl's commands to the table of remedies.

use std::collections::BTreeSet;

use crate::rust::{Source, line_of};
use crate::tree::{Complaint, Tree};

const COMMANDS: &str = "docs/reference/commands.md";
const TABLE: &str = "broker/base/model/src/remedy.rs";

/// The programs for operators, which turn problems into commands.
const TOOLS: &[&str] = &["clients/felixctl/", "broker/programs/backup/src/main.rs"];

/// Outside the table of remedies, the source of servers and libraries names no command of felixctl.
pub(crate) fn commands_only_in_the_table(tree: &Tree) -> Vec<Complaint> {
    let rows = tree.text(COMMANDS).lines();
    let commands: BTreeSet<&str> = rows
        .filter_map(|row| Some(first_word(row.strip_prefix("| `")?)))
        .collect();
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_checked(path)) {
        let tests = Source::scan(text).test_ranges();
        for (at, program) in text.match_indices("felixctl ") {
            let command = first_word(text.get(at + program.len()..).unwrap_or_default());
            if commands.contains(command) && !tests.iter().any(|range| range.contains(&at)) {
                let what = format!("names `felixctl {command}`; use a `Remedy` from {TABLE}");
                found.push(Complaint::new(path, line_of(text, at), what));
            }
        }
    }
    found
}

fn is_checked(path: &str) -> bool {
    let mut parts = path.split('/');
    let is_test = parts.any(|part| matches!(part, "tests" | "tests.rs" | "examples"));
    !is_test && path != TABLE && !TOOLS.iter().any(|tool| path.starts_with(tool))
}

fn first_word(text: &str) -> &str {
    let is_end = |character: char| !character.is_ascii_lowercase() && character != '-';
    text.split(is_end).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_refused_in_a_server_but_not_in_the_table_a_tool_or_a_test() {
        let names = "const A: &str = \"run `felixctl doctor`\";\n";
        let in_test = format!("#[cfg(test)]\nmod tests {{ {names} }}\n");
        let tree = Tree::of(&[
            (COMMANDS, "| `doctor` | Check |\n"),
            (TABLE, names),
            ("clients/felixctl/src/lib.rs", names),
            ("broker/server/src/names.rs", names),
            ("broker/server/src/prose.rs", "// As felixctl does.\n"),
            ("broker/server/src/tested.rs", &in_test),
        ]);
        let found = commands_only_in_the_table(&tree);
        assert_eq!(found.len(), 1);
        assert!(found[0].to_string().contains("names.rs"));
    }
}
