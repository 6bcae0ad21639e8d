//! Feeds damaged data, JSON and schemas to the decoders, the encoders and the JSON editor.
//!
//! `FELIX_FUZZ_CASES` raises the number of inputs of each test.

use std::sync::LazyLock;

use felix_pipeline::schema::{Language, Schema};
use felix_pipeline::{remove_field, set_field};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::Config;
use serde_json::Value;

use crate::schemas::{AVRO, AVRO_JSON, PROTO, PROTO_JSON, avro, decode, encode, proto};

const JSON_SCHEMA: &str = r##"{"type":"object","required":["id"],"properties":{"id":{"type":"integer","maximum":0},
    "state":{"enum":["PAID"]},"day":{"pattern":"^[0-9-]+$"},"next":{"$ref":"#/definitions/link"}},
    "definitions":{"link":{"anyOf":[{"type":"null"},{"additionalProperties":{"$ref":"#/definitions/link"}}]}}}"##;

static AVRO_SCHEMA: LazyLock<Schema> = LazyLock::new(|| avro(AVRO));
static PROTO_SCHEMA: LazyLock<Schema> = LazyLock::new(|| proto(PROTO));

fn cases(share: u32) -> Config {
    let cases = std::env::var_os("FELIX_FUZZ_CASES");
    let cases = cases.map_or(2000, |cases| cases.to_str().unwrap().parse().unwrap());
    crate::parsers::seeded(cases / share)
}

/// Replaces some ranges with random bytes, with syntax characters, or with another range.
fn damaged(whole: impl Into<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let whole = whole.into();
    let byte = prop_oneof![
        any::<u8>(),
        select(&b"\"\\{}[],:.-09en\0\x01\x02\x7f\x80\xff"[..])
    ];
    let own = whole.clone();
    let stretch = (any::<Index>(), 0..24_usize).prop_map(move |(at, length)| {
        own[at.index(own.len())..]
            .iter()
            .copied()
            .take(length)
            .collect()
    });
    let edit = (
        any::<Index>(),
        0..4_usize,
        prop_oneof![4 => prop::collection::vec(byte, 0..4), 1 => stretch],
    );
    prop::collection::vec(edit, 1..4).prop_map(move |edits| {
        let mut bytes = whole.clone();
        for (at, length, new) in edits {
            let at = at.index(bytes.len() + 1);
            bytes.splice(at..bytes.len().min(at + length), new);
        }
        bytes
    })
}

fn damaged_text(whole: &str) -> impl Strategy<Value = String> {
    damaged(whole.to_owned()).prop_map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Checks that decoded data is valid JSON and survives a round trip. Returns `false` if the data is refused.
fn check_data(schema: &Schema, data: &[u8]) -> bool {
    let Ok(json) = decode(schema, data) else {
        return false;
    };
    assert!(
        serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok(),
        "{json}"
    );
    let mut again = Vec::new();
    if schema
        .encode(&json, &schema.message_of(data).unwrap(), &mut again)
        .is_ok()
    {
        let parsed = |text: &str| serde_json::from_str::<Value>(text).ok();
        assert_eq!(parsed(&decode(schema, &again).unwrap()), parsed(&json));
    }
    true
}

fn check_json(schema: &Schema, json: &str) {
    if let Ok(data) = encode(schema, json) {
        assert!(check_data(schema, &data), "what was written cannot be read");
    }
}

proptest! {
    #![proptest_config(cases(1))]

    #[test]
    fn damaged_avro_is_refused_or_read_exactly(data in damaged(encode(&AVRO_SCHEMA, AVRO_JSON).unwrap())) {
        check_data(&AVRO_SCHEMA, &data);
    }

    #[test]
    fn damaged_protobuf_is_refused_or_read_exactly(data in damaged(encode(&PROTO_SCHEMA, PROTO_JSON).unwrap())) {
        check_data(&PROTO_SCHEMA, &data);
    }

    #[test]
    fn damaged_json_is_refused_or_becomes_valid_avro(json in damaged_text(AVRO_JSON)) {
        check_json(&AVRO_SCHEMA, &json);
    }

    #[test]
    fn damaged_json_is_refused_or_becomes_valid_protobuf(json in damaged_text(PROTO_JSON)) {
        check_json(&PROTO_SCHEMA, &json);
    }

    #[test]
    fn the_editor_refuses_a_damaged_object_or_changes_only_its_field(text in damaged_text(AVRO_JSON)) {
        let (path, text) = (["tags".to_owned(), "b".to_owned()], text.trim_ascii());
        let (mut set, mut removed) = (Vec::new(), Vec::new());
        let results = (set_field(text, &path, b"7", &mut set), remove_field(text, &path, &mut removed));
        if let Ok(mut value @ Value::Object(_)) = serde_json::from_str(text) && value["tags"].is_object() {
            prop_assert_eq!(results, (Ok(()), Ok(())));
            value["tags"]["b"] = 7.into();
            prop_assert_eq!(&serde_json::from_slice::<Value>(&set).unwrap(), &value);
            value["tags"].as_object_mut().unwrap().remove("b");
            prop_assert_eq!(serde_json::from_slice::<Value>(&removed).unwrap(), value);
        }
    }
}

proptest! {
    #![proptest_config(cases(20))]

    #[test]
    fn a_damaged_schema_is_refused_or_works(
        (language, text, json) in prop_oneof![
            (Just(Language::Avro), damaged_text(AVRO), Just(AVRO_JSON)),
            (Just(Language::Protobuf), damaged_text(PROTO), Just(PROTO_JSON)),
            (Just(Language::Json), damaged_text(JSON_SCHEMA), Just(AVRO_JSON)),
        ]
    ) {
        if let Ok(schema) = Schema::parse(language, &text, &[]) {
            check_json(&schema, json);
        }
    }
}
