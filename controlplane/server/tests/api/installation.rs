//! Tests the system tenant: its operators, and the sessions of brokers.

use felix_auth::claimed_tenant;
use felix_meta::http::InitializeSpec;
use felix_meta::installation::{ADMIN_ROLE, TENANT};
use felix_meta::{Command, Policy};
use serde_json::{Value, json};

use super::common::{Answer, World, tenant, token};

const ACCOUNTS: &str = "/v1/tenants/felix-system/service-accounts";

#[tokio::test]
async fn an_administrator_cannot_put_rights_on_the_cluster_into_an_applications_tenant() {
    let world = with_installation().await;
    let key = operator(&world, "admin", ADMIN_ROLE).await;
    let rule = json!({"subject": "sa:app", "object": "cluster:*", "action": "node.view"});
    let grouping = json!({"user": "sa:app", "role": "role:operator"});
    for (kind, body) in [("policies", &rule), ("groupings", &grouping)] {
        for (tenant, status) in [("acme", 403), (TENANT, 204)] {
            let path = format!("/v1/tenants/{tenant}/rbac/{kind}");
            let token = exchange(&world, tenant, &key).await;
            let answer = world.call("POST", &path, &token, Some(body)).await;
            assert_eq!(answer.status, status, "{path}: {answer:?}");
            assert_eq!(answer.body.to_string().contains(TENANT), status == 403);
        }
    }
}

#[tokio::test]
async fn removing_an_operator_revokes_the_tokens_for_other_tenants_also_at_brokers() {
    let world = with_installation().await;
    let key = operator(&world, "ada", ADMIN_ROLE).await;
    let visiting = exchange(&world, "acme", &key).await;
    let list = || world.call("GET", "/v1/tenants/acme/namespaces", &visiting, None);
    assert_eq!(list().await.status, 200);
    let removed = as_root(&world, "DELETE", &format!("{ACCOUNTS}/ada"), None).await;
    assert_eq!(removed.status, 204);
    assert_eq!(list().await.code(), "revoked");
    let of_brokers = world.api().catalogue().await.unwrap().catalogue;
    let revocations = &of_brokers.tenant("acme").unwrap().revocations;
    assert!(revocations.iter().any(|one| one.id == "operator:sa:ada"));
}

#[tokio::test]
async fn only_an_administrator_gets_rights_inside_a_tenant_and_a_tenants_key_gets_none_outside() {
    let world = with_installation().await;
    let key = operator(&world, "ada", "role:operator").await;
    let visiting = exchange(&world, "acme", &key).await;
    for (path, status) in [("/v1/nodes", 200), ("/v1/tenants/acme/signing-keys", 403)] {
        let answer = world.call("GET", path, &visiting, None).await;
        assert_eq!(answer.status, status, "{path}");
    }
    let accounts = "/v1/tenants/acme/service-accounts";
    world.post(accounts, &json!({"name": "ada"})).await;
    let key = world
        .post(&format!("{accounts}/ada/keys"), &json!({}))
        .await;
    let key = key.body["key"].as_str().unwrap();
    let path = "/v1/tenants/felix-system/token/exchange";
    for key in [key, &key.replace("acme", TENANT)] {
        assert_eq!(world.call("POST", path, key, None).await.status, 403);
    }
}

#[tokio::test]
async fn not_even_an_administrator_stops_every_broker_or_locks_every_administrator_out() {
    let world = with_installation().await;
    let everything = json!({"kind": "tenant", "id": TENANT});
    let (rules, roles) = (
        "/v1/tenants/felix-system/rbac/policies",
        "/v1/tenants/felix-system/rbac/groupings",
    );
    let rule =
        |subject| Some(json!({"subject": subject, "object": "cluster:*", "action": "node.view"}));
    let role = |user, role| Some(json!({"user": user, "role": role}));
    for (method, path, body, status) in [
        ("DELETE", rules, rule(ADMIN_ROLE), 403),
        ("DELETE", rules, rule("node:one"), 403),
        ("DELETE", roles, role(ADMIN_ROLE, "role:tenant-admin"), 403),
        ("DELETE", roles, role("sa:member-1", ADMIN_ROLE), 403),
        (
            "PATCH",
            &format!("{ACCOUNTS}/member-1"),
            Some(json!({"disabled": true})),
            403,
        ),
        ("DELETE", "/v1/tenants/felix-system", None, 409),
        (
            "POST",
            "/v1/tenants/felix-system/revocations",
            Some(everything),
            409,
        ),
        ("POST", ACCOUNTS, Some(json!({"name": "member-9"})), 403),
        ("POST", ACCOUNTS, Some(json!({"name": "join-x"})), 403),
        ("DELETE", &format!("{ACCOUNTS}/member-1"), None, 403),
    ] {
        let answer = as_root(&world, method, path, body).await;
        assert_eq!(answer.status, status, "{path}: {answer:?}");
    }
}

