//! Tests how `check` reports loops and clusters without asking a broker.

use std::path::Path;

use felix_pipeline::config::Plan;
use proptest::prelude::*;
use serde_json::json;

use crate::files::Folder;
use crate::parsers::seeded;

/// A file that reads `source` at 127.0.0.1:9092, and writes `destination` at `brokers`.
fn mirror(source: &str, brokers: &str, destination: &str) -> String {
    let file = json!({
        "name": "p",
        "kafka": {"from": {"brokers": "127.0.0.1:9092"}, "to": {"brokers": brokers}},
        "source": {"topic": source, "cluster": "from"},
        "destinations": [{"topic": destination, "cluster": "to"}],
    });
    file.to_string()
}

#[test]
fn a_loop_that_the_file_shows_is_refused() {
    let cases = [
        ("orders", "localhost:9092", "orders"),
        ("orders", "b:1, 127.0.0.1:9092", "{topic}"),
        ("^.*-events$", "127.0.0.1:9092", "copy-{topic}"),
        (r"^(eu|us)\.[a-z]+-\d{2}", "127.0.0.1:9092", "{topic}.copy"),
    ];
    for (source, brokers, destination) in cases {
        let run = Folder::with(&mirror(source, brokers, destination)).run(&["check"], b"");
        assert!(
            run.code == 1 && run.err.contains("loop"),
            "{source}: {run:?}"
        );
    }
}

#[test]
fn a_file_that_is_read_is_not_written_under_another_path() {
    let text = "name: p\nsource: {file: a}\ndestinations: [{file: ./a}]";
    let run = Folder::with(text).run(&["check"], b"");
    assert!(run.code == 1 && run.err.contains("loop"), "{run:?}");
}

#[test]
fn a_mirror_that_does_not_read_its_copies_is_accepted() {
    let cases = [
        ("orders", "localhost:9093", "orders"),
        ("^.*-events$", "127.0.0.1:9092", "{topic}-copy"),
        (r"^ev-\d+$", "127.0.0.1:9092", "{topic}-copy"),
    ];
    for (source, brokers, destination) in cases {
        let run = Folder::with(&mirror(source, brokers, destination)).run(&["check"], b"");
        assert_eq!(run.code, 0, "{source}: {run:?}");
    }
}

#[test]
fn check_warns_of_a_property_that_overrides_a_key() {
    let cases = [
        ("session.timeout.ms: '9000'", "`session_timeout`"),
        ("group.protocol: consumer", "`session_timeout`"),
        ("metadata.broker.list: 'c:1'", "`brokers`"),
        ("security.protocol: plaintext", "`tls`"),
        ("allow.auto.create.topics: 'true'", "`create`"),
    ];
    for (property, key) in cases {
        let text = format!(
            "name: p\nkafka: {{k: {{brokers: 'b:1', properties: {{{property}}}}}}}\n\
             source: {{topic: in, session_timeout: 20s}}\ndestinations: [{{topic: out}}]"
        );
        let run = Folder::with(&text).run(&["check", "--deny-warnings"], b"");
        assert!(
            run.code == 3 && run.err.contains(key),
            "{property}: {run:?}"
        );
    }
}

proptest! {
    #![proptest_config(seeded(100))]

    #[test]
    fn any_topic_pattern_is_accepted_or_refused_with_a_line(pattern in r"\^[a-cé1-9.*+?|(){}\[\]\\^$-]{0,12}") {
        let parsed = Plan::parse(&mirror(&pattern, "127.0.0.1:9092", "copy-{topic}"), Path::new(""));
        prop_assert!(parsed.err().is_none_or(|problems| problems.first().is_some_and(|first| first.line == 1)));
    }
}
