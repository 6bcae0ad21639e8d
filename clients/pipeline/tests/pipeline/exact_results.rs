//! An expression gives an exact result or an error. It never drops a part of its input.

use crate::files::{Folder, PIPE, Run};

const IDS: &str = r#"{"a":100000000000000000001,"b":100000000000000000002,"l":[100000000000000000001,0.12345678901234567891]}"#;

fn evaluate(expression: &str, input: &str) -> Run {
    Folder::with(&format!("{PIPE}    value: |\n      {expression}\n"))
        .run(&["run"], input.as_bytes())
}

fn assert_results(input: &str, cases: &[(&str, &str)]) {
    for (expression, wanted) in cases {
        let run = evaluate(expression, input);
        assert_eq!(run.out.trim(), *wanted, "{expression}: {}", run.err);
    }
}

fn assert_failures(input: &str, code: &str, expressions: &[&str]) {
    for expression in expressions {
        let run = evaluate(expression, input);
        assert!(
            run.code == 1 && run.out.is_empty() && run.err.contains(code),
            "{expression}: {run:?}"
        );
    }
}

#[test]
fn a_long_number_keeps_every_digit() {
    let list = "[100000000000000000001,0.12345678901234567891]";
    assert_results(
        IDS,
        &[
            ("sha256(value.a) == sha256('100000000000000000001')", "true"),
            ("string(value.b)", "\"100000000000000000002\""),
            ("value.l.map(x, x)", list),
            ("from_json(to_json(value.l))", list),
            ("[value.a, value.b, value.l[0]].distinct().size()", "2"),
            (
                "[value.a == value.b, value.a < value.b, value.a > 1e20, value.b in value.l]",
                "[false,true,true,false]",
            ),
            (
                "[value.l[1] < 1, double(value.a), value.a / 1e19, type(value.a) == double]",
                "[true,1e+20,10.0,true]",
            ),
        ],
    );
}

#[test]
fn an_operation_that_would_lose_digits_fails() {
    let expressions = [
        "value.b - value.a",
        "sum(value.l)",
        "[value.b, value.a].sort()",
        "'%d'.format([value.a])",
        "math.abs(value.a)",
    ];
    assert_failures(IDS, "inexact_number", &expressions);
    assert_failures("{}", "function_failed", &["sum([9007199254740993, 0.0])"]);
}

#[test]
fn a_double_that_is_printed_with_17_digits_is_still_a_double() {
    let expression = "[value.a == 0.1, value.a + 1.0, [1.0, value.a].sort()[1], dyn(value.a)]";
    assert_results(
        r#"{"a":0.10000000000000001}"#,
        &[
            (expression, "[true,1.1,1.0,0.10000000000000001]"),
            (
                "[value.a in [0.1, '0.1'], 0.1 in [value.a], value.a in [0.2], value.a in value, 'a' in value]",
                "[true,true,false,false,true]",
            ),
            (
                "[[value] == [{'a': 0.1}], value != {'a': 0.1}, value == {'b': 0.1}, value.?a == optional.of(0.1)]",
                "[true,false,false,true]",
            ),
        ],
    );
}

#[test]
fn a_record_read_from_a_file_keeps_the_bytes_of_its_json() {
    let folder = Folder::with(&PIPE.replace("{file: '-'}", "{file: '-', format: records}"));
    let run = folder.run(&["run"], format!("{{\"json\":{IDS}}}").as_bytes());
    assert_eq!(run.out.trim(), IDS);
}

#[test]
fn times_keep_their_fractions_and_their_zone() {
    assert_results(
        "{}",
        &[
            (
                "parse_time('2024-03-01 00:00:01.000002', '%F %T%.f')",
                "\"2024-03-01T00:00:01.000002Z\"",
            ),
            (
                "format_time(timestamp('2024-03-01T00:00:01.000002Z'), '%T%.f')",
                "\"00:00:01.000002\"",
            ),
            (
                "parse_time('2024-03-01 09:00 Asia/Tokyo', '%F %R %Q')",
                "\"2024-03-01T00:00:00Z\"",
            ),
            (
                "[duration('1us'), duration('-1500ms'), duration('10s')]",
                r#"["0.000001s","-1.5s","10s"]"#,
            ),
        ],
    );
}

#[test]
fn a_replacement_may_name_only_groups_that_exist() {
    assert_failures(
        "{}",
        "function_failed",
        &["regex_replace('a1', '([0-9])', '$1x')"],
    );
    assert_results(
        "{}",
        &[(
            "regex_replace('a1b', '(?<n>[0-9])', '${1}x$n$$5 $')",
            "\"a1x1$5 $b\"",
        )],
    );
}

#[test]
fn first_and_last_give_an_optional_item() {
    let expression =
        "[value.l.first(), value.l.last().value(), [].first().orValue(0), [].last().hasValue()]";
    assert_results(r#"{"l":[1,2,3]}"#, &[(expression, "[1,3,0,false]")]);
    assert_failures("{}", "orValue", &["[].first()"]);
}

#[test]
fn a_loop_over_a_map_follows_the_order_of_its_keys() {
    let input = r#"{"f":1,"e":1,"d":1,"c":1,"b":1,"a":1,"g":1,"h":1}"#;
    assert_results(input, &[("value.map(k, k).join()", "\"abcdefgh\"")]);
}

#[test]
fn check_reports_a_step_that_cannot_work_as_written() {
    let cases = [
        ("filter: value.?a == 1", 3, "orValue"),
        ("filter: value.l.first().id == value.id", 3, "orValue"),
        ("value: \"'%s'.format([1, 2])\"", 3, "leaves the rest out"),
        ("remove: [/cards/0/number]", 3, "picks no item"),
        ("value: math.flor(1.5)", 1, "did you mean `math.floor`?"),
        ("value: item", 1, "after `split`"),
        ("null_value: tombstone", 1, "needs a topic"),
    ];
    for (step, code, words) in cases {
        let run =
            Folder::with(&format!("{PIPE}    {step}")).run(&["check", "--deny-warnings"], b"");
        assert!(
            run.code == code && run.err.contains(words),
            "{step}: {run:?}"
        );
    }
}

#[test]
fn a_null_value_becomes_a_tombstone_if_the_file_says_so() {
    let file = |choice: &str| {
        format!(
            "name: p\nsource: {{stream: in}}\ndestinations: [{{cache: rows, value: value.after, {choice}}}]\n\
             tests: [{{name: deleted, input: {{key: k, json: {{after: null}}}}, expect: {{rows: {{tombstone: true}}}}}}]"
        )
    };
    let run = Folder::with(&file("set: {seen: 'true'}, null_value: tombstone")).run(&["test"], b"");
    assert_eq!(run.code, 0, "{run:?}");
    let run = Folder::with(&file("")).run(&["test"], b"");
    assert!(
        run.out.contains(r#""value":"null""#) && run.err.contains("null_value"),
        "{run:?}"
    );
}
