//! `stream.subscribe` shows a stream's groups and changes none, except in a token that is not exact.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_auth::{
    Action, Audience, Claims, KeySet, Permissions, Resource, SigningKey, mint, verify,
};
use felix_model::{TenantId, TimeMs};

const GROUP: Resource<'static> = Resource::Group {
    tenant: "t",
    namespace: "n",
    stream: "s0",
    group: "g",
};

/// Mints and verifies a token with these actions on each of a number of streams.
fn minted(actions: &[&str], streams: usize) -> Permissions {
    let grants = (0..streams).flat_map(|number| {
        let grant = move |action| format!("{action}:stream:t/n/s{number}").parse().unwrap();
        actions.iter().map(grant)
    });
    let tenant: TenantId = "t".parse().unwrap();
    let now = TimeMs(1_000_000);
    let claims = Claims::new(
        tenant.clone(),
        "p".into(),
        Audience::Broker,
        (now, 60),
        grants.collect(),
    );
    let key = SigningKey::generate().unwrap();
    let token = mint(&key, &claims).unwrap();
    let keys = KeySet::new([key.public()]);
    let principal = verify(&token, &tenant, Audience::Broker, &keys, now).unwrap();
    Permissions::clone(&principal.permissions)
}

#[test]
fn a_reader_sees_groups_but_does_not_consume() {
    let reader = minted(&["stream.subscribe"], 1);
    assert!(reader.allows_seeing_group(&GROUP));
    assert!(!reader.allows(Action::GroupConsume, &GROUP));
}

#[test]
fn a_token_of_an_older_release_still_consumes() {
    let old = Permissions::compile_token("t", ["stream.subscribe:stream:t/n/*"], false);
    assert!(old.allows(Action::GroupConsume, &GROUP));
}

#[test]
fn migrated_rules_fit_a_token_if_the_old_ones_did() {
    let worker = minted(&["stream.subscribe", "group.consume"], 300);
    assert_eq!(worker.grants().len(), 600);
}
