//! Tests credentials files, the built-in roles, and token renewal after a refusal.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use super::node::Node;
use super::shell::Finished;

fn with_account(node: Node, role: &str) -> Node {
    node.sh(&format!(
        "service-account create w --role {role} --credentials w.felix"
    ))
    .ok();
    node
}

fn as_account(node: &Node, line: &str) -> Finished {
    node.sh(&format!("{line} --credentials-file w.felix"))
}

fn credentials(node: &Node) -> String {
    std::fs::read_to_string(node.home.path().join("w.felix")).expect("a credentials file")
}

#[test]
fn a_worker_needs_only_its_credentials_file() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let file = node.home.path().join("w.felix").metadata().unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    node.sh("stream create jobs --durable").ok();
    node.sh("context rm dev --yes").ok();
    as_account(&node, "pub jobs hello").ok();
    let consumed = as_account(&node, "group consume jobs g --count 1 --ack auto").ok();
    assert!(consumed.contains("hello"), "{consumed}");
}

#[test]
fn creating_an_account_again_says_that_it_keeps_its_rights() {
    let node = with_account(Node::ephemeral(), "role:worker");
    node.sh("service-account create w --role role:viewer")
        .says(0, &["existed already"]);
    node.sh("service-account create w --role role:viewer --credentials again.felix")
        .says(7, &["key add w"]);
    assert!(!node.home.path().join("again.felix").exists());
}

#[test]
fn kafka_settings_need_a_regular_file_and_warn_about_its_namespace() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let text = credentials(&node).replace("kafka = []", "kafka = [\"kafka.example:9092\"]");
    node.feed("credentials kafka /dev/stdin", &text)
        .says(2, &["save the credentials in a file"]);
    let other = text.replace("\"default\"", "\"shop\"");
    std::fs::write(node.home.path().join("shop.felix"), other).unwrap();
    node.sh("credentials kafka shop.felix")
        .says(0, &["shop.NAME"]);
}

#[test]
fn kafka_settings_on_loopback_use_tls_if_the_listener_does() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let settings = |address: &str| {
        let text = credentials(&node).replace("kafka = []", &format!("kafka = [\"{address}\"]"));
        std::fs::write(node.home.path().join("k.felix"), text).unwrap();
        node.sh("credentials kafka k.felix")
    };
    let plain = settings(node.ready()["kafka_bootstrap"].as_str().unwrap());
    assert_eq!(plain.stderr, "");
    assert!(plain.ok().contains("=SASL_PLAINTEXT\n"));

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut tls = rustls::server::Acceptor::default();
        tls.read_tls(&mut stream).unwrap();
        let (_, mut alert) = tls.accept().err().unwrap();
        alert.write_all(&mut stream).unwrap();
    });
    assert!(settings(&address).ok().contains("=SASL_SSL\n"));
}

#[test]
fn a_viewer_lists_what_it_may_read_and_cannot_publish() {
    let node = with_account(Node::ephemeral(), "role:viewer");
    assert!(as_account(&node, "stream ls").ok().contains("orders"));
    as_account(&node, "pub orders hello").says(4, &["forbidden"]);
}

#[test]
fn a_worker_may_use_transactions_but_a_publisher_or_viewer_may_not() {
    let node = Node::ephemeral();
    for (role, allowed) in [("worker", true), ("publisher", false), ("viewer", false)] {
        node.sh(&format!(
            "service-account create {role} --role role:{role} --credentials {role}.felix"
        ))
        .ok();
        let rights = node
            .sh(&format!("whoami --json --credentials-file {role}.felix"))
            .ok();
        let has_ids = rights.contains("transaction.use:transaction:dev/*");
        assert_eq!(has_ids, allowed, "{rights}");
    }
}

