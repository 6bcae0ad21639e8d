//! Feeds damaged files and expressions to the parsers.

use std::path::Path;

use felix_pipeline::config::Plan;
use felix_pipeline::migrate::migrate;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

const PIPELINE: &str = "name: a\nkafka: {k: {brokers: 'b:1'}}\nsource: {topics: [in, '^in-.*']}\nretry: {backoff: 1s, jitter: 0.5}\n\
    destinations:\n- topic: 'out.{topic}'\n  filter: has(value.a) && value.b.all(x, x > 1)\n  select: {c: 'mask(value.c, 4)'}\n";

pub(crate) fn seeded(cases: u32) -> Config {
    Config {
        cases,
        rng_seed: RngSeed::Fixed(16),
        failure_persistence: None,
        ..Config::default()
    }
}

/// Replaces some ranges of the text with syntax characters.
fn damaged(text: &'static str) -> impl Strategy<Value = String> {
    let edit = (
        0..text.len(),
        0..4_usize,
        "[-:,(){}'\"/$\\[\\]\n #&*!=<>.é0-9a]{0,3}",
    );
    prop::collection::vec(edit, 1..4).prop_map(move |edits| {
        let mut chars: Vec<char> = text.chars().collect();
        for (at, length, new) in edits {
            chars.splice(
                at.min(chars.len())..(at + length).min(chars.len()),
                new.chars(),
            );
        }
        chars.into_iter().collect()
    })
}

proptest! {
    #![proptest_config(seeded(300))]

    #[test]
    fn a_damaged_pipeline_is_accepted_or_refused_with_a_line(text in damaged(PIPELINE)) {
        if let Err(problems) = Plan::parse(&text, Path::new("")) {
            prop_assert!(!problems.is_empty());
            prop_assert!(problems.iter().all(|problem| problem.line as usize <= text.lines().count() + 1));
        }
    }

    #[test]
    fn a_damaged_streamforge_file_converts_to_a_valid_file_or_says_so(text in damaged(crate::migration::ROUTING)) {
        if let Ok(migrated) = migrate(&text) {
            prop_assert_eq!(migrated.is_complete, Plan::parse(&migrated.yaml, Path::new("")).is_ok());
        }
    }
}
