use serde_json::{Value, json};

use super::*;
use crate::logs::cache::upkeep::CacheUsage;

fn used(configured: (u64, u64), quotas: Value) -> Arc<TenantUse> {
    let used = TenantUse::new(
        "t".parse().unwrap(),
        configured.0,
        configured.1,
        Instant::now(),
    );
    used.set(&serde_json::from_value(quotas).unwrap());
    Arc::new(used)
}

fn by<'a>(namespace: &'a str, principal: &'a Arc<str>) -> User<'a> {
    User {
        namespace,
        principal,
    }
}

/// The scope and the name of the exceeded quota.
fn bound<T: std::fmt::Debug>(judged: Result<T, Exceeded>) -> (QuotaScope, &'static str) {
    match judged {
        Err(Exceeded::Quota { scope, bound, .. }) => (scope, bound),
        other => panic!("not over a quota: {other:?}"),
    }
}

#[test]
fn each_scope_has_its_own_rate_and_a_refused_write_is_not_charged() {
    let used = used(
        (0, 0),
        json!({
            "tenant": {"publish_bytes_per_second": 1_000_000},
            "namespaces": {"slow": {"publish_records_per_second": 1}},
            "principals": {"p:small": {"publish_bytes_per_second": 10}},
        }),
    );
    let (small, other): (Arc<str>, Arc<str>) = ("p:small".into(), "p:other".into());
    used.write(by("fast", &small), 11, 1).unwrap();
    let of_small = QuotaScope::Principal("p:small".into());
    let refused = used.write(by("slow", &small), 1, 1);
    assert_eq!(bound(refused), (of_small, "publish_bytes_per_second"));
    // The refused write was not charged to the namespace.
    used.write(by("slow", &other), 1, 1).unwrap();
    let of_slow = QuotaScope::Namespace("slow".parse().unwrap());
    let refused = used.write(by("slow", &other), 1, 1);
    assert_eq!(bound(refused), (of_slow, "publish_records_per_second"));
    used.write(by("fast", &other), 1, 1).unwrap();
    assert_eq!(used.listing().refused, 2);
}

#[test]
fn the_configured_rate_refuses_with_the_reason_tenant_quota() {
    let used = used((1, 0), json!({}));
    let principal: Arc<str> = "p".into();
    used.write(by("n", &principal), 100, 1).unwrap();
    let refused = Failure::from(used.write(by("n", &principal), 1, 1).unwrap_err());
    assert_eq!(refused.reason(), Some("tenant_quota"));
    assert!(refused.retry_after_ms() > Some(0));
}

#[test]
fn a_throttled_client_gets_a_pause_and_is_refused_only_when_far_ahead() {
    let limits = json!({"tenant": {"publish_bytes_per_second": 1_000}});
    let used = used((0, 0), limits);
    let me: Arc<str> = "p:me".into();
    assert_eq!(used.write_ahead(by("n", &me), 500, 1), Ok(0));
    let owed_ms = used.write_ahead(by("n", &me), 5_500, 1).unwrap();
    assert!((1..=5_001).contains(&owed_ms), "{owed_ms}");
    // A client that does not pause is refused, and is not charged.
    used.write(by("n", &me), 1, 1).unwrap_err();
    let more_ms = used.write_ahead(by("n", &me), 9_000_000, 1).unwrap();
    assert!(more_ms > owed_ms, "{more_ms}");
    let refused = used.write_ahead(by("n", &me), 1, 1);
    assert_eq!(bound(refused).1, "publish_bytes_per_second");
}

#[test]
fn a_rate_of_zero_refuses_every_write() {
    let used = used((0, 0), json!({"tenant": {"publish_records_per_second": 0}}));
    let principal: Arc<str> = "p".into();
    let refused = Failure::from(used.write(by("n", &principal), 1, 1).unwrap_err());
    assert_eq!(refused.reason(), Some("quota_exceeded"));
}

