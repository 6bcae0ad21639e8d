//! `decode` and `encode` in pipeline files, with schemas from files.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::files::Folder;

const PAIR: &str = r#"{"type":"record","name":"Pair","fields":[{"name":"a","type":"int"},{"name":"b","type":"string"}]}"#;
const HEAD: &str =
    "name: p\nregistries: {local: {files: {1: pair.avsc, 2: text.avsc, 3: pair.proto}}}\n";
const DECODES: &str = "source: {file: '-', format: records, decode: [key, value]}\ndestinations:\n- file: '-'\n  format: records\n";
/// `{"a": 1, "b": "x"}`, with the number in two bytes where one would do.
const PADDED_PAIR: &[u8] = &[0, 0, 0, 0, 1, 0x82, 0, 2, b'x'];
const KEY: &[u8] = &[0, 0, 0, 0, 2, 2, b'7'];

fn folder(rest: &str) -> Folder {
    let folder = Folder::with(&format!("{HEAD}{rest}"));
    folder.write("pair.avsc", &format!("\u{feff}{PAIR}\r\n"));
    folder.write("text.avsc", r#""string""#);
    folder.write(
        "pair.proto",
        "\u{feff}syntax = \"proto3\";\r\nmessage Pair { int32 a = 1; string b = 2; }\r\n",
    );
    folder
}

fn line(value: &[u8]) -> String {
    let blob = |bytes| json!({"base64": STANDARD.encode(bytes)});
    json!({"key": blob(KEY), "value": blob(value)}).to_string() + "\n"
}

/// The key and the value that the steps make of [`PADDED_PAIR`].
fn output(steps: &str) -> [Vec<u8>; 2] {
    let run = folder(&format!("{DECODES}  {steps}")).run(&["run"], line(PADDED_PAIR).as_bytes());
    assert_eq!(run.code, 0, "{run:?}");
    let record: Value = serde_json::from_str(&run.out).unwrap();
    ["key", "value"].map(|part| match record[part].as_str() {
        Some(text) => text.into(),
        None => STANDARD
            .decode(record[part]["base64"].as_str().unwrap())
            .unwrap(),
    })
}

#[test]
fn a_destination_without_encode_writes_json_and_a_key_as_its_text() {
    assert_eq!(output(""), [&b"7"[..], br#"{"a":1,"b":"x"}"#]);
}

#[test]
fn a_record_that_no_step_changed_keeps_its_bytes() {
    let steps = "filter: value.a == 1 && key == '7'\n  encode: {key: {as_source: true}, value: {as_source: true}}";
    assert_eq!(output(steps), [KEY, PADDED_PAIR]);
}

#[test]
fn a_changed_record_is_written_with_its_own_schema() {
    let steps = "set: {a: value.a + 1}\n  key: value.a\n  encode: {key: {as_source: true}, value: {as_source: true}}";
    assert_eq!(
        output(steps),
        [&[0, 0, 0, 0, 2, 2, b'1'][..], &[0, 0, 0, 0, 1, 4, 2, b'x']]
    );
}

#[test]
fn avro_becomes_protobuf() {
    assert_eq!(
        output("encode: {value: {id: 3}}")[1],
        [0, 0, 0, 0, 3, 0, 8, 1, 18, 1, b'x']
    );
}

#[test]
fn a_record_with_an_unknown_schema_is_never_skipped() {
    let input = line(b"plain") + &line(&[0, 0, 0, 0, 9]) + &line(PADDED_PAIR);
    let halted = folder(&format!("{DECODES}  on_error: skip")).run(&["run"], input.as_bytes());
    assert!(
        halted.code == 1 && halted.err.contains("halted at line 2: value: schema 9"),
        "{halted:?}"
    );

    let folder = folder(&format!(
        "{DECODES}  on_error: skip\ndead_letters: {{file: dead}}"
    ));
    assert_eq!(
        folder.run(&["run"], input.as_bytes()).out.lines().count(),
        1
    );
    let listed = folder.run(&["dlq", "ls"], b"").out;
    assert!(
        listed.lines().count() == 1 && listed.contains("unknown_schema"),
        "{listed}"
    );
}

#[test]
fn a_dead_letter_is_decoded_again_for_a_filter_and_a_replay() {
    let file = |steps| format!("{HEAD}{DECODES}  {steps}\ndead_letters: {{file: dead}}");
    let folder = folder("");
    folder.write(
        "p.yaml",
        &file("set: {c: '1'}\n  encode: {value: {as_source: true}}"),
    );
    assert_eq!(folder.run(&["run"], line(PADDED_PAIR).as_bytes()).out, "");
    let listed = folder.run(&["dlq", "ls", "--filter", "value.b == 'x'"], b"");
    assert!(
        listed
            .out
            .contains("encode.value: the schema has no field `c`"),
        "{listed:?}"
    );

    folder.write("p.yaml", &file("value: value.b"));
    let replayed = folder.run(&["dlq", "replay", "--all"], b"");
    assert!(
        replayed.out.contains(r#""key":"7","value":"\"x\"""#),
        "{replayed:?}"
    );
}

#[test]
fn a_test_uses_json_and_fails_on_output_that_the_schema_cannot_hold() {
    let folder = folder(&format!(
        "{DECODES}  name: out\n  encode: {{value: {{id: 1}}}}\ntests:\n\
         - {{name: fits, input: {{json: {{a: 1, b: x}}}}, expect: {{out: {{json: {{a: 1, b: x}}}}}}}}\n\
         - {{name: lacks b, input: {{json: {{a: 1}}}}, fails: {{out: schema_mismatch}}}}"
    ));
    let run = folder.run(&["test"], b"");
    assert!(run.out.contains("2 passed, 0 failed"), "{run:?}");
}

#[test]
fn a_key_that_cannot_take_effect_is_refused() {
    let streams = "source: {stream: in}\ndestinations:\n- ";
    let cases = [
        (
            "stream: out\n  encode: {value: {as_source: true}}",
            "needs `value` in the source's `decode`",
        ),
        (
            "stream: out\n  encode: {value: {subject: s}}",
            "has no subjects",
        ),
        (
            "stream: out\n  encode: {value: {id: 9}}",
            "not under the registry's `files`",
        ),
        (
            "stream: out\n  encode: {value: {id: 1, message: Pair}}",
            "needs a Protobuf schema",
        ),
        (
            "stream: out\n  encode: {value: {id: 3, message: Pear}}",
            "did you mean `Pair`?",
        ),
        (
            "stream: out\n  encode: {value: {id: 1, register: true}}",
            "goes with `file`",
        ),
        (
            "stream: out\n  encode: {value: {id: 1}}\n  registry: locl",
            "did you mean `local`?",
        ),
        ("stream: out\n  encode: {}", "`encode` is empty"),
        ("stream: out\n  registry: local", "`registry` goes with"),
        (
            "stream: out\n  encode: {value: {subject: '{topic}-value'}}",
            "cannot have `{topic}`",
        ),
        ("file: out\n  encode: {value: {id: 1}}", "format: records"),
        ("cache: out\n  encode: {key: {id: 2}}", "as text"),
    ];
    for (destination, wanted) in cases {
        let run = folder(&format!("{streams}{destination}")).run(&["check"], b"");
        assert!(
            run.code == 1 && run.err.contains(wanted),
            "{destination}: {run:?}"
        );
    }
}

#[test]
fn a_format_that_readers_would_not_expect_gets_a_warning() {
    let source = "kafka: {k: {brokers: 'b:1'}}\nsource: {topic: in, decode: [key, value]}\ndestinations:\n- ";
    let cases = [
        (
            "{topic: out, partition: preserve, cutover: true}",
            "the value is written as JSON",
        ),
        (
            "{topic: out, encode: {value: {as_source: true}}}",
            "the key is written as JSON",
        ),
        ("{url: 'https://hooks.example'}", "`content-type`"),
    ];
    for (destination, wanted) in cases {
        let run = folder(&format!("{source}{destination}")).run(&["check"], b"");
        assert!(run.code == 0 && run.err.contains(wanted), "{run:?}");
    }
}

#[test]
fn a_registry_that_would_leak_its_login_or_lacks_a_file_is_refused() {
    let cases = [
        (
            "url: 'http://registry.example', username: a, password_file: b",
            "needs https://",
        ),
        (
            "url: 'https://a:secret@registry.example'",
            "may not hold a login",
        ),
        ("url: 'registry.example:8081'", "begins with https://"),
        ("files: {1: missing.avsc}", "missing.avsc"),
        ("files: {1: text.avsc, '01': text.avsc}", "given twice"),
        ("files: {1: p.yaml}", "ends in .avsc"),
        ("files: {1: broken.proto}", "line:2:"),
    ];
    for (registry, wanted) in cases {
        let folder = Folder::with(&format!(
            "name: p\nregistries: {{r: {{{registry}}}}}\n{DECODES}"
        ));
        folder.write("text.avsc", r#""string""#);
        folder.write("broken.proto", "syntax = \"proto3\";\nmessage {");
        let run = folder.run(&["check"], b"");
        assert!(
            run.code == 1 && run.err.contains("p.yaml:2:") && run.err.contains(wanted),
            "{run:?}"
        );
        assert!(!run.err.contains("secret"), "{run:?}");
    }
}
