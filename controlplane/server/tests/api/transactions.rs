//! Tests who gets `transaction.use`, and which rules wait for `cluster finalize`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::common::{Answer, BOOTSTRAP, World};

const ALL_IDS: &str = "transaction.use:transaction:acme/*";

#[tokio::test]
async fn an_administrator_has_every_id_of_the_tenant_and_can_grant_some() {
    let world = World::new().await;
    assert!(grants(&world.admin).contains(&ALL_IDS.to_owned()));
    let rule = ("transaction.use", "transaction:acme/jobs/eu:1-*");
    let job = world.token_with("p:job", &[rule]).await;
    assert_eq!(grants(&job), [format!("{}:{}", rule.0, rule.1)]);
    assert_eq!(add_rule(&world, "transaction:ops/*").await.status, 403);
    assert_eq!(add_rule(&world, "transaction:acme").await.status, 400);
}

#[tokio::test]
async fn a_prefix_of_caches_waits_for_finalize() {
    let world = World::new().await;
    let mut last_release = felix_meta::features();
    last_release.remove(felix_meta::SAFE_DEFAULTS);
    register(&world, last_release).await;
    register(&world, felix_meta::features()).await;
    let rule = json!({"subject": "p:a", "object": "cache:acme/ns/doc-*", "action": "cache.read"});
    let session =
        json!({"principal": "p:admin", "permissions": ["cache.read:cache:acme/ns/doc-*"]});
    let attempts = async || {
        [
            world.post("/v1/tenants/acme/rbac/policies", &rule).await,
            world.bootstrap("acme/dev-token", BOOTSTRAP, &session).await,
        ]
    };
    assert_eq!(attempts().await.map(|it| it.status), [409, 409]);
    world
        .call("POST", "/v1/fleet/finalize", &world.operator, None)
        .await;
    assert_eq!(attempts().await.map(|it| it.status), [204, 200]);
}

async fn add_rule(world: &World, object: &str) -> Answer {
    let rule = json!({"subject": "p:job", "object": object, "action": "transaction.use"});
    world.post("/v1/tenants/acme/rbac/policies", &rule).await
}

async fn register(world: &World, features: BTreeSet<String>) {
    let body = json!({
        "node_id": "b1", "client_addr": "b:5000", "advertise_addr": "b:5001",
        "disk_id": "disk-1", "fingerprint": "1".repeat(64), "features": features,
    });
    let answer = world.call("POST", "/v1/nodes", &world.operator, Some(&body));
    assert_eq!(answer.await.status, 200);
}

fn grants(token: &str) -> Vec<String> {
    let claims: Value = felix_auth::unverified_claims(token).unwrap();
    serde_json::from_value(claims["perms"].clone()).unwrap()
}