#[test]
fn a_new_quota_counts_subscriptions_and_connections_that_are_already_open() {
    let used = used((0, 0), json!({}));
    let (alice, bob): (Arc<str>, Arc<str>) = ("p:alice".into(), "p:bob".into());
    let first = used.open_reader(by("n", &alice)).unwrap();
    let mut connection = used.enter().unwrap();
    connection.speaks_for(&alice).unwrap();
    connection.speaks_for(&alice).unwrap();
    let limits = json!({
        "tenant": {"subscriptions": 2},
        "principals": {"p:alice": {"subscriptions": 1, "connections": 1}},
    });
    used.set(&serde_json::from_value(limits).unwrap());
    let of_alice = QuotaScope::Principal("p:alice".into());
    let refused = used.open_reader(by("n", &alice));
    assert_eq!(bound(refused), (of_alice.clone(), "subscriptions"));
    let second = used.open_reader(by("n", &bob)).unwrap();
    assert_eq!(
        bound(used.open_reader(by("n", &bob))),
        (QuotaScope::Tenant, "subscriptions")
    );
    let mut another = used.enter().unwrap();
    assert_eq!(bound(another.speaks_for(&alice)), (of_alice, "connections"));
    another.speaks_for(&bob).unwrap();
    drop((first, connection));
    another.speaks_for(&alice).unwrap();
    used.open_reader(by("n", &alice)).unwrap();
    drop((second, another));
    let listed = used.listing();
    assert_eq!(
        (listed.all.connections, listed.all.subscriptions),
        (Some(0), 0)
    );
    // A principal with no usage and no quotas is dropped.
    let names: Vec<_> = listed
        .principals
        .iter()
        .map(|one| one.name.clone())
        .collect();
    assert_eq!(names, [Some("p:alice".to_owned())]);
}

#[test]
fn the_cache_quota_counts_writes_since_the_last_measurement_and_allows_deletes() {
    let used = used((0, 0), json!({"namespaces": {"n": {"cache_bytes": 100}}}));
    let principal: Arc<str> = "p".into();
    used.write_to_cache(by("n", &principal), 60, 60).unwrap();
    let refused = used.write_to_cache(by("n", &principal), 60, 60);
    let of_n = QuotaScope::Namespace("n".parse().unwrap());
    assert_eq!(bound(refused), (of_n, "cache_bytes"));
    used.write_to_cache(by("n", &principal), 3, 0).unwrap();
    used.write_to_cache(by("other", &principal), 600, 600)
        .unwrap();
    // The next measurement accounts for overwritten and deleted entries.
    used.measured(
        [(
            "n".to_owned(),
            CacheUsage {
                bytes: 10,
                counters: 0,
            },
        )]
        .into_iter(),
    );
    used.write_to_cache(by("n", &principal), 60, 60).unwrap();
}

#[test]
fn writes_to_several_namespaces_are_charged_all_or_none() {
    let used = used(
        (0, 0),
        json!({"namespaces": {
            "open": {"publish_records_per_second": 1},
            "shut": {"publish_records_per_second": 0},
        }}),
    );
    let me: Arc<str> = "p".into();
    let cost = Cost {
        records: 1_000,
        ..Cost::default()
    };
    let write = |names: &[&'static str]| {
        let costs = || names.iter().map(|name| (*name, cost)).collect();
        used.write_together(&me, costs, Purpose::Start, |_| true)
    };
    assert_eq!(write(&["open", "shut"]).unwrap_err().refills_in_ms(), None);
    assert!(write(&["open"]).unwrap() > 0);
    assert!(write(&["open"]).unwrap_err().refills_in_ms().is_some());
}

#[test]
fn the_reserve_of_the_rates_is_bounded_and_closed_to_new_work() {
    let used = used((0, 0), json!({"tenant": {"publish_records_per_second": 0}}));
    assert!(!used.write_from_reserve(1, 1, Purpose::Start));
    assert!(used.write_from_reserve(1, 1 << 40, Purpose::Free));
    assert!(!used.write_from_reserve(1, 1, Purpose::Finish));
}

#[test]
fn each_storage_reserve_is_bounded_and_finished_work_leaves_room_to_delete() {
    const MIB: u64 = 1 << 20;
    let used = used((0, 0), json!({"tenant": {"storage_bytes": 8 * MIB}}));
    let accepted = [Purpose::Start, Purpose::Finish, Purpose::Free].map(|purpose| {
        let writes = (0..100).map(|_| used.store("n", purpose, || MIB));
        writes.flatten().count()
    });
    assert_eq!(accepted, [8, 2, 2]);
    assert!(!used.has_room_to_finish("n"));
}
