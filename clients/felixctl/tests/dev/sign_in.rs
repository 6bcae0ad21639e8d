//! Runs `login` against the development provider.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::node::Node;
use super::shell::Finished;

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
async fn the_hint_for_a_user_without_a_role_names_the_principal_of_the_mapped_claim() {
    let node = Node::ephemeral();
    let issuer = node.ready()["issuer_url"].as_str().unwrap().to_owned();
    node.sh(&format!(
        "idp add {issuer} --audience felix-dev --subject-claim name --groups-claim none --replace"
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

/// Runs `login` and plays the browser.
pub(super) async fn login(node: &Node, flags: &str) -> Finished {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut child = node.spawn(&format!("login --no-browser {flags}"), Stdio::null());
    let mut lines = BufReader::new(child.stderr.take().expect("piped"))
        .lines()
        .map_while(Result::ok);
    let page = lines
        .find(|line| line.starts_with("  http"))
        .expect("a page to open");
    // The listener may close before the last page is fetched, so rely on the exit status.
    let _ = reqwest::get(format!("{}&prompt=none&login_hint=Grace", page.trim())).await;
    let stderr = lines.collect();
    let mut ran = Finished::from(child);
    ran.stderr = stderr;
    ran
}
