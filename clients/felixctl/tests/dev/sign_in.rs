//! `login` against the development provider, and against a stand-in with the habits of Google,
//! Okta and Entra ID.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use serde_json::{Value, json};

use super::files::write;
use super::node::Node;
use super::shell::Ran;

#[tokio::test(flavor = "multi_thread")]
async fn login_uses_a_context_of_its_own_and_logout_returns_to_the_old_one() {
    let node = Node::ephemeral();
    let before = node.json(&["whoami"]);
    let first = format!(
        "--issuer {} --client-id felix-dev",
        node.ready()["issuer_url"].as_str().unwrap()
    );
    for flags in [&first, ""] {
        login(&node, flags)
            .await
            .says(0, &["register http://127.0.0.1:825"]);
        assert_eq!(node.json(&["whoami"])["context"], "dev-login");
        assert_eq!(node.json(&["whoami", "--context", "dev"]), before);
        node.sh("logout").ok();
        assert_eq!(node.json(&["whoami"]), before);
    }
    login(&node, &format!("{first} --context dev")).await.ok();
    node.sh("logout").ok();
    assert_eq!(node.json(&["whoami"]), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_provider_is_understood_and_its_demand_for_interaction_is_explained() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let metadata = json!({
        "issuer": issuer,
        "device_authorization_endpoint": format!("{issuer}/device"),
        "token_endpoint": format!("{issuer}/token"),
        "scopes_supported": ["openid"],
    });
    let routes = Router::new()
        .route(
            "/.well-known/openid-configuration",
            get(|| async { Json(metadata) }),
        )
        .route("/device", post(device))
        .route("/token", post(token));
    tokio::spawn(axum::serve(listener, routes).into_future());
    let node = Node::ephemeral();
    write(&node, "secret", "s");
    node.sh(&format!("login --device --issuer {issuer} --client-id c --client-secret-file secret --scope openid\toffline_access"))
        .says(4, &["https://example.com/device", "interaction_required", "sign in again"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hint_for_a_user_without_a_role_names_the_principal_of_the_mapped_claim() {
    let node = Node::ephemeral();
    let issuer = node.ready()["issuer_url"].as_str().unwrap().to_owned();
    node.sh(&format!(
        "idp add {issuer} --audience felix-dev --subject-claim name --groups-claim none"
    ))
    .ok();
    node.sh("rbac policy add role:w stream:dev/default/orders stream.publish")
        .ok();
    let flags = format!("--issuer {issuer} --client-id felix-dev");
    let refused = login(&node, &flags).await;
    refused.says(4, &["felixctl rbac grouping add"]);
    let (_, hint) = refused.stderr.rsplit_once("felixctl ").unwrap();
    node.sh(&hint.replace("ROLE", "role:w")).ok();
    login(&node, &flags).await.ok();
}

type Fields = Form<HashMap<String, String>>;

/// Like Google: wants the client's id in the body, refuses `offline_access`, says `verification_url`.
async fn device(fields: Fields) -> (StatusCode, Json<Value>) {
    if !fields.contains_key("client_id") || fields.get("scope").is_none_or(|it| it != "openid") {
        return refusal("invalid_request");
    }
    let device = json!({
        "device_code": "d", "user_code": "U", "expires_in": 600, "interval": 1,
        "verification_url": "https://example.com/device",
    });
    (StatusCode::OK, Json(device))
}

/// Like Okta, refuses a client that is named twice; then, like Entra ID, asks for another sign-in.
async fn token(headers: HeaderMap, fields: Fields) -> (StatusCode, Json<Value>) {
    let once = headers.contains_key("authorization") != fields.contains_key("client_id");
    refusal(if once {
        "interaction_required"
    } else {
        "invalid_request"
    })
}

fn refusal(error: &str) -> (StatusCode, Json<Value>) {
    (StatusCode::BAD_REQUEST, Json(json!({ "error": error })))
}

/// Runs `login` and plays the browser.
async fn login(node: &Node, flags: &str) -> Ran {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut child = node.spawn(&format!("login --no-browser {flags}"), Stdio::null());
    let mut lines = BufReader::new(child.stderr.take().expect("piped"))
        .lines()
        .map_while(Result::ok);
    let page = lines
        .find(|line| line.starts_with("  http"))
        .expect("a page to open");
    // The last page may be gone before it is fetched; the exit status tells how it went.
    let _ = reqwest::get(format!("{}&prompt=none&login_hint=Grace", page.trim())).await;
    let stderr = lines.collect();
    let mut ran = Ran::from(child);
    ran.stderr = stderr;
    ran
}
