//! Checks that stored formats are written with `felix_model::codec`.

use crate::rust::{Source, line_of};
use crate::tree::{Complaint, Tree};

/// The sources of the crates that store data.
const STORING: [&str; 9] = [
    "broker/programs/backup/src/",
    "broker/core/engine/src/",
    "broker/programs/host/src/",
    "broker/core/journal/src/",
    "broker/base/model/src/",
    "broker/core/replication/src/",
    "broker/server/src/",
    "broker/core/store/src/",
    "controlplane/server/src/",
];

/// The only files that write a stored format's integers by hand: the codec itself, and the writers of the record batch.
const BY_HAND: [&str; 5] = [
    "broker/base/model/src/codec/field.rs",
    "broker/base/model/src/batch/build.rs",
    "broker/base/model/src/batch/header.rs",
    "broker/base/model/src/batch/pack.rs",
    "broker/base/model/src/native/encode.rs",
];

/// The files and folders that turn integers into bytes for another purpose than a stored format.
const NOT_STORED: [&str; 12] = [
    // Wire protocols.
    "broker/base/model/src/native/payloads.rs",
    "broker/core/replication/src/probe.rs",
    "broker/server/src/protocol/",
    // The inputs of hashes.
    "broker/core/engine/src/cache/counters.rs",
    "broker/core/engine/src/groups/retry.rs",
    "broker/base/model/src/ids.rs",
    "broker/server/src/logs/stream/producers/mod.rs",
    "controlplane/server/src/transfer.rs",
    // Ids that are made from a number.
    "broker/core/engine/src/history/name.rs",
    "broker/core/journal/src/disk/real.rs",
    "broker/core/journal/src/disk/sim.rs",
    // The unit tests' helper.
    "broker/base/model/src/golden.rs",
];

/// Refuses `to_be_bytes`, `put_u32` and their like in product code that stores data.
pub(crate) fn integers_go_through_the_codec(tree: &Tree) -> Vec<Complaint> {
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs") {
        let is_listed = listed().any(|listed| path.starts_with(listed));
        let is_test = path.ends_with("tests.rs") || path.contains("/tests/");
        if is_listed || is_test || !STORING.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        for at in integer_writes(text) {
            let what = "an integer is written by hand; declare the format with `felix_model::codec::layout!`";
            found.push(Complaint::new(path, line_of(text, at), what));
        }
    }
    found
}

/// Refuses an exception that is no longer needed, so that the lists stay short and true.
pub(crate) fn listed_files_write_integers(tree: &Tree) -> Vec<Complaint> {
    let is_needed = |listed: &str| {
        tree.ending(".rs")
            .any(|(path, text)| path.starts_with(listed) && !integer_writes(text).is_empty())
    };
    listed()
        .filter(|listed| !is_needed(listed))
        .map(|listed| {
            let what = format!("{listed} is gone or writes no integer by hand; update the list");
            Complaint::new(file!(), 0, what)
        })
        .collect()
}

fn listed() -> impl Iterator<Item = &'static str> {
    BY_HAND.into_iter().chain(NOT_STORED)
}

/// Returns the byte position of each name that writes an integer, outside tests.
fn integer_writes(text: &str) -> Vec<usize> {
    let source = Source::scan(text);
    let tests = source.test_ranges();
    let mut found = Vec::new();
    let mut at = 0;
    for word in source
        .code
        .split(|letter: char| letter.is_ascii() && !letter.is_alphanumeric() && letter != '_')
    {
        if writes_integer(word) && !tests.iter().any(|test| test.contains(&at)) {
            found.push(at);
        }
        at += word.len() + 1;
    }
    found
}

fn writes_integer(word: &str) -> bool {
    match word.split('_').collect::<Vec<_>>()[..] {
        ["to", "be" | "le" | "ne", "bytes"] | ["put", "int" | "uint", ..] => true,
        ["put", number, ..] => {
            let bits = number.strip_prefix(['u', 'i']);
            matches!(bits, Some("8" | "16" | "32" | "64" | "128"))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_refused_only_in_product_code_that_stores_data() {
        const STORED: &str = "broker/core/journal/src/a.rs";
        for (path, code, refused) in [
            (STORED, "fn f() { to.put_u64(1); to.put_i16_le(2); }", 2),
            (STORED, "fn f() { [n].map(u64::to_be_bytes); }", 1),
            (STORED, "fn f() { n.to_le_bytes(); to.put_uint(n, 3); }", 2),
            (
                STORED,
                "fn f() { n.put(to); to.put_slice(b); put_items(); }",
                0,
            ),
            (STORED, "// to.put_u8(1)", 0),
            (
                STORED,
                "#[cfg(test)] mod tests { fn f() { to.put_u8(1) } }",
                0,
            ),
            ("broker/core/journal/src/a/tests.rs", "to.put_u8(1)", 0),
            ("broker/base/wire/src/a.rs", "to.put_u8(1)", 0),
            ("broker/server/src/protocol/a.rs", "to.put_u8(1)", 0),
            (BY_HAND[0], "to.put_u8(1)", 0),
        ] {
            let found = integers_go_through_the_codec(&Tree::of(&[(path, code)]));
            assert_eq!(found.len(), refused, "{path}: {code}");
        }
    }

    #[test]
    fn an_exception_that_is_not_needed_is_refused() {
        let tree = Tree::of(&[(BY_HAND[0], "to.put_u8(1)"), (BY_HAND[1], "")]);
        assert_eq!(
            listed_files_write_integers(&tree).len(),
            listed().count() - 1
        );
    }
}
