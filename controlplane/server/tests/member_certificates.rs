//! Tests mutual TLS between Raft members. A caller is refused if it has no certificate, one from another CA, or another
//! member's.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic fails the test"
)]

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use crate::support::cluster::Cluster;
use crate::support::{http, made, names, pause, settled, tenant_with_operator};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};

/// A CA that signs members' certificates.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// One member's certificate and key, in PEM.
struct Certificate {
    chain: String,
    key: String,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { issuer, pem }
    }

    fn issue(&self, member: usize) -> Certificate {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name(member)]).unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let key = key.serialize_pem();
        Certificate { chain, key }
    }

    /// Writes a member's TLS files into a directory, and returns the variables that name them.
    fn equip(&self, member: usize, directory: &Path) -> Vec<(&'static str, String)> {
        let certificate = self.issue(member);
        let write = |file: String, pem: &str| {
            let file = directory.join(file);
            std::fs::write(&file, pem).unwrap();
            file.to_str().unwrap().to_owned()
        };
        let own = |kind: &str| format!("{}.{kind}", name(member));
        vec![
            ("FELIX_RAFT_TLS_CERT", write(own("pem"), &certificate.chain)),
            ("FELIX_RAFT_TLS_KEY", write(own("key"), &certificate.key)),
            ("FELIX_RAFT_TLS_CA", write(own("ca"), &self.pem)),
        ]
    }
}

fn name(member: usize) -> String {
    format!("felix-raft-{member}")
}

/// Builds a client that trusts the members' CA and presents the given certificate, if any.
fn caller(authority: &Authority, shown: Option<&Certificate>, to: SocketAddr) -> reqwest::Client {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let tls = match shown {
        Some(Certificate { chain, key }) => {
            let chain = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
            tls.with_client_auth_cert(vec![chain], key).unwrap()
        }
        None => tls.with_no_client_auth(),
    };
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .resolve(&name(1), to)
        .build()
        .unwrap()
}

