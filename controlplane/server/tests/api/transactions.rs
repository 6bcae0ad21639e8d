//! Tests who gets `transaction.use`, and that it waits for `cluster finalize`.

use felix_controlplane_client::Follower;
use felix_meta::{Catalogue, ResourceId};
use felix_model::StreamId;
use serde_json::{Value, json};

use super::common::{Answer, BOOTSTRAP, World, token};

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
async fn rules_tokens_and_the_catalogue_name_transactions_only_after_finalize() {
    let world = World::new().await;
    register(&world, &[]).await;
    register(&world, &felix_meta::FEATURES).await;
    let admin = || grants(&token(&world.plane, "acme", "p:admin"));
    assert!(admin().iter().all(|grant| !grant.contains("transaction")));
    let rule =
        json!({"subject": "p:job", "object": "transaction:new/*", "action": "transaction.use"});
    let (tenant, session) = (
        json!({"display_name": "New", "policies": [rule]}),
        json!({"principal": "p:admin", "permissions": [ALL_IDS, "stream.publish:stream:acme/*/*"]}),
    );
    let attempts = async || {
        [
            add_rule(&world, "transaction:acme/*").await,
            world.bootstrap("new/initialize", BOOTSTRAP, &tenant).await,
            world.bootstrap("acme/dev-token", BOOTSTRAP, &session).await,
        ]
    };
    for refused in attempts().await {
        assert_eq!(
            (refused.status, refused.code()),
            (409, "feature_not_enabled")
        );
    }

    let follower = Follower::start(world.api()).await.unwrap();
    let stream = ResourceId::Stream(StreamId::transactions());
    let is_placed = |catalogue: &Catalogue| catalogue.cluster().placement(&stream).is_some();
    assert!(!is_placed(&follower.current()));
    let path = "/v1/fleet/finalize";
    world.call("POST", path, &world.operator, None).await;
    assert!(admin().contains(&ALL_IDS.to_owned()));
    assert_eq!(attempts().await.map(|it| it.status), [204, 200, 200]);
    let mut changes = follower.watch();
    let placed = changes.wait_for(|catalogue| is_placed(catalogue));
    let patience = std::time::Duration::from_secs(120);
    tokio::time::timeout(patience, placed)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn kafka_rules_and_scram_credentials_wait_for_finalize() {
    let world = World::new().await;
    register(&world, &[]).await;
    register(&world, &felix_meta::FEATURES).await;
    let rule = json!({"subject": "sa:a", "object": "stream:acme/ns/s", "action": "kafka.read"});
    let key = format!("{}=", "A".repeat(43));
    let credential = json!({"salt": "c2FsdA==", "iterations": 4096, "salted_password": key});
    let path = "/v1/tenants/acme/service-accounts/a/scram/SCRAM-SHA-256";
    let attempts = async || {
        [
            world.post("/v1/tenants/acme/rbac/policies", &rule).await,
            world
                .call("PUT", path, &world.admin, Some(&credential))
                .await,
        ]
    };
    assert_eq!(attempts().await.map(|it| it.status), [409, 409]);
    world
        .call("POST", "/v1/fleet/finalize", &world.operator, None)
        .await;
    assert_eq!(attempts().await.map(|it| it.status), [204, 204]);
}

#[tokio::test]
async fn a_prefix_of_caches_waits_for_finalize() {
    let world = World::new().await;
    register(&world, &[]).await;
    register(&world, &felix_meta::FEATURES).await;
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

async fn register(world: &World, features: &[&str]) {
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
