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
