//! Tests clients that are slow, large or many.

use axum::routing::get;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;

const HEAD: &str = "GET / HTTP/1.1\r\nhost: felix\r\n";

#[tokio::test(start_paused = true)]
async fn a_first_request_that_is_missing_or_unfinished_closes_the_connection() {
    for sent in ["", HEAD] {
        let began = Instant::now();
        let (mut client, served) = open(sent).await;
        assert_eq!(served.await.unwrap(), Err("slow_request"));
        assert_eq!(began.elapsed().as_secs(), FIRST_REQUEST_TIME.as_secs());
        assert_eq!(answer(&mut client).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_trickle_of_headers_does_not_extend_the_deadline() {
    let (mut client, served) = open(HEAD).await;
    let began = Instant::now();
    while client.write_all(b"x: y\r\n").await.is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(served.await.unwrap(), Err("slow_request"));
    assert!(began.elapsed().as_secs() <= FIRST_REQUEST_TIME.as_secs() + 1);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_only_after_a_load_balancer_would_close_it() {
    for unfinished in ["", HEAD] {
        let began = Instant::now();
        let (mut client, _served) = open(&format!("{HEAD}\r\n{unfinished}")).await;
        assert!(answer(&mut client).await.starts_with("HTTP/1.1 200"));
        assert!(began.elapsed().as_secs() > 600);
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_or_too_large_headers_are_refused() {
    let many = "x: y\r\n".repeat(Limits::API.headers);
    let large = format!("x: {}\r\n", "y".repeat(HEAD_BYTES_MAX));
    for headers in [many, large] {
        let (mut client, served) = open(&format!("{HEAD}{headers}\r\n")).await;
        assert!(answer(&mut client).await.starts_with("HTTP/1.1 431"));
        assert_eq!(served.await.unwrap(), Err("malformed"));
    }
}

#[test]
fn connections_are_limited_per_address_with_a_separate_limit_for_loopback() {
    let limits = Limits {
        connections: 3,
        per_address: 1,
        ..Limits::API
    };
    let open = Arc::default();
    let admit = |ip: &str| (limits.admit(&open, ip.parse().unwrap())).inspect(Admitted::note_login);
    let first = admit("2001:db8::1").unwrap();
    assert_eq!(admit("2001:db8::2").err(), Some("too_many_from_address"));
    let _local = [admit("127.0.0.1").unwrap(), admit("127.0.0.1").unwrap()];
    assert_eq!(admit("127.0.0.1").err(), Some("too_many"));
    drop(first);
    assert!(admit("2001:db8::2").is_ok());
}

#[tokio::test]
async fn only_a_request_that_logs_in_keeps_its_connection_from_eviction() {
    let log_in = async |request: axum::extract::Request| note_login(request.extensions());
    let router = Router::new()
        .route("/", get(|| async {}))
        .route("/login", get(log_in));
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let limits = Limits {
        connections: 2,
        ..Limits::API
    };
    let listener = Listener {
        limits,
        ..Listener::plain(tcp)
    };
    tokio::spawn(listener.serve(router, CancellationToken::new(), drop));
    let is_answered = async |client: &mut TcpStream, path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nhost: felix\r\n\r\n");
        client.write_all(request.as_bytes()).await.is_ok()
            && matches!(client.read(&mut [0; 1024]).await, Ok(1..))
    };
    let mut clients = Vec::new();
    for path in ["/login", "/", "/"] {
        let mut client = TcpStream::connect(address).await.unwrap();
        assert!(is_answered(&mut client, path).await);
        clients.push(client);
    }
    let mut still_open = Vec::new();
    for client in &mut clients {
        still_open.push(is_answered(client, "/").await);
    }
    assert_eq!(still_open, [true, false, true]);
}

async fn open(sent: &str) -> (DuplexStream, JoinHandle<Result<(), &'static str>>) {
    let (mut client, server) = duplex(1 << 20);
    client.write_all(sent.as_bytes()).await.unwrap();
    let router = Router::new().route("/", get(|| async {}));
    let (connection, stop) = (Connection::local(), CancellationToken::new());
    let served = serve_connection(Box::new(server), connection, Limits::API, router, stop);
    (client, tokio::spawn(served))
}

async fn answer(client: &mut DuplexStream) -> String {
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}
