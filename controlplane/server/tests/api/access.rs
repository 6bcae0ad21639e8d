//! Calls every route with every kind of credential, and compares the results with `access.txt`.

use std::collections::BTreeSet;

use felix_meta::http::DevTokenSpec;
use felix_meta::installation::TENANT;
use serde_json::{Value, json};

use super::common::{World, tenant, token};
use super::installation::{exchange, operator, with_installation};

const TABLE: &str = include_str!("access.txt");

/// Returns the credentials that may call a route whose access column in `access.txt` is `who`. `visitor` is the
/// cluster's administrator with a token for `acme`.
fn admitted(who: &str) -> Vec<&'static str> {
    let names = match who {
        "nobody" => "",
        "tenant-and-cluster" => "visitor",
        "user" => "tenant-admin visitor application",
        "tenant" => "tenant-admin visitor",
        "sessions" => "tenant-admin visitor admin",
        "quotas" => "tenant-admin visitor admin operator",
        "administer" => "visitor admin",
        "backup" => "visitor admin backup",
        "operate" => "visitor admin operator",
        "broker" => "visitor admin operator broker",
        "view" => "visitor admin operator broker other-broker backup viewer",
        "signed-in" => {
            "visitor admin operator broker other-broker backup viewer tenant-admin other-tenant application for-brokers"
        }
        _ => panic!("`{who}` is not an access class in access.txt"),
    };
    names.split_whitespace().collect()
}

#[tokio::test]
async fn every_route_has_a_row() {
    let world = World::new().await;
    let document = world.call("GET", "/v1/openapi.json", "", None).await.body;
    let mut served = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys();
        served.extend(methods.map(|method| (method.to_uppercase(), path.as_str())));
    }
    let route = |row: Row| (row.method.to_owned(), row.path.split('?').next().unwrap());
    let listed: BTreeSet<_> = rows().map(route).collect();
    let differing: Vec<_> = served.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "{differing:?}");
}

#[tokio::test]
async fn every_route_admits_only_the_credentials_of_its_row() {
    let world = with_installation().await;
    let admin_key = operator(&world, "admin", "role:cluster-admin").await;
    let (mut credentials, mut wrong) = (credentials(&world, &admin_key).await, Vec::new());
    // Logins come last, because their failures slow down every later one. The route that replaces the key comes after
    // them.
    let mut rows: Vec<Row> = rows().collect();
    rows.sort_by_key(|row| {
        (
            row.path.ends_with("/emergency"),
            row.path.contains("/token/"),
        )
    });
    for row in rows {
        let is_deletion = row.path == "/v1/tenants/{tenant_id}";
        let fill = |part: &'static str| match part {
            "{tenant_id}" if !is_deletion => "acme",
            "{namespace}" if !row.path.ends_with("}/namespaces/{namespace}") => "ns",
            "{shard}" | "{member}" => "0",
            part if part.starts_with('{') => "x",
            part => part,
        };
        let path = row.path.split('/').map(fill).collect::<Vec<_>>().join("/");
        if path.ends_with("/emergency") {
            // Replacing the key invalidates the tenant's tokens, so only one admitted credential can be tried.
            credentials.retain(|(name, _)| *name != "tenant-admin");
            credentials.sort_by_key(|(name, _)| *name == "visitor");
        }
        for (name, bearer) in &credentials {
            let answer = world
                .call(row.method, &path, bearer, row.body.as_ref())
                .await;
            let expected = row.who == "anyone" || admitted(row.who).contains(name);
            if expected == matches!(answer.status, 401 | 403) || answer.status >= 500 {
                wrong.push(format!("{} {path} as {name}: {answer:?}", row.method));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn no_token_opens_the_bootstrap_listener_and_the_metrics_listener_only_reads() {
    let world = with_installation().await;
    let admin_key = operator(&world, "admin", "role:cluster-admin").await;
    let routes = |source: &'static str| -> Vec<&str> {
        let calls = source.split(".route(").skip(1);
        calls.map(|call| call.split('"').nth(1).unwrap()).collect()
    };
    let for_anyone = routes(include_str!("../../src/http/status.rs"));
    assert_eq!(for_anyone, ["/live", "/ready", "/metrics"]);
    for (name, bearer) in credentials(&world, &admin_key).await {
        for route in routes(include_str!("../../src/http/bootstrap.rs")) {
            let path = format!("acme/{}", route.rsplit('/').next().unwrap());
            let answer = world.bootstrap(&path, &bearer, &json!({})).await;
            assert_eq!(answer.status, 401, "{path} as {name}");
        }
        for route in &for_anyone {
            let url = format!("http://{}{route}", world.plane.addresses().metrics);
            let response = world.http.get(url).bearer_auth(&bearer).send().await;
            assert_eq!(response.unwrap().status(), 200, "{route} as {name}");
        }
    }
}

struct Row {
    method: &'static str,
    path: &'static str,
    who: &'static str,
    body: Option<Value>,
}

fn rows() -> impl Iterator<Item = Row> {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| {
        let (route, body) = line.split_at(line.find(" {").unwrap_or(line.len()));
        let words: Vec<&str> = route.split_whitespace().collect();
        Row {
            method: words[0],
            path: words[1],
            who: words[2],
            body: (!body.is_empty()).then(|| serde_json::from_str(body).unwrap()),
        }
    })
}

async fn credentials(world: &World, admin_key: &str) -> Vec<(&'static str, String)> {
    let publish = [("stream.publish", "stream:acme/ns/other")];
    let for_brokers = DevTokenSpec {
        principal: "p:admin".into(),
        ..DevTokenSpec::default()
    };
    let for_brokers = world.plane.dev_token(&tenant("acme"), &for_brokers);
    let revoked = token(&world.plane, "other", "p:admin");
    let everything = json!({"kind": "tenant", "id": "other"});
    let path = "/v1/tenants/other/revocations";
    let answer = world.call("POST", path, &revoked, Some(&everything)).await;
    assert_eq!(answer.status, 201, "{answer:?}");
    let mut all = vec![
        ("none", String::new()),
        ("nonsense", "a.b.c".into()),
        ("revoked", revoked),
        ("for-brokers", for_brokers.unwrap().felix_token),
        ("application", world.token_with("p:app", &publish).await),
        ("other-tenant", token(&world.plane, "other", "p:admin")),
        ("tenant-admin", world.admin.clone()),
        ("admin", exchange(world, TENANT, admin_key).await),
        ("visitor", exchange(world, "acme", admin_key).await),
    ];
    for (name, role) in [
        ("viewer", "role:cluster-viewer"),
        ("operator", "role:operator"),
        ("backup", "role:backup"),
    ] {
        let key = operator(world, name, role).await;
        all.push((name, exchange(world, TENANT, &key).await));
    }
    // An invitation is the key of an account without rules.
    all.push(("invitation", operator(world, "invited", "role:none").await));
    for (name, node) in [("broker", "x"), ("other-broker", "y")] {
        let (installation, acme, node) = (
            world.plane.installation(),
            tenant("acme"),
            node.parse().unwrap(),
        );
        let credential = installation.node_credential(&acme, &node).await;
        all.push((name, credential.unwrap().felix_token));
    }
    all
}
