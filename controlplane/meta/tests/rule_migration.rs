//! The migration keeps every role's right to consume, except the built-in viewer's.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_meta::{Catalogue, Command, Decision, Policy, RuleMigration, TenantRecord};
use felix_model::{TenantId, TimeMs};

const VIEWER: [[&str; 3]; 2] = [
    ["role:viewer", "stream:t/*/*", "stream.subscribe"],
    ["role:viewer", "cache:t/*/*", "cache.read"],
];
const READER: [&str; 3] = ["role:reader", "stream:t/n/s", "stream.subscribe"];

fn tenant() -> TenantId {
    "t".parse().unwrap()
}

fn run(state: &mut Catalogue, command: &Command) {
    if let Decision::Change(event) = state.decide(command).unwrap() {
        state.apply(&event);
    }
}

fn add(state: &mut Catalogue, [subject, object, action]: [&str; 3]) {
    let rule = Policy {
        subject: subject.into(),
        object: object.into(),
        action: action.into(),
    };
    run(state, &Command::AddPolicy(tenant(), rule));
}

fn with_rules(rules: impl IntoIterator<Item = [&'static str; 3]>) -> Catalogue {
    let mut state = Catalogue::default();
    let record = TenantRecord {
        tenant_id: tenant(),
        display_name: "t".into(),
    };
    run(&mut state, &Command::CreateTenant(record));
    for rule in rules {
        add(&mut state, rule);
    }
    state
}

/// Migrates the tenant, and returns the subjects that may consume.
fn migrate(state: &mut Catalogue) -> Vec<String> {
    let implied = state.tenant("t").unwrap().implied_rules();
    let steps = implied.into_iter().map(RuleMigration::Add);
    for step in steps.chain([RuleMigration::End(TimeMs(1))]) {
        run(state, &Command::MigrateRules(tenant(), step));
    }
    let rules = state.tenant("t").unwrap().policies.iter();
    let rules = rules.filter(|rule| rule.action == "group.consume");
    rules.map(|rule| rule.subject.clone()).collect()
}

#[test]
fn only_an_unchanged_viewer_stops_consuming() {
    let mut state = with_rules(VIEWER.into_iter().chain([READER]));
    assert_eq!(migrate(&mut state), ["role:reader"]);
    let more = ["role:viewer", "stream:t/n/s", "stream.publish"];
    let mut state = with_rules(VIEWER.into_iter().chain([more]));
    assert_eq!(migrate(&mut state), ["role:viewer"]);
}

#[test]
fn a_later_rule_is_not_migrated_even_after_a_snapshot() {
    let mut state = with_rules([]);
    migrate(&mut state);
    add(&mut state, READER);
    let mut state = serde_json::from_value(serde_json::to_value(state).unwrap()).unwrap();
    assert!(migrate(&mut state).is_empty());
}
