//! `split` makes one record of each item of a list. The simulator tests its delivery under faults.

use crate::files::{Folder, PIPE};

#[test]
fn each_item_becomes_a_record_and_keeps_its_bytes() {
    let input = br#"{"id":7,"lines":[{"z":1.10,"a":100000000000000000001},{"z":0},{"z":2}]}
        {"id":8,"lines":[]}"#;
    let folder = Folder::with(&format!(
        "{PIPE}    split: value.lines\n    filter: item.z > 0\n    set: {{order: value.id, line: index}}"
    ));
    let wanted = "{\"z\":1.10,\"a\":100000000000000000001,\"order\":7,\"line\":0}\n{\"z\":2,\"order\":7,\"line\":2}\n";
    assert_eq!(folder.run(&["run"], input).out, wanted);
}

#[test]
fn a_filter_that_reads_no_item_runs_before_the_split() {
    let folder = Folder::with(&format!(
        "{PIPE}    filter: has(value.l)\n    split: value.l"
    ));
    let run = folder.run(&["run"], b"{}\n{\"l\":[1,2]}");
    assert_eq!((run.code, run.out.as_str()), (0, "1\n2\n"));
}

#[test]
fn one_faulty_item_makes_one_dead_letter_and_sends_no_part() {
    let folder = Folder::with(&format!(
        "{PIPE}    split: value.l\n    value: item.n\ndead_letters: {{file: dead}}"
    ));
    let run = folder.run(
        &["run"],
        b"{\"l\":[{\"n\":1},{},{}]}\n{\"l\":null}\n{\"l\":[{\"n\":2}]}",
    );
    assert_eq!(run.out, "2\n");
    let listed = folder.run(&["dlq", "ls"], b"").out;
    assert!(
        listed.lines().count() == 2 && listed.contains("must be a list"),
        "{listed}"
    );
}

#[test]
fn test_and_explain_show_every_part() {
    let prices: Vec<String> = (0..20).map(|n| format!("'{n}': {}", n * 2)).collect();
    let parts: Vec<String> = (0..20).map(|n| format!("{{json: {}}}", n * 2)).collect();
    let folder = Folder::with(&format!(
        "name: p\nsource: {{stream: in}}\ndestinations: [{{stream: out, split: value, value: \"cache('prices', item)\"}}]\ntests:\n\
         - {{name: lookups, input: {{json: {:?}}}, caches: {{prices: {{{}}}}}, expect_parts: {{out: [{}]}}}}\n\
         - {{name: tombstone, input: {{key: k}}, expect: {{out: {{key: k, tombstone: true}}}}}}\n\
         - {{name: too few, input: {{json: [1, 2]}}, expect: {{out: {{}}}}}}\n",
        (0..20).collect::<Vec<_>>(),
        prices.join(", "),
        parts.join(", "),
    ));
    let run = folder.run(&["test"], b"");
    assert!(
        run.out.contains("FAILED too few") && run.out.contains("2 passed, 1 failed"),
        "{run:?}"
    );
    folder.write("record", "json: [1, 2]");
    let run = folder.run(&["explain", "-f", "record"], b"");
    assert!(
        run.out
            .contains("item 1, value: cache('prices', item) => null"),
        "{run:?}"
    );
}

#[test]
fn effectively_once_refuses_a_split_that_can_change_between_attempts() {
    let file = "name: p\ndelivery: effectively_once\nsource: {stream: in}\n\
        destinations: [{stream: out, split: \"cache('lists', key)\"}]";
    let run = Folder::with(file).run(&["check"], b"");
    assert!(
        run.code == 1 && run.err.contains("a `split` that is the same"),
        "{run:?}"
    );
}
