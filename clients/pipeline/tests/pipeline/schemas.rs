//! Values keep their exact meaning between JSON and Avro, Protobuf or JSON Schema.
//!
//! `tests/adapters/pipeline/test_schemas.py` checks the bytes against Confluent's serializers.

use felix_pipeline::failure::Outcome;
use felix_pipeline::schema::{Language, Schema};

pub(crate) const AVRO: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"id","type":"long"},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}},
    {"name":"fee","type":{"type":"fixed","name":"Fee","size":4,"logicalType":"decimal","precision":9,"scale":3}},
    {"name":"big","type":{"type":"bytes","logicalType":"big-decimal"}},
    {"name":"at","type":{"type":"long","logicalType":"timestamp-micros"}},
    {"name":"day","type":{"type":"int","logicalType":"date"}},
    {"name":"clock","type":{"type":"int","logicalType":"time-millis"}},
    {"name":"wait","type":{"type":"fixed","name":"Wait","size":12,"logicalType":"duration"}},
    {"name":"uuid","type":{"type":"string","logicalType":"uuid"}},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"]}},
    {"name":"ratios","type":{"type":"array","items":"float"}},
    {"name":"tags","type":{"type":"map","values":["null","int","double","string","bytes","Fee","State"]}},
    {"name":"next","type":["null",{"type":"record","name":"Link","fields":[{"name":"next","type":["null","Link"]}]}]}]}"#;
pub(crate) const AVRO_JSON: &str = concat!(
    r#"{"id":-9223372036854775808,"price":-123456789012345678901234567890123456.70,"fee":-0.001,"big":1.500,"#,
    r#""at":"9999-12-31T23:59:59.999999Z","day":"1969-12-31","clock":"23:59:59.990","#,
    r#""wait":{"months":1,"days":2,"milliseconds":3},"uuid":"550e8400-e29b-41d4-a716-446655440000","#,
    r#""state":"PAID","ratios":[0.1,-0.0,"NaN","-Infinity"],"#,
    r#""tags":{"a":null,"b":{"int":1},"c":{"double":1.0},"d":{"string":"AA=="},"e":{"bytes":"AA=="},"#,
    r#""f":{"shop.Fee":1.000},"g":{"shop.State":"NEW"}},"next":{"next":{"next":null}}}"#
);
pub(crate) const PROTO: &str = r#"syntax = "proto3"; package shop;
    import "google/protobuf/any.proto"; import "google/protobuf/timestamp.proto"; import "google/protobuf/struct.proto";
    import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
    message Order {
        message Line { sint32 n = 1; }
        int64 order_id = 1; uint64 count = 2; double ratio = 3; google.protobuf.Timestamp at = 4;
        confluent.type.Decimal price = 5 [(confluent.field_meta) = {params: [{key: "scale", value: "2"}]}];
        map<string, Line> lines = 6; oneof paid { string card = 7; bool cash = 8; }
        google.protobuf.Any extra = 9; google.protobuf.Value free = 10; repeated google.type.Date days = 11;
        message Note {}
    }
    message Refund { string why = 1; }"#;
pub(crate) const PROTO_JSON: &str = concat!(
    r#"{"order_id":-9223372036854775807,"count":18446744073709551615,"ratio":2.2250738585072011e-300,"#,
    r#""at":"2026-01-31T09:30:00.000000001Z","price":{"value":"MDk=","precision":0,"scale":2},"#,
    r#""lines":{"a":{"n":0}},"cash":false,"extra":{"@type":"type.googleapis.com/shop.Refund","why":"late"},"#,
    r#""free":["x",null],"days":[]}"#
);

pub(crate) fn avro(text: &str) -> Schema {
    Schema::parse(Language::Avro, text, &[]).unwrap()
}

pub(crate) fn proto(text: &str) -> Schema {
    Schema::parse(Language::Protobuf, text, &[]).unwrap()
}

pub(crate) fn encode(schema: &Schema, json: &str) -> Outcome<Vec<u8>> {
    let mut out = Vec::new();
    schema.encode(json, &[0], &mut out).map(|()| out)
}

