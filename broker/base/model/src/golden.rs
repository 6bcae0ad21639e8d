//! Compares a stored format with its file in `tests/compat/vectors/stored`. Each crate that stores data includes this
//! module in its unit tests.
//!
//! A file holds the bytes in hexadecimal. It also counts the damaged copies that still decode, so that a decoder cannot
//! become stricter or more lenient unnoticed.

use std::fmt::Debug;
use std::path::Path;

use felix_model::batch::checksum;

const DIRECTORY: &str = "tests/compat/vectors/stored";

/// Checks that `encoded` is the recorded bytes, and that these bytes decode to `value`.
#[track_caller]
pub(crate) fn check<T: Debug + PartialEq>(
    name: &str,
    value: &T,
    encoded: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
) {
    let path = format!("{DIRECTORY}/{name}.txt");
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let root = folders.find(|folder| folder.join(DIRECTORY).is_dir());
    // Every crate that includes this module lies in the repository, whose root holds the directory.
    let recorded = std::fs::read_to_string(root.unwrap().join(&path)).unwrap_or_default();
    let found = describe(encoded, |bytes| decode(bytes).is_some());
    assert!(found == recorded, "{path} differs from:\n{found}");
    assert_eq!(decode(encoded).as_ref(), Some(value), "{name}");
}

fn describe(encoded: &[u8], decodes: impl Fn(&[u8]) -> bool) -> String {
    // A final checksum is computed again for each damaged copy, so that the damage reaches the fields.
    let checksummed = encoded
        .split_last_chunk()
        .filter(|(body, sum)| checksum(body) == u32::from_be_bytes(**sum));
    let body = checksummed.map_or(encoded, |(body, _)| body);
    let accepts = |mut damaged: Vec<u8>| {
        if checksummed.is_some() {
            damaged.extend(checksum(&damaged).to_be_bytes());
        }
        decodes(&damaged)
    };
    let flip = |bit: usize| {
        let mut damaged = body.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        damaged
    };
    let truncated = (0..body.len()).filter(|end| accepts(body[..*end].to_vec()));
    let extended = (1..=32).filter(|zeros| accepts([body, &vec![0; *zeros]].concat()));
    let flipped = (0..body.len() * 8).filter(|bit| accepts(flip(*bit)));

    let mut text = String::new();
    for line in encoded.chunks(32) {
        text.extend(line.iter().map(|byte| format!("{byte:02x}")));
        text.push('\n');
    }
    format!(
        "{text}still decode: {} truncated, {} extended, {} with a flipped bit\n",
        truncated.count(),
        extended.count(),
        flipped.count()
    )
}
