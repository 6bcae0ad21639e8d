//! A broker learns which streams changed without looking at the others.

use felix_meta::{Event, QuotaScope};

use super::*;

#[test]
fn only_streams_that_were_created_changed_moved_or_deleted_are_named() {
    let mut world = World::new(3);
    for name in ["idle", "changed", "deleted"] {
        world.create(name, 1, 1).unwrap();
    }
    world.create("moved", 3, 3).unwrap();
    let before = world.0.clone();
    world.create("created", 1, 1).unwrap();
    world.replicate("changed", 3).unwrap();
    let id = StreamId::new("t", "ns", "deleted").unwrap();
    let delete = Command::DeleteStream(id.tenant, id.namespace, id.stream);
    world.run(&delete).unwrap();
    let expected = ["created", "changed", "deleted"].map(resource);
    assert_eq!(
        world.0.changed_since(&before),
        Some(expected.iter().collect())
    );

    let before = world.0.clone();
    world.down(1);
    let changed = world.0.changed_since(&before).unwrap();
    assert!(changed.contains(&resource("moved")) && !changed.contains(&resource("idle")));
}

#[test]
fn anything_may_have_changed_after_a_snapshot_a_quota_or_thousands_of_changes() {
    let mut world = World::new(0);
    let before = world.0.clone();
    let snapshot: Catalogue = serde_json::from_value(serde_json::json!(before)).unwrap();
    assert_eq!(snapshot, before);
    assert_eq!(snapshot.changed_since(&before), None);

    let mut limited = before.clone();
    limited.apply(&Event::QuotaRemoved {
        tenant_id: "t".parse().unwrap(),
        scope: QuotaScope::Namespace("ns".parse().unwrap()),
    });
    assert_eq!(limited.changed_since(&before), None);

    for number in 0..4_200 {
        world.create(&format!("s{number}"), 1, 1).unwrap();
    }
    assert_eq!(world.0.changed_since(&before), None);
}
