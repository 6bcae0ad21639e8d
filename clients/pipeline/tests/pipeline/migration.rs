//! Converting StreamForge files.

use felix_pipeline::migrate::migrate;

use crate::files::Folder;

const BASE: &str = "appid: app\nbootstrap: a:9092\ntarget_broker: b:9092\ninput: orders\n";

pub(crate) const ROUTING: &str = r#"appid: app
bootstrap: a:9092
input: orders
routing:
  destinations:
    - output: big
      filter: "AND:/total,>,100:NOT:KEY_PREFIX:test-:ARRAY_ANY:/items,/sku,==,a"
      transform: "CONSTRUCT:id=/id:mail=/user/e-mail"
      key_transform: "order-{/id}"
      headers: {origin: eu}
      header_transforms: [{header: user, operation: "FROM:/user/e-mail"}, {header: token, operation: REMOVE}]
    - output: paid
      filter: "and($state == 'paid', not(starts_with('/user/e-mail', 'x')), exists('/id'))"
      transform: "construct(name=uppercase($state))"
"#;

#[test]
fn the_four_delivery_configurations_become_profiles_that_lose_nothing() {
    let cases = [
        ("", "delivery: at_least_once"),
        (
            "commit_strategy: {manual_commit: true, commit_mode: sync}\nretry: {max_attempts: 3}\n\
             performance: {processing_mode: legacy_batch, producer_delivery_mode: acknowledged}\n\
             dlq: {enabled: true, topic: dead, max_dlq_retries: 3}",
            "topic: \"dead\"",
        ),
        (
            "performance: {processing_mode: partition_ordered}",
            "delivery: ordered_at_least_once",
        ),
        (
            "commit_strategy: {manual_commit: false}\nretry: {max_attempts: 1}\ndlq: {enabled: false}\n\
             performance: {producer_delivery_mode: queued, producer_max_in_flight: 500}",
            "max_in_flight: 500",
        ),
    ];
    for (settings, line) in cases {
        let migrated = migrate(&format!("{BASE}output: copy\n{settings}")).unwrap();
        assert!(
            migrated.is_complete && migrated.yaml.contains(line),
            "{}{:?}",
            migrated.yaml,
            migrated.notes
        );
        assert!(
            !migrated.notes.concat().contains("not carried over"),
            "{:?}",
            migrated.notes
        );
    }
}

