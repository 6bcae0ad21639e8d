//! Tests the translation of a group's offset, and which pipeline files allow a cutover.

use std::path::Path;

use felix_pipeline::config::Plan;
use felix_pipeline::cutover::{SOURCE_HEADER, Translation};
use felix_pipeline::record::{Partition, Record};
use proptest::prelude::*;

use crate::parsers::seeded;

const MIRROR: &str = "name: p\nkafka: {a: {brokers: 'a:1'}, b: {brokers: 'b:1'}}\nsource: {cluster: a, topic: t}\n\
    destinations: [{cluster: b, topic: t, partition: preserve, cutover: true}]\n";

/// A header, and the source offset that it names for the partition `t/1` of the pipeline `p`.
fn header() -> impl Strategy<Value = (Option<String>, Option<u64>)> {
    prop_oneof![
        30 => (0..40_u64).prop_map(|offset| (Some(format!("p/t/1/{offset}")), Some(offset))),
        1 => "(q/t/1/|p/u/1/|p/t/10/|p/t/1)[0-9]|p/t/1/(|-1|x|1/1|9{20})".prop_map(|text| (Some(text), None)),
        1 => Just((None, None)),
    ]
}

proptest! {
    #![proptest_config(seeded(2000))]

    #[test]
    fn a_group_moves_past_only_the_leading_records_that_it_has_read(
        copy in prop::collection::vec((1..4_u64, header()), 0..20),
        committed in 0..45_u64,
        from in 0..10_u64,
    ) {
        let mut translation = Translation::new("p", &Partition::new("t", 1), committed, from);
        let mut records = Vec::new();
        let mut offset = from;
        for (gap, (header, source)) in copy {
            let headers = header.into_iter().map(|text| (SOURCE_HEADER.into(), Some(text.into()))).collect();
            let is_read = source.is_some_and(|source| source < committed);
            records.push((Record { offset, headers, ..Record::default() }, is_read));
            offset += gap;
        }
        let _ = records.iter().try_for_each(|(record, _)| translation.advance(record));

        let (passed, ahead): (Vec<_>, Vec<_>) = records.iter().partition(|(record, _)| record.offset < translation.offset);
        prop_assert!(translation.offset >= from);
        prop_assert!(passed.iter().all(|(_, is_read)| *is_read));
        prop_assert!(ahead.first().is_none_or(|(_, is_read)| !is_read));
    }
}

/// Checks that each edit of the mirror's file is refused with these words.
fn assert_refused(edits: &[(&str, &str, &str)]) {
    assert!(Plan::parse(MIRROR, Path::new("")).is_ok());
    for (old, new, words) in edits {
        let problems = Plan::parse(&MIRROR.replacen(old, new, 1), Path::new("")).err();
        let problems = problems.unwrap_or_default();
        let is_named = problems.iter().any(|one| one.message.contains(words));
        assert!(is_named, "{new}: {problems:?}");
    }
}

#[test]
fn a_mirror_on_which_a_group_could_skip_records_is_refused() {
    assert_refused(&[
        ("preserve", "key", "`partition: preserve`"),
        ("topic: t}", "topics: [t, u]}", "`{topic}`"),
        ("topic: t}", "topic: t, start: latest}", "`start: latest`"),
        ("cluster: a, topic: t", "stream: t", "a topic as the source"),
        ("name: p", "name: p\ndelivery: at_most_once", "at_most_once"),
        ("cluster: b, topic: t", "stream: t", "goes with topic"),
    ]);
}

#[test]
fn a_login_with_missing_or_unused_keys_is_refused() {
    let grant = "mechanism: OAUTHBEARER, client_id: c, client_secret_file: s, token_url:";
    let cases = [
        (
            "mechanism: PLAIN, username: u".to_owned(),
            "`password_file`",
        ),
        (
            "mechanism: PLAIN, username: u, password_file: p, scope: s".to_owned(),
            "no other key",
        ),
        ("mechanism: OAUTHBEARER".to_owned(), "`token_file`"),
        (
            format!("{grant} 'https://idp.example', token_file: t"),
            "either",
        ),
        (format!("{grant} 'http://idp.example'"), "https://"),
        (
            format!("{grant} 'https://c:s@idp.example'"),
            "may not hold a login",
        ),
    ];
    for (sasl, words) in cases {
        assert_refused(&[("'b:1'", &format!("'b:1', sasl: {{{sasl}}}"), words)]);
    }
}
