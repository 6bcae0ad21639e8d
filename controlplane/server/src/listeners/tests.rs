//! Tests request bodies that are slow or large.

use felix_process::http::{Connection, serve_connection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;
use crate::authority::Authority;
use crate::http::api_router;
use crate::ledger::MemoryLedger;

#[tokio::test(start_paused = true)]
async fn a_body_that_never_arrives_gets_408() {
    let answer = post("content-length: 100\r\n\r\n{").await;
    assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    assert!(answer.contains("\"code\":\"validation_error\""), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn a_body_over_the_limit_is_refused_by_its_announced_length() {
    let answer = post("content-length: 2147483647\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
}

async fn post(rest: &str) -> String {
    let authority = Authority::start(Box::new(MemoryLedger::new())).unwrap();
    let router = api_router(App::new(authority, Config::default()));
    let (mut client, server) = duplex(64 * 1024);
    let (connection, stop) = (Connection::local(), CancellationToken::new());
    let served = serve_connection(Box::new(server), connection, Limits::API, router, stop);
    tokio::spawn(served);
    let request = format!("POST /v1/tenants HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{rest}");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}
