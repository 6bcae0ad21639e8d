//! A record over the limits of evaluation becomes a dead letter or halts the pipeline.

use crate::files::{Folder, PIPE};

const QUADRATIC: &str = "value.items.all(a, value.items.exists_one(b, a == b))";

/// One line for each count, whose `items` are that many different numbers.
fn lists(counts: &[u32]) -> Vec<u8> {
    let line = |count: &u32| format!("{{\"items\":{:?}}}\n", (0..*count).collect::<Vec<_>>());
    counts.iter().map(line).collect::<String>().into_bytes()
}

#[test]
fn the_default_limit_ends_a_quadratic_filter() {
    let run =
        Folder::with(&format!("{PIPE}    filter: {QUADRATIC}")).run(&["run"], &lists(&[20_000]));
    assert!(
        run.code == 1 && run.err.contains("cost_limit"),
        "{}",
        run.err
    );
}

#[test]
fn a_record_over_a_limit_is_not_skipped_even_by_on_error_skip() {
    let file = format!(
        "limits: {{cost: 10000}}\n{PIPE}    filter: {QUADRATIC} || true\n    value: size(value.items)\n    on_error: skip\n"
    );
    let input = [b"not JSON\n".as_slice(), &lists(&[2, 200, 3])].concat();
    let halted = Folder::with(&file).run(&["run"], &input);
    assert!(
        halted.code == 1 && halted.out == "2\n" && halted.err.contains("halted at line 3"),
        "{halted:?}"
    );

    let folder = Folder::with(&format!("{file}dead_letters: {{file: dead}}"));
    assert_eq!(folder.run(&["run"], &input).out, "2\n3\n");
    let listed = folder.run(&["dlq", "ls"], b"").out;
    assert!(
        listed.lines().count() == 1 && listed.contains("/0/3") && listed.contains("cost_limit"),
        "{listed}"
    );
}

#[test]
fn no_function_or_step_escapes_the_limits() {
    let cases = [
        ("value: value.items.map(a, value.text)", "limit"),
        ("value: value.items.map(a, a in value.items)", "cost_limit"),
        (
            "value: value.items.map(a, value.items == value.items)",
            "cost_limit",
        ),
        (
            "value: value.items.map(a, size(value.?items.value()))",
            "cost_limit",
        ),
        (
            "value: value.items.map(a, 'a'.matches(string(a)))",
            "cost_limit",
        ),
        ("value: size(lists.range(9000).distinct())", "cost_limit"),
        ("value: size(lists.range(900000))", "limit"),
        (
            "value: size(value.text.replace('x', value.text))",
            "size_limit",
        ),
        (
            "value: size(value.text.split('').join(value.text))",
            "size_limit",
        ),
        (
            "value: size(regex_replace(value.text, 'x', value.text))",
            "size_limit",
        ),
        ("split: value.items\n    value: value.text", "size_limit"),
    ];
    let input = format!(
        "{{\"text\":\"{}\",\"items\":{:?}}}",
        "x".repeat(5000),
        (0..1000).collect::<Vec<_>>()
    );
    for (steps, code) in cases {
        let run = Folder::with(&format!(
            "limits: {{cost: 200000, size: 100KiB}}\n{PIPE}    {steps}"
        ))
        .run(&["run"], input.as_bytes());
        assert!(
            run.code == 1 && run.out.is_empty() && run.err.contains(&format!("{code})")),
            "{steps}: {}",
            run.err
        );
    }
}

#[test]
fn costly_records_are_all_delivered_in_order() {
    // Together they cost more than a task evaluates at once.
    let folder = Folder::with(&format!(
        "{PIPE}    value: \"[offset, size(lists.range(200000))]\""
    ));
    let wanted: String = (1..=12).map(|line| format!("[{line},200000]\n")).collect();
    assert_eq!(folder.run(&["run"], &lists(&[0; 12])).out, wanted);
}

#[test]
fn the_deepest_expression_that_check_accepts_runs() {
    let folder = Folder::with(&format!(
        "{PIPE}    value: value{}",
        ".replace('a', 'b')".repeat(47)
    ));
    let run = folder.run(&["run"], b"\"a\"");
    assert_eq!(run.out, "\"b\"\n", "{run:?}");
}