/// Sends member 1 a message that claims to be from `member`. Returns the status, or `None` if the handshake fails.
async fn message(caller: &reqwest::Client, to: SocketAddr, member: usize) -> Option<u16> {
    let url = format!("https://{}:{}/raft/v1/message", name(1), to.port());
    let sent = caller
        .post(url)
        .header("x-felix-member", member.to_string())
        .body("\u{0}x")
        .send()
        .await;
    sent.ok().map(|answer| answer.status().as_u16())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_certificates_refuse_callers_without_a_valid_one() {
    let http = http();
    let authority = Authority::new();
    let cluster = Cluster::prepared(|member, home| authority.equip(member, home));
    let cluster = cluster.formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    made(&http, &cluster.process(2).api, &token, "one").await;
    for member in 1..=3 {
        let held = names(&http, &cluster.process(member).api, &token).await;
        assert_eq!(held, ["one"], "member {member}");
    }
    let to: SocketAddr = cluster.binds[0].parse().unwrap();
    let second = authority.issue(2);
    let right = caller(&authority, Some(&second), to);
    assert_eq!(
        message(&right, to, 2).await,
        Some(200),
        "a malformed message gets a refusal in the body"
    );
    assert_eq!(
        message(&right, to, 3).await,
        Some(403),
        "the certificate names another member"
    );
    let without = caller(&authority, None, to);
    assert_eq!(message(&without, to, 2).await, None);
    let foreign = Authority::new().issue(2);
    let foreign = caller(&authority, Some(&foreign), to);
    assert_eq!(message(&foreign, to, 2).await, None);
    let plain = http.post(format!("http://{to}/raft/v1/message")).body("x");
    assert!(plain.send().await.is_err());
    cluster.all_ready(&http).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_another_authoritys_certificate_takes_no_part_until_it_has_its_own_again() {
    let http = http();
    let authority = Authority::new();
    let cluster = Cluster::prepared(|member, home| authority.equip(member, home));
    let mut cluster = cluster.formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    let stranger = tempfile::tempdir().unwrap();
    let foreign = Authority::new().equip(3, stranger.path());
    let own = std::mem::replace(&mut cluster.settings[2], foreign);
    cluster.kill(3);
    cluster.start(3);
    // The other two members are a majority and keep working. The third cannot confirm the newest state.
    made(&http, &cluster.process(1).api, &token, "without").await;
    let url = format!(
        "http://{}/v1/tenants/acme/namespaces?consistency=linearizable",
        cluster.process(3).api
    );
    let asked = http.get(url).bearer_auth(&token).send().await.unwrap();
    assert_eq!(asked.status(), 503);
    cluster.settings[2] = own;
    cluster.kill(3);
    cluster.start(3);
    let held = names(&http, &cluster.process(3).api, &token).await;
    assert_eq!(held, ["without"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_is_answered_only_for_current_members() {
    let (http, authority) = (http(), Authority::new());
    let cluster = Cluster::prepared(|member, home| authority.equip(member, home));
    let mut cluster = cluster.formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    let members = format!("http://{}/v1/controlplane/members", cluster.process(1).api);
    settled(|| http.delete(format!("{members}/3")).bearer_auth(&token)).await;
    made(&http, &cluster.process(1).api, &token, "after").await;
    cluster.kill(3);
    let to: SocketAddr = cluster.binds[0].parse().unwrap();
    let with = |certificate: Option<Certificate>| caller(&authority, certificate.as_ref(), to);
    let member = with(Some(authority.issue(2)));
    // The caller, the member that it claims to be, and whether it is a member and has a valid certificate.
    let credentials = [
        ("a member", member.clone(), 2, true, true),
        (
            "a removed member",
            with(Some(authority.issue(3))),
            3,
            false,
            true,
        ),
        (
            "a member that never joined",
            with(Some(authority.issue(4))),
            4,
            false,
            true,
        ),
        (
            "a member posing as another",
            with(Some(authority.issue(3))),
            2,
            false,
            false,
        ),
        (
            "a stranger",
            with(Some(Authority::new().issue(2))),
            2,
            false,
            false,
        ),
        ("no certificate", with(None), 2, false, false),
    ];
    let mut call = json!({ "cluster": "unknown", "from": 2, "to": 1, "ask": "hello" });
    call["cluster"] = ask(&member, to, &call).await.unwrap()["refused"]["here"].take();
    call["storage"] = ask(&member, to, &call).await.unwrap()["here"]["storage"].take();

    call["ask"] = json!("unknown");
    let unknown = ask(&member, to, &call).await.unwrap().to_string();
    let known = unknown.split('`').skip(3).step_by(2);
    assert!(known.clone().count() > 1, "{unknown}");
    for name in known {
        call["ask"] = example(name);
        for (who, client, from, is_member, is_certified) in &credentials {
            call["from"] = json!(from);
            let is_allowed = *is_member || (*is_certified && name == "hello");
            // During an election, a member accepts Raft RPCs from members that it does not know yet.
            let mut tries = 0..100;
            loop {
                let answer = ask(client, to, &call).await;
                let is_answered = answer
                    .as_ref()
                    .is_some_and(|it| it["refused"]["code"] != "not_a_member");
                let is_malformed = answer
                    .as_ref()
                    .is_some_and(|it| it.to_string().contains("a message"));
                if is_answered == is_allowed && !is_malformed {
                    break;
                }
                assert!(tries.next().is_some(), "{name} from {who}: {answer:?}");
                pause().await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_leader_refuses_a_removed_member_also_after_a_restart() {
    let (http, authority) = (http(), Authority::new());
    let cluster = Cluster::prepared(|member, home| authority.equip(member, home));
    let mut cluster = cluster.formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    let members = format!("http://{}/v1/controlplane/members", cluster.process(1).api);
    settled(|| http.delete(format!("{members}/3")).bearer_auth(&token)).await;
    cluster.kill(3);
    // The removal may still have been in progress when member 3 was killed.
    loop {
        let listed = settled(|| http.get(&members).bearer_auth(&token)).await;
        if listed.body["items"].as_array().unwrap().len() == 2 {
            break;
        }
        settled(|| http.delete(format!("{members}/3")).bearer_auth(&token)).await;
    }
    made(&http, &cluster.process(1).api, &token, "after").await;
    cluster.kill(2);
    cluster.kill(1);
    cluster.start(1);
    let to: SocketAddr = cluster.binds[0].parse().unwrap();
    let [removed, new] = [3, 4].map(|it| caller(&authority, Some(&authority.issue(it)), to));
    let mut call = json!({ "cluster": "unknown", "from": 4, "to": 1, "ask": "hello" });
    while ask(&new, to, &call).await.is_none() {
        pause().await;
    }
    call["cluster"] = ask(&new, to, &call).await.unwrap()["refused"]["here"].take();
    call["storage"] = ask(&new, to, &call).await.unwrap()["here"]["storage"].take();
    for name in ["append", "vote", "pre_vote", "snapshot_begin"] {
        call["ask"] = example(name);
        for (client, from, is_refused) in [(&new, 4, false), (&removed, 3, true)] {
            call["from"] = json!(from);
            let answer = ask(client, to, &call).await.unwrap();
            let code = &answer["refused"]["code"];
            assert_eq!(
                code == "not_a_member",
                is_refused,
                "{name} from {from}: {answer}"
            );
        }
    }
}

/// Returns a harmless example of the named kind of message. A kind without an example fails the test.
fn example(name: &str) -> Value {
    let vote = json!({ "leader_id": { "term": 0, "node_id": 2 }, "committed": true });
    let fields = match name {
        "append" | "vote" | "pre_vote" => json!({ "vote": vote }),
        "snapshot_begin" => json!({ "vote": vote, "id": "a" }),
        "snapshot_chunk" => json!({ "id": "a", "after": 0, "sum": 0 }),
        "snapshot_end" => {
            let membership = json!({ "membership": { "configs": [], "nodes": {} } });
            let meta = json!({ "last_membership": membership, "snapshot_id": "a" });
            json!({ "vote": vote, "meta": meta, "revision": 0, "sum": "" })
        }
        "propose" => json!({ "wait_ms": 0 }),
        "propose_refreshes" => json!({ "wait_ms": 0, "change": { "store": [] } }),
        "snapshot_refreshes" => json!({ "store": [] }),
        "read_index" | "hello" => Value::Null,
        "change" => json!({ "change": "remove", "member": 9 }),
        "heartbeats" => json!([]),
        "disks" => json!({}),
        "reports" => json!({ "new": [], "known": [] }),
        _ => panic!("`{name}` has no row"),
    };
    json!({ name: fields })
}

/// Member 1's answer to a call, or `None` if its listener refuses the caller.
async fn ask(caller: &reqwest::Client, to: SocketAddr, call: &Value) -> Option<Value> {
    let head = call.to_string();
    let request = caller
        .post(format!("https://{}:{}/raft/v1/message", name(1), to.port()))
        .header("x-felix-member", call["from"].to_string())
        .body([&(head.len() as u32).to_be_bytes(), head.as_bytes()].concat());
    let answer = request.send().await.ok()?.error_for_status().ok()?;
    Some(serde_json::from_slice(&answer.bytes().await.unwrap()[4..]).unwrap())
}