#[test]
fn an_unknown_role_is_refused_before_anything_is_created() {
    let node = Node::ephemeral();
    let state = || node.sh("service-account ls").ok() + &node.sh("rbac policy ls").ok();
    let before = state();
    node.sh("service-account create w --role role:viewer --role role:workr --credentials w.felix")
        .says(2, &["no role \"role:workr\"", "role:worker"]);
    assert_eq!(state(), before);
    assert!(!node.home.path().join("w.felix").exists());
}

#[test]
fn a_custom_role_named_like_a_ready_role_gains_no_rules() {
    let node = Node::ephemeral();
    node.sh("rbac policy add role:worker stream:dev/default/orders stream.subscribe")
        .ok();
    let node = with_account(node, "role:worker");
    as_account(&node, "pub orders hello").says(4, &["forbidden"]);
}

#[test]
fn a_right_works_as_soon_as_it_is_granted() {
    let node = with_account(Node::ephemeral(), "role:viewer");
    for (line, right) in [
        (
            "pub orders hello",
            "stream:dev/default/orders stream.publish",
        ),
        (
            "stream create more",
            "stream:dev/default/more stream.manage",
        ),
    ] {
        as_account(&node, line).says(4, &[]);
        node.sh(&format!("rbac policy add sa:w {right}")).ok();
        as_account(&node, line).ok();
    }
}

#[test]
fn a_publish_from_standard_input_works_after_a_refusal_and_a_grant() {
    let node = with_account(Node::ephemeral(), "role:viewer");
    let publish = || node.feed("pub orders --credentials-file w.felix", "hello\n");
    publish().says(4, &[]);
    node.sh("rbac grouping add sa:w role:publisher").ok();
    publish().ok();
}

#[test]
fn a_revoked_token_is_replaced() {
    let node = with_account(Node::ephemeral(), "role:worker");
    as_account(&node, "stream ls").ok();
    node.sh("revoke principal sa:w --yes").ok();
    as_account(&node, "stream ls").ok();
}

#[test]
fn revoking_a_misspelt_account_or_role_warns() {
    let node = with_account(Node::ephemeral(), "role:worker");
    for (kind, id, warns) in [
        ("principal", "sa:w", false),
        ("principal", "sa:x", true),
        ("role", "role:worker", false),
        ("role", "role:wroker", true),
    ] {
        let output = node.run(&["revoke", kind, id, "--yes"]);
        let warned = String::from_utf8_lossy(&output.stderr).contains("check the spelling");
        assert_eq!((output.status.success(), warned), (true, warns), "{id}");
    }
}

#[test]
fn renewing_takes_the_contexts_addresses_and_keeps_the_key() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let written = credentials(&node);
    let outdated = written.replace("127.0.0.1", "127.0.0.9");
    std::fs::write(node.home.path().join("w.felix"), outdated).unwrap();
    node.sh("credentials renew w.felix").ok();
    assert_eq!(credentials(&node), written);
}

#[test]
fn a_file_renews_itself_on_a_machine_without_a_context() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let written = credentials(&node);
    node.sh("context rm dev --yes").ok();
    node.sh("credentials renew w.felix").ok();
    assert_eq!(credentials(&node), written);
}

#[test]
fn renewing_from_another_cluster_changes_nothing() {
    let (node, other) = (
        with_account(Node::ephemeral(), "role:worker"),
        Node::ephemeral(),
    );
    let (written, file) = (credentials(&node), node.home.path().join("w.felix"));
    other
        .sh(&format!("credentials renew {}", file.display()))
        .says(4, &["the file is unchanged"]);
    assert_eq!(credentials(&node), written);
}

#[test]
fn renewing_from_a_cluster_that_is_down_asks_for_its_address() {
    let node = with_account(Node::ephemeral(), "role:worker");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = listener.local_addr().unwrap();
    drop(listener);
    node.sh(&format!(
        "credentials renew w.felix --controlplane-url http://{closed} --timeout 1s"
    ))
    .says(5, &["the file is unchanged", "give its current address"]);
}
