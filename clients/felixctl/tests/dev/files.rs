//! Tests that files are read in common encodings, and that errors name a bad file without quoting it.

use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;

use super::node::Node;

#[test]
fn certificates_keys_and_tokens_are_read_in_every_common_form() {
    let node = Node::ephemeral();
    let pem = std::fs::read_to_string(node.ready()["ca_file"].as_str().unwrap()).unwrap();
    let der: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let token = node.sh("token show").ok();
    node.sh("rbac policy add role:w stream:dev/default/orders stream.publish")
        .ok();
    let key = node.json(&["service-account", "create", "w", "--role", "role:w"]);
    let mut files = vec![
        ("--ca-file", STANDARD.decode(der).unwrap()),
        (
            "--token-file",
            format!("\"Bearer {}\"", token.trim()).into(),
        ),
    ];
    for (flag, text) in [
        ("--ca-file", &*pem),
        ("--token-file", &token),
        ("--service-account-key-file", key["key"].as_str().unwrap()),
    ] {
        let saved = format!("\u{feff}  {}", text.replace('\n', "\r\n  "));
        files.push((
            flag,
            saved.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ));
        files.push((flag, saved.into()));
    }
    for (flag, bytes) in files {
        write(&node, "file", bytes);
        node.sh(&format!("pub orders x {flag} file")).says(0, &[]);
    }
}

#[test]
fn a_file_that_is_too_large_is_refused_with_its_limit() {
    let node = Node::ephemeral();
    write(&node, "big", vec![b'x'; 5 << 20]);
    node.sh("pub orders x --token-file big")
        .says(2, &["big is not a token", "16 KiB at most"]);
    node.sh("pub orders x --ca-file big")
        .says(2, &["4MiB at most"]);
    node.sh("namespace template set t --file big")
        .says(2, &["1MiB at most"]);
}

#[test]
fn an_expired_token_says_when_it_expired() {
    let node = Node::ephemeral();
    let claims = json!({"exp": felixctl::credentials::now_seconds() - 7 * 3600});
    write(
        &node,
        "old",
        format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string())),
    );
    for line in [
        "pub orders x --token-file old",
        "tenant ls --controlplane-token-file old",
    ] {
        node.sh(line).says(4, &["expired 7 hours ago"]);
    }
}

#[test]
fn a_mistake_in_the_contexts_file_is_located_without_showing_the_secret() {
    let node = Node::ephemeral();
    for line in [
        "token = sesame.x",
        "token = \"sesame",
        "brokers = \"sesame\"",
    ] {
        write(&node, "bad.toml", format!("[contexts.a]\n{line}\n"));
        let ran = node.sh("context ls --config bad.toml");
        ran.says(2, &["line 2, column"]);
        assert!(!ran.stderr.contains("sesame"), "{}", ran.stderr);
    }
    node.sh("context ls --config typo.toml")
        .says(3, &["typo.toml does not exist"]);
}

#[test]
fn a_template_has_the_defaults_and_spellings_of_stream_create() {
    let node = Node::ephemeral();
    let log = json!({"stream": "log", "delivery": "at-least-once", "retention-age": "1h"});
    let template = json!({"prefix": "m-", "streams": [{"stream": "edits"}, log]});
    write(&node, "t.json", format!("\u{feff}{template}"));
    node.sh("namespace template set m --file t.json").ok();
    node.sh("namespace template open m a").ok();
    for same in [
        "m-a-edits",
        "m-a-log --delivery at-least-once --retention-age 1h",
    ] {
        assert!(
            node.sh(&format!("stream create {same}"))
                .ok()
                .contains("exists")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_plane_reads_a_body_with_a_byte_order_mark() {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let node = Node::ephemeral();
    let ready = node.ready();
    let [url, token] = ["controlplane_url", "controlplane_token"].map(|key| ready[key].as_str());
    let request = reqwest::Client::new()
        .post(format!("{}/v1/tenants/dev/namespaces", url.unwrap()))
        .bearer_auth(token.unwrap())
        .body("\u{feff}{\"namespace\": \"marked\", \"display_name\": \"m\"}\r\n");
    assert_eq!(request.send().await.unwrap().status(), 201);
}

pub(super) fn write(node: &Node, name: &str, bytes: impl AsRef<[u8]>) {
    let file = node.home.path().join(name);
    std::fs::write(&file, bytes).expect("written");
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).expect("private");
}
