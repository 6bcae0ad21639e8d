//! Checks that each layer of the broker imports only the layers below it, and that `protocol` keeps to its job.

use crate::rust::{Source, line_of};
use crate::tree::{Complaint, Tree};

const BROKER: &str = "broker/server/src/";

/// Top-level modules, highest first. Every other module is below all of these.
const LAYERS: [&str; 7] = [
    "main",
    "lib",
    "server",
    "transport",
    "protocol",
    "operations",
    "logs",
];

/// Refuses every `crate::` or `super::` path that leads to a higher layer, directly or through a re-export in `lib.rs`.
pub(crate) fn imports_point_down(tree: &Tree) -> Vec<Complaint> {
    let root = Source::scan(tree.text(&format!("{BROKER}lib.rs"))).code;
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs") {
        let Some(file) = path.strip_prefix(BROKER) else {
            continue;
        };
        let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
        let own = module.split('/').next().unwrap_or(module);
        let source = Source::scan(text);
        // A test may use a higher layer in its setup.
        let tests = source.test_ranges();
        for (at, name) in names_at_root(&source.code, module.split('/').count()) {
            let target = exporter(&root, name).unwrap_or(name);
            if rank(target) < rank(own) && !tests.iter().any(|test| test.contains(&at)) {
                let what = format!(
                    "`{own}` imports `{target}`, a higher layer; move the shared code down"
                );
                found.push(Complaint::new(path, line_of(text, at), what));
            }
        }
    }
    found
}

/// Refuses a shard's actor in `protocol`, which must leave opening a shard and taking a turn to `operations`.
pub(crate) fn protocol_names_no_actor(tree: &Tree) -> Vec<Complaint> {
    refuse_in_protocol(tree, |name| name.ends_with("Actor") || name == "Driver")
}

/// Refuses the names with which `protocol` could check a permission, or report that one is missing.
pub(crate) fn protocol_checks_no_permission(tree: &Tree) -> Vec<Complaint> {
    refuse_in_protocol(tree, |name| {
        matches!(
            name,
            "Action" | "Resource" | "permissions" | "allows" | "may_see" | "Forbidden"
        )
    })
}

fn refuse_in_protocol(tree: &Tree, is_refused: fn(&str) -> bool) -> Vec<Complaint> {
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs") {
        if !path.starts_with(&format!("{BROKER}protocol/")) {
            continue;
        }
        let source = Source::scan(text);
        let tests = source.test_ranges();
        for (at, name) in tokens(&source.code) {
            if is_refused(name) && !tests.iter().any(|test| test.contains(&at)) {
                let what = format!("`protocol` names `{name}`; move this code to `operations`");
                found.push(Complaint::new(path, line_of(text, at), what));
            }
        }
    }
    found
}

fn rank(module: &str) -> usize {
    let position = LAYERS.iter().position(|layer| *layer == module);
    position.unwrap_or(LAYERS.len())
}

/// The module from which the crate root imports `name`.
fn exporter<'a>(root: &'a str, name: &str) -> Option<&'a str> {
    root.split(';').find_map(|item| {
        let words = tokens(item.split_once("use ")?.1).into_iter();
        let mut words = words
            .map(|(_, word)| word)
            .filter(|word| !["crate", "self", ":"].contains(word));
        words.next().filter(|_| words.any(|word| word == name))
    })
}

/// The names that a file, `depth` modules deep, looks up in the crate root, each with its byte position.
fn names_at_root(code: &str, depth: usize) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    // For each open brace: the module depth around it, and the path that it continues.
    let mut braces = Vec::new();
    let mut depth = depth;
    // The depth that the current path has reached, as long as it consists of `crate` and `super`.
    let mut reached: Option<usize> = None;
    let mut previous = ["", ""];
    for (at, token) in tokens(code) {
        match token {
            ":" => {}
            "crate" => reached = Some(0),
            "super" => reached = reached.unwrap_or(depth).checked_sub(1),
            "{" => {
                braces.push((depth, reached));
                depth += usize::from(previous[0] == "mod");
            }
            "," => reached = braces.last().and_then(|(_, path)| *path),
            "}" => {
                depth = braces.pop().map_or(depth, |(outer, _)| outer);
                reached = None;
            }
            _ => {
                if reached.take() == Some(0) {
                    found.push((at, token));
                }
            }
        }
        previous = [previous[1], token];
    }
    found
}

/// Splits code into words and single punctuation marks.
fn tokens(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut start = 0;
    for (at, mark) in code.match_indices(|c: char| !c.is_alphanumeric() && c != '_') {
        found.extend([(start, &code[start..at]), (at, mark)]);
        start = at + mark.len();
    }
    found.push((start, &code[start..]));
    found.retain(|(_, token)| !token.trim().is_empty());
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_actor_is_refused_only_in_the_code_of_protocol() {
        for (file, code, refused) in [
            ("protocol/a.rs", "fn f(shard: &Driver<CacheActor>) {}", 2),
            ("protocol/a.rs", "// The StreamActor answers.", 0),
            ("operations/a.rs", "use crate::logs::StreamActor;", 0),
        ] {
            let tree = Tree::of(&[(&format!("{BROKER}{file}"), code)]);
            assert_eq!(protocol_names_no_actor(&tree).len(), refused, "{code}");
        }
    }

    #[test]
    fn a_permission_check_is_refused_only_in_the_code_of_protocol() {
        let check = "fn f() { principal.allows(Action::StreamPublish, &stream) }";
        for (file, code, refused) in [
            ("protocol/a.rs", check, 2),
            ("protocol/a.rs", "use crate::operations::permissions;", 1),
            ("protocol/a.rs", "// The token allows it.", 0),
            ("protocol/a.rs", "#[cfg(test)] mod t { use Action; }", 0),
            ("operations/a.rs", check, 0),
        ] {
            let tree = Tree::of(&[(&format!("{BROKER}{file}"), code)]);
            let found = protocol_checks_no_permission(&tree);
            assert_eq!(found.len(), refused, "{file}: {code}");
        }
    }

    #[test]
    fn only_imports_of_higher_layers_are_refused() {
        for (file, code, refused) in [
            ("logs/a.rs", "use crate::protocol::X;", 1),
            ("logs/a.rs", "fn f() { crate::transport::g() }", 1),
            (
                "logs/a.rs",
                "use crate::{limits::{A, server}, operations::B};",
                1,
            ),
            ("logs/a.rs", "use super::super::protocol;", 1),
            ("logs/mod.rs", "mod a { } use super::protocol;", 1),
            ("limits.rs", "use crate::logs::X;", 1),
            ("transport/a.rs", "use crate::Server;", 1),
            ("logs/a.rs", "use super::protocol;", 0),
            ("logs/mod.rs", "mod a { use super::protocol; }", 0),
            ("logs/a.rs", "pub(crate) mod server; // crate::server", 0),
            ("protocol/a.rs", "use crate::{logs, protocol, limits};", 0),
            ("logs/a.rs", "#[cfg(test)] mod t { use crate::server; }", 0),
            ("server.rs", "use crate::transport;", 0),
        ] {
            let tree = Tree::of(&[
                (
                    "broker/server/src/lib.rs",
                    "pub use server::{Ready, Server};",
                ),
                (&format!("{BROKER}{file}"), code),
            ]);
            assert_eq!(imports_point_down(&tree).len(), refused, "{file}: {code}");
        }
    }
}