#[test]
fn converted_expressions_select_and_shape_records() {
    let tests = r#"
tests:
  - name: both
    input: {key: k, headers: [[token, t]], json: {id: 7, total: 100.5, state: paid, user: {e-mail: a@b}, items: [{sku: a}]}}
    expect:
      big: {key: order-7, value: '{"id":7,"mail":"a@b"}', headers: [[origin, eu], [user, a@b]]}
      paid: {json: {name: PAID}}
  - name: fields are missing
    input: {json: {}}
"#;
    let migrated = migrate(ROUTING).unwrap();
    let run = Folder::with(&(migrated.yaml + tests)).run(&["test"], b"");
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn a_step_that_cannot_be_converted_keeps_the_pipeline_from_running() {
    let old = format!(
        "{BASE}output: copy\ntransform: 'HASH:MD5,/mail'\nmax_atempts: 3\n\
        security: {{protocol: SASL_SSL, sasl: {{mechanism: PLAIN, username: u, password: hunter2}}}}"
    );
    let run = Folder::with(&old).run(&["migrate"], b"");
    assert_eq!(run.code, 1);
    assert!(
        run.err.contains("not carried over: transform")
            && run.err.contains("not carried over: max_atempts"),
        "{run:?}"
    );
    assert!(!format!("{run:?}").contains("hunter2"));
    assert_eq!(Folder::with(&run.out).run(&["check"], b"").code, 1);
}

/// Converts these destinations, runs the tests on the result, and returns the notes.
fn notes_after_testing(destinations: &str, tests: &str) -> String {
    let old = format!("{BASE}routing:\n  path: /kind\n  destinations:\n{destinations}");
    let converted = Folder::with(&old).run(&["migrate"], b"");
    assert_eq!(converted.code, 0, "{converted:?}");
    let run = Folder::with(&format!("{}tests:\n{tests}", converted.out)).run(&["test"], b"");
    assert_eq!(run.code, 0, "{}{run:?}", converted.out);
    converted.err
}

#[test]
fn a_catch_all_gets_every_record() {
    let notes = notes_after_testing(
        "  - {output: seven, match_value: '7'}\n  - {output: all, match_value: '*'}",
        "- {name: text, input: {json: {kind: '7'}}, expect: {seven: {}, all: {}}}\n\
         - {name: number, input: {json: {kind: 7}}, expect: {seven: {}, all: {}}}\n\
         - {name: other, input: {json: {}}, expect: {all: {}}}",
    );
    assert!(notes.contains("`*` gets every record"), "{notes}");
}

#[test]
fn construct_leaves_out_a_missing_field() {
    let wanted = r#"{value: '{"z":1.10,"none":null}'}"#;
    notes_after_testing(
        "  - {output: colon, transform: 'CONSTRUCT:z=/z:gone=/user/name:first=/l/0:none=/user'}\n  \
         - {output: call, transform: \"construct(z=$z, gone='/user/name', none=$user)\"}",
        &format!(
            r#"- {{name: t, input: {{value: '{{"user":null,"z":1.10,"l":[]}}'}}, expect: {{colon: {wanted}, call: {wanted}}}}}"#
        ),
    );
}

#[test]
fn a_filter_that_meets_null_leaves_the_record_out() {
    let filters = [
        ("/a,>,1", "2"),
        ("/a/b,==,1", "{b: 1}"),
        ("REGEX:/a,^x", "x"),
        ("ARRAY_ANY:/a,/n,>,1", "[{n: null}, {n: 2}]"),
        ("ARRAY_CONTAINS:/a,x", "[x]"),
        ("ARRAY_LENGTH:/a,>,0", "[x]"),
        ("EXISTS:/a/b", "{b: 1}"),
        ("$a >= 1", "1.5"),
        ("$a >= $a", "2"),
        ("starts_with('/a', 'x')", "x"),
        ("is_not_empty($a)", "x"),
        ("is_not_null('/a')", "x"),
        ("length('/a') > 0", "x"),
        ("contains(trim($a), '/x')", "/x"),
    ];
    for (filter, passing) in filters {
        notes_after_testing(
            &format!("  - {{output: out, filter: \"{filter}\"}}"),
            &format!(
                "- {{name: is null, input: {{json: {{a: null}}}}}}\n- {{name: missing, input: {{json: {{}}}}}}\n\
                 - {{name: passes, input: {{json: {{a: {passing}}}}}, expect: {{out: {{}}}}}}"
            ),
        );
    }
}

#[test]
fn arithmetic_lists_hashed_keys_and_partitions_convert_with_their_differences() {
    let notes = notes_after_testing(
        "  - {output: taxed, transform: 'ARITHMETIC:MUL,/price,1.5', partition: /id}\n  \
         - {output: skus, transform: 'ARRAY_MAP:/items,/sku', key_transform: 'HASH:SHA256,/id'}",
        "- name: t\n  input: {json: {id: a, price: 3, items: [{sku: x}, {sku: z}]}}\n  expect:\n    taxed: {json: 4.5}\n    \
         skus: {json: [x, z], key: ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb}",
    );
    for key in [
        "0.transform",
        "0.partition",
        "1.transform",
        "1.key_transform",
    ] {
        assert!(
            notes.contains(&format!("routing.destinations.{key}: ")),
            "{notes}"
        );
    }
}

#[test]
fn a_misspelt_choice_keeps_the_pipeline_from_running() {
    let cases = [
        (
            "performance: {processing_mode: partition_orderd}",
            "partition_ordered",
        ),
        ("offset: earlist", "earliest"),
        ("security: {protocol: SASL_SLL}", "SASL_SSL"),
        ("error_policy: skip_and_lgo", "skip_and_log"),
    ];
    for (setting, meant) in cases {
        let run = Folder::with(&format!("{BASE}output: copy\n{setting}")).run(&["migrate"], b"");
        assert!(
            run.code == 1 && run.err.contains(&format!("did you mean `{meant}`")),
            "{run:?}"
        );
    }
}