#[tokio::test]
async fn a_brokers_session_moves_once_and_outlives_its_old_tenant() {
    let world = World::new().await;
    let credential = || world.call("POST", "/v1/nodes/b1/credential", &world.operator, None);
    let (held, copied) = (credential().await, credential().await);
    let refresh = async |credential: &Answer| {
        let body = json!({"refresh_token": credential.body["refresh_token"]});
        let path = "/v1/tenants/ops/token/refresh";
        world.call("POST", path, "", Some(&body)).await
    };
    let tenant_of = |answer: &Answer| claimed_tenant(answer.body["felix_token"].as_str().unwrap());
    world.plane.installation().create().await.unwrap();
    let held = refresh(&held).await;
    assert_eq!(tenant_of(&held).unwrap(), tenant("ops"));

    for (object, action) in [("cluster:*", "node.view"), ("node:b1", "node.manage")] {
        let rule = Policy {
            subject: "node:b1".into(),
            object: object.into(),
            action: action.into(),
        };
        let command = Command::AddPolicy(tenant(TENANT), rule);
        world.plane.authority().submit(command).await.unwrap();
    }
    let held = refresh(&held).await;
    assert_eq!(tenant_of(&held).unwrap(), tenant(TENANT));
    assert_eq!(refresh(&copied).await.status, 403);
    let removal = Command::DeleteTenant(tenant("ops"));
    world.plane.authority().submit(removal).await.unwrap();
    assert_eq!(tenant_of(&refresh(&held).await).unwrap(), tenant(TENANT));
}

#[tokio::test]
async fn an_applications_tenant_with_the_reserved_id_never_becomes_the_installation() {
    let world = World::new().await;
    let (id, spec) = (tenant(TENANT), InitializeSpec::default());
    world.plane.initialize(&id, spec).await.unwrap();
    let refused = world.plane.installation().create().await.unwrap_err();
    assert!(refused.message.contains("an application uses the tenant"));
    assert!(world.plane.authority().catalogue().installation().is_none());
}

/// Starts a control plane with the usual tenants, one named `other`, and the system tenant, which `p:root` administers.
pub(crate) async fn with_installation() -> World {
    let world = World::new().await;
    let spec = InitializeSpec {
        initial_admin_principals: vec!["p:admin".into()],
        ..InitializeSpec::default()
    };
    world
        .plane
        .initialize(&tenant("other"), spec)
        .await
        .unwrap();
    world.plane.installation().create().await.unwrap();
    let grouping = felix_meta::Grouping {
        user: "p:root".into(),
        role: ADMIN_ROLE.into(),
    };
    let command = Command::AddGrouping(tenant(TENANT), grouping);
    world.plane.authority().submit(command).await.unwrap();
    world
}

/// Creates an account with a role in the system tenant, and returns its key.
pub(crate) async fn operator(world: &World, name: &str, role: &str) -> String {
    as_root(world, "POST", ACCOUNTS, Some(json!({"name": name}))).await;
    let grouping = json!({"user": format!("sa:{name}"), "role": role});
    let path = "/v1/tenants/felix-system/rbac/groupings";
    let given = as_root(world, "POST", path, Some(grouping)).await;
    assert_eq!(given.status, 204, "{given:?}");
    let key = as_root(world, "POST", &format!("{ACCOUNTS}/{name}/keys"), None).await;
    key.body["key"].as_str().unwrap().to_owned()
}

/// Exchanges a key for a token for the control plane.
pub(crate) async fn exchange(world: &World, tenant: &str, key: &str) -> String {
    let path = format!("/v1/tenants/{tenant}/token/exchange");
    let body = json!({"audience": "felix-controlplane"});
    let answer = world.call("POST", &path, key, Some(&body)).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body["felix_token"].as_str().unwrap().to_owned()
}

async fn as_root(world: &World, method: &str, path: &str, body: Option<Value>) -> Answer {
    let root = token(&world.plane, TENANT, "p:root");
    world.call(method, path, &root, body.as_ref()).await
}
