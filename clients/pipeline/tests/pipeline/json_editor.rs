//! Feeds random and damaged JSON to the steps that read and edit it, and compares the results with `serde_json`.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::files::{Folder, PIPE};
use crate::parsers::seeded;

const DOCUMENTS: usize = 500;
const NUMBER: &str = r"-?(0|[1-9][0-9]{0,24})(\.[0-9]{1,24})?([eE][-+]?[0-9]{1,2})?";

/// JSON text with odd spacing, escapes, repeated names and long numbers.
fn document() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        "null|true|false",
        NUMBER,
        r#""([a1é,:{}\[\]-]|\\"|\\\\|\\n|\\u0061|\\ud83d\\ude00){0,5}""#,
    ];
    let object = |value: BoxedStrategy<String>| {
        let field = (r#"[ \t]?"(a|b|c|\\u0061|1\\"|)" ?: ?"#, value)
            .prop_map(|(name, value)| name + &value);
        prop::collection::vec(field, 0..5).prop_map(|fields| format!("{{{}}}", fields.join(",")))
    };
    let value = leaf.prop_recursive(4, 24, 4, move |inner| {
        let list = prop::collection::vec(inner.clone(), 0..4)
            .prop_map(|items| format!("[{} ]", items.join(", ")));
        prop_oneof![list, object(inner)]
    });
    object(value.boxed())
}

/// Two in three lines are intact. The others have one byte replaced or are truncated.
fn line() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop::sample::select(b"\"\\{}[],:0-e.\xff\0".to_vec());
    (document(), 0..6, any::<prop::sample::Index>(), byte).prop_map(|(text, damage, at, byte)| {
        let (at, mut bytes) = (at.index(text.len()), text.into_bytes());
        match damage {
            0 => bytes[at] = byte,
            1 => bytes.truncate(at + 1),
            _ => {}
        }
        bytes
    })
}

fn draw<T>(strategy: &impl Strategy<Value = T>) -> Vec<T> {
    let mut runner = TestRunner::new(seeded(1));
    (0..DOCUMENTS)
        .map(|_| strategy.new_tree(&mut runner).unwrap().current())
        .collect()
}

/// Runs the steps on every generated line. `model` gives the result for valid JSON, or `None` where they must fail.
fn assert_agrees(steps: &str, model: fn(Value) -> Option<Value>) {
    let lines = draw(&line());
    let folder = Folder::with(&format!(
        "{PIPE}    format: records\n    key: offset\n    on_error: skip\n    {steps}"
    ));
    let run = folder.run(&["run"], &lines.join(&b'\n'));
    assert_eq!(run.code, 0, "{}", run.err);
    let mut results = vec![None; lines.len()];
    for record in run
        .out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
    {
        let number: usize = record["key"].as_str().unwrap().parse().unwrap();
        results[number - 1] = Some(record["value"].as_str().unwrap().to_owned());
    }
    assert!(results.iter().flatten().count() > DOCUMENTS / 4);
    for (line, result) in lines.iter().zip(results) {
        let shown = String::from_utf8_lossy(line);
        match serde_json::from_slice(line) {
            Ok(value) => {
                let result = result.map(|text| serde_json::from_str(&text).unwrap());
                assert_eq!(result.map(rounded), model(value).map(rounded), "{shown}");
            }
            // Text that no step reads may hold what `serde_json` refuses to convert, such as half a surrogate pair.
            Err(_) if std::str::from_utf8(line).is_ok_and(is_well_formed) => {}
            Err(_) => assert_eq!(result, None, "{shown}"),
        }
    }
}

fn is_well_formed(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// `serde_json` may read two spellings of one number as neighbouring doubles.
fn rounded(value: Value) -> Value {
    match value {
        Value::Number(number) if number.is_f64() => {
            json!([number.as_f64().map(|double| (double as f32).to_string())])
        }
        Value::Array(items) => items.into_iter().map(rounded).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| (name, rounded(value)))
            .collect(),
        other @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => other,
    }
}

fn remove(value: &mut Value, path: &[&str]) {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| remove(item, path)),
        (Value::Object(fields), [name]) => drop(fields.remove(*name)),
        (Value::Object(fields), [name, rest @ ..]) => fields
            .get_mut(*name)
            .into_iter()
            .for_each(|field| remove(field, rest)),
        _ => {}
    }
}

#[test]
fn set_changes_only_its_field() {
    assert_agrees("set: {a.b: '1'}", |mut value| {
        let parent = value.as_object_mut()?.entry("a").or_insert(Value::Null);
        (parent.is_object() || parent.is_null()).then(|| parent["b"] = json!(1))?;
        Some(value)
    });
}

#[test]
fn remove_takes_out_every_copy_of_its_field_and_nothing_else() {
    assert_agrees("remove: [a.b, c]", |mut value| {
        remove(&mut value, &["a", "b"]);
        remove(&mut value, &["c"]);
        Some(value)
    });
}

#[test]
fn a_value_survives_a_round_trip_through_cel() {
    assert_agrees("value: dyn(value)", Some);
}

#[test]
fn a_number_keeps_its_significant_digits_through_cel() {
    let numbers = draw(&prop::string::string_regex(NUMBER).unwrap());
    let run = Folder::with(&format!("{PIPE}    value: dyn(value)"))
        .run(&["run"], numbers.join("\n").as_bytes());
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap();
        mantissa
            .replace(['.', '-'], "")
            .trim_matches('0')
            .to_owned()
    };
    assert_eq!(run.out.lines().count(), numbers.len(), "{}", run.err);
    for (before, after) in numbers.iter().zip(run.out.lines()) {
        assert_eq!(
            (digits(before), before.parse::<f64>()),
            (digits(after), after.parse()),
            "{before}"
        );
    }
}

#[test]
fn deep_nesting_fails_its_record_and_not_the_process() {
    let input = format!("{}{}\n{{}}", "[".repeat(100_000), "]".repeat(100_000));
    for step in ["remove: [a]", "value: dyn(value)"] {
        let run = Folder::with(&format!("{PIPE}    on_error: skip\n    {step}"))
            .run(&["run"], input.as_bytes());
        assert_eq!((run.code, run.out.as_str()), (0, "{}\n"), "{step}");
    }
}