pub(crate) fn decode(schema: &Schema, data: &[u8]) -> Outcome<String> {
    Ok(String::from_utf8(schema.decode(data, 1 << 20)?).unwrap())
}

/// Encodes and decodes the JSON. Returns the result, or the error's code.
fn round_trip(schema: &Schema, json: &str) -> String {
    let back = encode(schema, json).and_then(|data| decode(schema, &data));
    back.unwrap_or_else(|failure| failure.code)
}

fn logical(base: &str, name: &str) -> String {
    format!(r#"{{"type":"{base}","logicalType":"{name}","precision":5,"scale":2}}"#)
}

#[test]
fn every_avro_type_comes_back_unchanged() {
    assert_eq!(round_trip(&avro(AVRO), AVRO_JSON), AVRO_JSON);
}

#[test]
fn every_protobuf_type_comes_back_unchanged() {
    let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect(text);
    assert_eq!(
        parsed(&round_trip(&proto(PROTO), PROTO_JSON)),
        parsed(PROTO_JSON)
    );
}

#[test]
fn avro_takes_other_spellings_of_the_same_value() {
    let cases = [
        (
            logical("long", "timestamp-millis"),
            r#""1970-01-01T01:00:00+01:00""#,
            r#""1970-01-01T00:00:00.000Z""#,
        ),
        (
            logical("long", "timestamp-millis"),
            "-1",
            r#""1969-12-31T23:59:59.999Z""#,
        ),
        (
            logical("long", "timestamp-millis"),
            "9223372036854775807",
            "9223372036854775807",
        ),
        (
            logical("long", "local-timestamp-nanos"),
            "1",
            r#""1970-01-01T00:00:00.000000001""#,
        ),
        (logical("long", "time-micros"), "86400000000", "86400000000"),
        (logical("bytes", "decimal"), r#""1.5""#, "1.50"),
        (logical("bytes", "decimal"), "1e2", "100.00"),
        (logical("bytes", "decimal"), "0", "0.00"),
        (
            r#""long""#.to_owned(),
            "9007199254740993.00",
            "9007199254740993",
        ),
        (
            r#"["float","double","long"]"#.to_owned(),
            "9007199254740993",
            r#"{"long":9007199254740993}"#,
        ),
        (
            r#"["float","double","long"]"#.to_owned(),
            "0.1",
            r#"{"double":0.1}"#,
        ),
        (
            r#"["bytes","string"]"#.to_owned(),
            r#""abcd""#,
            r#"{"string":"abcd"}"#,
        ),
    ];
    for (schema, given, wanted) in cases {
        assert_eq!(round_trip(&avro(&schema), given), wanted, "{schema}");
    }
}

#[test]
fn avro_refuses_a_value_that_would_change() {
    let record = |name| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"a","type":"int"}}]}}"#)
    };
    let cases = [
        (logical("bytes", "decimal"), "1.001"),
        (logical("bytes", "decimal"), "1000.00"),
        (logical("bytes", "decimal"), "1e999999999"),
        (
            logical("long", "timestamp-millis"),
            r#""2026-01-31T09:30:00.0001Z""#,
        ),
        (
            logical("long", "timestamp-millis"),
            r#""2026-01-31T09:30:00""#,
        ),
        (
            logical("long", "local-timestamp-millis"),
            r#""2026-01-31T09:30:00Z""#,
        ),
        (logical("int", "date"), r#""2026-01-31T09:30:00""#),
        (logical("int", "time-millis"), r#""23:59:60""#),
        (logical("int", "time-millis"), r#""2026-01-31T09:30:00""#),
        (r#""int""#.to_owned(), "2147483648"),
        (r#""long""#.to_owned(), "9223372036854775808"),
        (r#""long""#.to_owned(), "1.5"),
        (r#""long""#.to_owned(), r#""1""#),
        (r#""float""#.to_owned(), "1e39"),
        (r#""string""#.to_owned(), "1"),
        (r#""string""#.to_owned(), "text"),
        (record("A"), r#"{"a":1,"b":2}"#),
        (record("A"), "{}"),
        (format!("[{},{}]", record("A"), record("B")), r#"{"a":1}"#),
    ];
    for (schema, given) in cases {
        assert_eq!(
            round_trip(&avro(&schema), given),
            "schema_mismatch",
            "{given} as {schema}"
        );
    }
}

#[test]
fn a_missing_avro_field_gets_its_default_or_null() {
    let schema = avro(
        r#"{"type":"record","name":"A","fields":[{"name":"a","type":["null","int"]},
        {"name":"b","type":["bytes","null"],"default":"\u00ff"},{"name":"c","type":["long","null"],"default":7},
        {"name":"d","type":{"type":"int","logicalType":"date"},"default":1},
        {"name":"e","type":{"type":"array","items":"int"},"default":[]}]}"#,
    );
    let wanted = r#"{"a":null,"b":"/w==","c":7,"d":"1970-01-02","e":[]}"#;
    assert_eq!(round_trip(&schema, "{}"), wanted);
}

#[test]
fn bytes_inside_an_avro_default_keep_their_values() {
    let schema = avro(
        r#"{"type":"record","name":"A","fields":[
        {"name":"a","type":{"type":"array","items":"bytes"},"default":["\u00ff"]},
        {"name":"b","type":{"type":"map","values":"bytes"},"default":{"k":"\u00ff"}},
        {"name":"c","type":{"type":"record","name":"C","fields":[{"name":"d","type":"bytes"}]},"default":{"d":"\u00ff"}}]}"#,
    );
    let wanted = r#"{"a":["/w=="],"b":{"k":"/w=="},"c":{"d":"/w=="}}"#;
    assert_eq!(round_trip(&schema, "{}"), wanted);
}

#[test]
fn protobuf_refuses_a_value_that_would_change() {
    let schema = proto(PROTO);
    for given in [
        r#"{"order_id":-9223372036854775809}"#,
        r#"{"order_id":9007199254740993.0}"#,
        r#"{"count":18446744073709551616}"#,
        r#"{"order_id":1.5}"#,
        r#"{"card":"a","cash":true}"#,
        r#"{"total":1}"#,
    ] {
        assert_eq!(round_trip(&schema, given), "schema_mismatch", "{given}");
    }
    let old = proto(r#"syntax = "proto2"; message A { required int32 a = 1; }"#);
    assert_eq!(round_trip(&old, "{}"), "schema_mismatch");
}

#[test]
fn a_mismatch_names_its_field_and_not_its_value() {
    let json = r#"{"properties":{"card":{"pattern":"^[0-9]+$"}}}"#;
    let cases = [
        (avro(AVRO), AVRO_JSON.replace("PAID", "secret"), "state"),
        (
            proto(PROTO),
            r#"{"lines":{"a":{"n":"secret"}}}"#.to_owned(),
            "lines.a.n",
        ),
        (
            Schema::parse(Language::Json, json, &[]).unwrap(),
            r#"{"card":"secret"}"#.to_owned(),
            "card",
        ),
    ];
    for (schema, given, field) in cases {
        let message = encode(&schema, &given).unwrap_err().message;
        assert!(
            message.contains(field) && !message.contains("secret"),
            "{message}"
        );
    }
}

#[test]
fn data_that_its_schema_does_not_describe_is_refused() {
    let code = |schema: &Schema, data: &[u8]| decode(schema, data).unwrap_err().code;
    assert_eq!(code(&avro(r#""int""#), &[2, 2]), "invalid_data");
    assert_eq!(code(&avro(r#""string""#), &[4, b'a']), "invalid_data");
    // Field 2 of a refund, which has only field 1.
    assert_eq!(code(&proto(PROTO), &[2, 2, 0x10, 1]), "invalid_data");
    assert_eq!(code(&proto(PROTO), &[2, 4]), "invalid_data");
}

#[test]
fn a_string_field_is_escaped_and_checked_like_any_string() {
    let record = avro(r#"{"type":"record","name":"A","fields":[{"name":"a","type":"string"}]}"#);
    for text in ["", "plain é", "a\"b", "a\\b", "a\n\u{1f}", "\u{7f}"] {
        let json = serde_json::json!({ "a": text }).to_string();
        assert_eq!(round_trip(&record, &json), json);
    }
    // No length, a negative one, too few bytes, too many bytes, and not UTF-8.
    for data in [&[][..], &[3, b'a'], &[4, b'a'], &[2, b'a', 0], &[2, 0xff]] {
        assert_eq!(decode(&record, data).unwrap_err().code, "invalid_data");
    }
}

#[test]
fn short_data_that_declares_a_huge_size_is_refused() {
    let nulls = avro(r#"{"type":"array","items":"null"}"#);
    for count in [&[0x80, 0x80, 0x40][..], &[0x80, 0x80, 0x80, 0x80, 0x04]] {
        assert_eq!(
            decode(&nulls, &[count, &[0]].concat()).unwrap_err().code,
            "size_limit"
        );
    }
    let many_digits = [&[0x80, 0x40][..], &[1; 4096]].concat();
    let failure = decode(&avro(&logical("bytes", "decimal")), &many_digits).unwrap_err();
    assert!(failure.message.contains("1000 digits"), "{failure}");
}

#[test]
fn deep_nesting_fails_its_record_and_not_the_process() {
    let test = || {
        let list =
            avro(r#"{"type":"record","name":"A","fields":[{"name":"a","type":["null","A"]}]}"#);
        assert_eq!(
            decode(&list, &[2; 100_000]).unwrap_err().code,
            "invalid_data"
        );
        let json = r#"{"a":"#.repeat(10_000) + "null" + &"}".repeat(10_000);
        assert_eq!(round_trip(&list, &json), "invalid_data");

        let field = |tag: u8, bytes: &[u8]| {
            let length = [0, 7, 14].map(|shift| (bytes.len() >> shift) as u8 | 0x80);
            [&[tag], &length[..], &[0], bytes].concat()
        };
        let pack = |inner: Vec<u8>, _| {
            [field(0x0a, b"/google.protobuf.Any"), field(0x12, &inner)].concat()
        };
        let packed = [vec![0], field(0x4a, &(0..5000).fold(Vec::new(), pack))].concat();
        assert!(
            decode(&proto(PROTO), &packed)
                .unwrap_err()
                .message
                .contains("nested")
        );
    };
    // The program's main thread has this stack, and its other threads have more.
    let thread = std::thread::Builder::new().stack_size(8 << 20);
    thread.spawn(test).unwrap().join().unwrap();
}

#[test]
fn a_protobuf_message_is_named_by_its_indexes() {
    let schema = proto(PROTO);
    for (name, wanted) in [
        (None, &[0][..]),
        (Some("shop.Refund"), &[2, 2]),
        (Some("shop.Order.Line"), &[4, 0, 0]),
    ] {
        let (indexes, mut data) = (schema.message_named(name).unwrap(), Vec::new());
        schema.encode("{}", &indexes, &mut data).unwrap();
        assert_eq!(
            (data.as_slice(), schema.message_of(&data).unwrap()),
            (wanted, indexes)
        );
    }
}

#[test]
fn a_protobuf_index_that_serializers_count_differently_is_refused() {
    let schema = proto(PROTO);
    assert!(schema.message_named(Some("shop.Order.Note")).is_err());
    assert_eq!(
        decode(&schema, &[4, 0, 2]).unwrap_err().code,
        "invalid_schema"
    );
}

#[test]
fn a_protobuf_duration_with_two_signs_is_refused() {
    let schema = proto(
        r#"syntax = "proto3"; import "google/protobuf/duration.proto"; message A { google.protobuf.Duration d = 1; }"#,
    );
    let one_second_minus_a_nanosecond = [&[0, 0x0a, 13, 8, 1, 0x10][..], &[0xff; 9], &[1]].concat();
    let failure = decode(&schema, &one_second_minus_a_nanosecond).unwrap_err();
    assert!(failure.message.contains("different signs"), "{failure}");
}

#[test]
fn schemas_as_kafka_connect_registers_them_keep_their_values() {
    let schema = avro(
        r#"{"type":"record","name":"Value","namespace":"my-shop.public","fields":[
        {"name":"id","type":{"type":"string","logicalType":"uuid"},"default":null},
        {"name":"name","type":["null","string"]},{"name":"full_name","type":"string","aliases":["name"]}]}"#,
    );
    let json = r#"{"id":"ABCDEF00000000000000000000000000","name":"a","full_name":"b"}"#;
    assert_eq!(round_trip(&schema, json), json);
    assert_eq!(
        round_trip(&schema, r#"{"full_name":"b"}"#),
        "schema_mismatch"
    );

    let schema = proto(
        r#"syntax = "proto3"; message A { int32 a = 1 [(confluent.field_meta) = {params: [{key: "k", value: "v"}]}]; }"#,
    );
    assert_eq!(round_trip(&schema, r#"{"a":1}"#), r#"{"a":1}"#);
}

#[test]
fn a_whole_value_of_avro_bytes_has_no_length() {
    let schema = avro(r#""bytes""#);
    assert_eq!(encode(&schema, r#""AkE=""#).unwrap(), [2, b'A']);
    assert_eq!(decode(&schema, &[2, b'A']).unwrap(), r#""AkE=""#);
}

/// Confluent's registry prints a map this way if it was given a compiled schema.
#[test]
fn a_protobuf_map_may_be_spelled_as_its_entries() {
    let schema = proto(
        r#"syntax = "proto3"; message A { repeated .A.TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }"#,
    );
    assert_eq!(
        round_trip(&schema, r#"{"tags":{"a":1}}"#),
        r#"{"tags":{"a":1}}"#
    );
}

#[test]
fn a_schema_may_use_its_references() {
    let cases = [
        (
            Language::Avro,
            r#"{"type":"record","name":"A","fields":[{"name":"b","type":"x.B"}]}"#,
            "x.B",
            r#"{"type":"record","name":"B","namespace":"x","fields":[{"name":"n","type":"int"}]}"#,
        ),
        (
            Language::Protobuf,
            r#"syntax = "proto3"; import "x/b.proto"; message A { B b = 1; }"#,
            "x/b.proto",
            r#"syntax = "proto3"; message B { int32 n = 1; }"#,
        ),
        (
            Language::Json,
            r#"{"properties":{"b":{"$ref":"b.json"}}}"#,
            "b.json",
            r#"{"properties":{"n":{"type":"integer"}}}"#,
        ),
    ];
    for (language, text, name, other) in cases {
        let schema = Schema::parse(language, text, &[(name.to_owned(), other.to_owned())]).unwrap();
        assert_eq!(round_trip(&schema, r#"{"b":{"n":1}}"#), r#"{"b":{"n":1}}"#);
        assert_eq!(
            round_trip(&schema, r#"{"b":{"n":true}}"#),
            "schema_mismatch"
        );
    }
}

#[test]
fn a_json_schema_cannot_read_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "{}").unwrap();
    let text = format!(r#"{{"$ref":"file://{}"}}"#, file.path().display());
    let schema = Schema::parse(Language::Json, &text, &[]).unwrap();
    assert_eq!(round_trip(&schema, "1"), "invalid_schema");
}

#[test]
fn every_file_that_confluents_serializers_leave_out_is_built_in() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
        money month phone_number postal_address quaternion timeofday";
    let google = google.split(' ').map(|name| format!("google/type/{name}"));
    let confluent =
        ["meta", "type/variant", "types/decimal"].map(|name| format!("confluent/{name}"));
    let import = |path| format!("import \"{path}.proto\";");
    let imports: Vec<String> = google.chain(confluent).map(import).collect();
    let schema = proto(&format!(
        r#"syntax = "proto3"; {}
        message Shift {{
            google.type.DayOfWeek day = 1 [(confluent.field_meta) = {{rules: [{{name: "weekday"}}]}}];
            confluent.type.Decimal pay = 2;
        }}"#,
        imports.concat()
    ));
    assert_eq!(encode(&schema, r#"{"day":"FRIDAY"}"#).unwrap(), [0, 8, 5]);
}
