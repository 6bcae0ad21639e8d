//! Calls to a list of addresses, of which some are dead, frozen or not ready.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use felix_controlplane_client::{
    Addresses, Api, CallFailed, Credential, CredentialFiles, Exchanger, Held, Membership,
    TokenSource, Trust,
};
use serde_json::json;

const GOOD: &str = "200 OK";
/// Nothing listens on the port of the discard service.
const DEAD: &str = "http://127.0.0.1:9";

#[tokio::test]
async fn a_change_goes_to_the_first_address_that_is_ready() {
    let never_accepts = TcpListener::bind("127.0.0.1:0").unwrap();
    let frozen = format!("http://{}", never_accepts.local_addr().unwrap());
    let (unready, _) = serve(|_| Some("503 Service Unavailable"));
    let (ready, requests) = serve(|_| Some(GOOD));
    let api = api(&[DEAD, &frozen, &unready, &ready]);
    api.delete_tenant(&"acme".parse().unwrap()).await.unwrap();
    assert!(requests.try_iter().any(|it| it.starts_with("DELETE")));
}

#[tokio::test]
async fn a_read_without_an_answer_is_repeated_at_another_address() {
    let (dying, _) = serve(|request| request.contains("/ready").then_some(GOOD));
    let (other, _) = serve(|_| Some(GOOD));
    assert_eq!(api(&[&dying, &other]).tenants().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_change_without_an_answer_is_not_repeated() {
    let only_probes = |request: &str| request.contains("/ready").then_some(GOOD);
    let ((one, to_one), (two, to_two)) = (serve(only_probes), serve(only_probes));
    let tenant = "acme".parse().unwrap();
    let failed = api(&[&one, &two]).delete_tenant(&tenant).await.unwrap_err();
    assert!(matches!(failed, CallFailed::NoAnswer { .. }), "{failed}");
    let requests = to_one.try_iter().chain(to_two.try_iter());
    assert_eq!(requests.filter(|it| it.starts_with("DELETE")).count(), 1);
}

#[tokio::test]
async fn heartbeats_that_an_instance_cannot_pass_on_also_go_to_one_that_is_not_ready_yet() {
    assert!(gets_a_copy(|stuck, other| api(&[stuck, other])).await);
}

#[tokio::test]
async fn heartbeats_through_a_forwarder_also_go_to_the_members_behind_it() {
    let forwarded = |stuck: &str, other: &str| {
        Addresses::of(stuck).set_members(vec![other.to_owned()]);
        api(&[stuck])
    };
    assert!(gets_a_copy(forwarded).await);
}

/// Whether a second instance hears a broker whose first instance cannot pass its heartbeats on.
async fn gets_a_copy(api: fn(&str, &str) -> Api) -> bool {
    let answer = r#"{"broker_id": 1, "revision": 1, "lifecycle": "live", "try_another": true}"#;
    let (stuck, _) = serve_body(answer, |_| Some(GOOD));
    let (electing, requests) = serve(|_| Some("503 Service Unavailable"));
    let spec = json!({
        "node_id": "b1", "client_addr": "b:5000", "advertise_addr": "b:5001",
        "disk_id": "disk-1", "fingerprint": "1".repeat(64),
    });
    let joining = Membership::join(
        api(&stuck, &electing),
        serde_json::from_value(spec).unwrap(),
    );
    let _broker = joining.await.unwrap();
    // The broker also probes this address now and then.
    let is_heard = move || {
        std::iter::from_fn(|| requests.recv_timeout(Duration::from_secs(60)).ok())
            .take(5)
            .any(|it| it.contains("/b1/heartbeat"))
    };
    tokio::task::spawn_blocking(is_heard).await.unwrap()
}

#[tokio::test]
async fn a_refused_refresh_token_that_is_only_in_memory_is_kept_until_the_file_gets_another() {
    let answer = r#"{"felix_token": "t", "expires_in": 9, "token_type": "Bearer", "refresh_token": "unsaved", "code": "no", "message": "no"}"#;
    let status = |request: &str| {
        Some(if request.contains("unsaved") {
            "403 Forbidden"
        } else {
            GOOD
        })
    };
    let (url, requests) = serve_body(answer, status);
    let directory = tempfile::tempdir().unwrap();
    let refresh = directory.path().join("node.refresh");
    // The next token is written here first.
    std::fs::create_dir(refresh.with_extension("next")).unwrap();
    let files = CredentialFiles {
        refresh: refresh.clone(),
        token: None,
    };
    let exchanger =
        Exchanger::with_trust(&url, "acme".parse().unwrap(), &Trust::default()).unwrap();
    let credential = Credential::new(Held::new("t"), files, exchanger);
    for (in_file, sent) in [
        ("first", "first"),
        ("first", "unsaved"),
        ("first", "unsaved"),
        ("another", "another"),
    ] {
        std::fs::write(&refresh, in_file).unwrap();
        credential.renew_now(drop).await;
        let request = requests.recv().unwrap();
        assert!(request.contains(sent), "{request}");
    }
}

fn api(urls: &[&str]) -> Api {
    Api::new(&urls.join(","), TokenSource::None).unwrap()
}

fn serve(status: fn(&str) -> Option<&'static str>) -> (String, Receiver<String>) {
    serve_body(r#"{"items": []}"#, status)
}

/// Answers each request with a status and the body, or closes its connection. Returns its URL and the requests.
fn serve_body(
    body: &'static str,
    status: fn(&str) -> Option<&'static str>,
) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (seen, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = read_request(&mut stream);
            let status = status(&request);
            let _ = seen.send(request);
            if let Some(status) = status {
                let length = body.len();
                let rest = format!("content-length: {length}\r\nconnection: close\r\n\r\n{body}");
                let _ = stream.write_all(format!("HTTP/1.1 {status}\r\n{rest}").as_bytes());
            }
        }
    });
    (url, requests)
}

fn read_request(stream: &mut TcpStream) -> String {
    let (mut request, mut buffer) = (String::new(), [0; 4096]);
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        request += &String::from_utf8_lossy(buffer.get(..length).unwrap());
        if !request.contains("content-type") || request.ends_with('}') {
            break;
        }
    }
    request
}
