//! The actions of Kafka ACLs allow what Kafka's operations allow, and no more.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_auth::{Action, Ask, Object, Permissions, narrow};

/// The actions that one grant allows on an object.
fn allowed(grant: &str, object: &str) -> String {
    let permissions = Permissions::compile("t", [grant.parse().unwrap()]);
    let object: Object = object.parse().unwrap();
    let resource = object.as_resource().unwrap();
    let all = Action::ALL.iter();
    let allowed = all.filter(|action| permissions.allows(**action, &resource));
    let names: Vec<_> = allowed.map(|action| action.name()).collect();
    names.join(" ")
}

#[test]
fn reading_a_topic_allows_none_of_its_groups() {
    let grant = "kafka.read:stream:t/n/s";
    let reading = "stream.subscribe kafka.read kafka.describe";
    assert_eq!(allowed(grant, "stream:t/n/s"), reading);
    assert!(!allowed(grant, "group:t/n/s/g").contains("group."));
    assert_eq!(allowed(grant, "kafka-group:t/g"), "");
}

#[test]
fn creating_a_topic_allows_nothing_else() {
    let allowed = allowed("kafka.create:stream:t/n/s*", "stream:t/n/s1");
    assert_eq!(allowed, "kafka.create");
}

#[test]
fn a_group_grant_covers_only_the_groups_that_it_names() {
    let grant = "kafka.describe:kafka-group:t/eu:1/*";
    assert_eq!(allowed(grant, "kafka-group:t/eu:1/a"), "kafka.describe");
    assert_eq!(allowed(grant, "kafka-group:t/eu:2/a"), "");
    assert_eq!(allowed(grant, "kafka-group:u/eu:1/a"), "");
}

#[test]
fn a_kafka_operation_cannot_be_narrowed_to_a_native_action() {
    let ask = Ask {
        requested: vec![Action::StreamSubscribe, Action::GroupConsume],
        ..Ask::default()
    };
    assert!(narrow(&["kafka.all:stream:t/n/s".parse().unwrap()], &ask).is_err());
}
