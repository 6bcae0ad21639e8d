//! Calls to a list of addresses, of which some are dead, frozen or not ready.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use felix_controlplane_client::{Api, CallFailed, TokenSource};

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

fn api(urls: &[&str]) -> Api {
    Api::new(&urls.join(","), TokenSource::None).unwrap()
}

/// Answers each request with a status and an empty page, or closes its connection. Returns its URL and the requests.
fn serve(status: fn(&str) -> Option<&'static str>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (seen, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            let request = String::from_utf8_lossy(&request).into_owned();
            let status = status(&request);
            let _ = seen.send(request);
            if let Some(status) = status {
                let rest = "content-length: 12\r\nconnection: close\r\n\r\n{\"items\":[]}";
                let _ = stream.write_all(format!("HTTP/1.1 {status}\r\n{rest}").as_bytes());
            }
        }
    });
    (url, requests)
}
