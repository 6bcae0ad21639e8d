//! Tests streams over an in-memory connection. The clock is paused, so a sleep ends as soon as all tasks are idle.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use felix_tcp::{
    Accepted, Client, Liveness, ReadAhead, RecvStream, SendStream, Server, ServerLimits, StreamLost,
};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::time::{sleep, timeout};

const WINDOW: u32 = 128 * 1024;
const LIMITS: ServerLimits = ServerLimits {
    streams: 8,
    stream_window: WINDOW,
    connection_window: 2 * WINDOW,
    ration: None,
};
const SPAWN: fn(felix_tcp::Driver) = |driver| drop(tokio::spawn(driver));
const LIVENESS: Liveness = Liveness {
    keep_alive: Duration::from_secs(2),
    idle_timeout: Duration::from_secs(6),
};
/// The clock is paused, so this timeout fires only when no task can make progress.
const FOR_EVER: Duration = Duration::from_secs(600);

async fn client(socket: DuplexStream) -> Client {
    Client::start(socket, 64, WINDOW, LIVENESS).await.unwrap()
}

async fn pair() -> (Client, Server) {
    let (near, far) = duplex(8192);
    let client = client(near).await;
    (
        client,
        Server::start(far, LIMITS, LIVENESS, SPAWN).await.unwrap(),
    )
}

async fn accept(server: &Server) -> Option<(SendStream, RecvStream)> {
    match server.accept().await? {
        Accepted::Stream(send, recv) => Some((send, recv)),
        Accepted::Relay(..) => None,
    }
}

async fn write(send: &mut SendStream, bytes: &[u8]) -> Result<(), StreamLost> {
    let mut chunks = [Bytes::new(), Bytes::copy_from_slice(bytes)];
    while poll_fn(|cx| send.poll_write(cx, &mut chunks)).await?.chunks < 2 {}
    Ok(())
}

async fn read_to_end(recv: &mut RecvStream) -> Result<Vec<u8>, StreamLost> {
    let (mut all, mut chunks) = (Vec::new(), [const { Bytes::new() }; 4]);
    while let Some(count) = poll_fn(|cx| recv.poll_read(cx, &mut chunks)).await? {
        all.extend(chunks.iter().take(count).flatten());
    }
    Ok(all)
}

/// Sends bytes on a new stream, and checks that the server can send them back.
async fn echo(client: &Client, server: &Server, bytes: &[u8]) {
    let ask = async {
        let (mut send, mut recv) = client.open().unwrap();
        write(&mut send, bytes).await.unwrap();
        drop(send);
        read_to_end(&mut recv).await.unwrap()
    };
    let answer = async {
        let (mut send, mut recv) = accept(server).await.unwrap();
        let request = read_to_end(&mut recv).await.unwrap();
        write(&mut send, &request).await.unwrap();
    };
    let both = timeout(FOR_EVER, async { tokio::join!(ask, answer) });
    assert!(both.await.unwrap().0 == bytes);
}

#[tokio::test(start_paused = true)]
async fn more_than_a_window_arrives_in_order_in_both_directions() {
    let (client, server) = pair().await;
    let bytes: Vec<u8> = (0..3 * WINDOW).map(|n| (n % 251) as u8).collect();
    echo(&client, &server, &bytes).await;
}

#[tokio::test(start_paused = true)]
async fn the_frames_of_several_streams_leave_in_one_write() {
    let (near, far) = duplex(1 << 20);
    let client = client(near).await;
    let server = Server::start(far, LIMITS, LIVENESS, SPAWN).await.unwrap();
    let mut streams: Vec<_> = (0..4).map(|_| client.open().unwrap()).collect();
    sleep(Duration::from_millis(10)).await;
    let before = client.connection.traffic().sent;
    for (send, _) in &mut streams {
        write(send, &[7; 10_000]).await.unwrap();
    }
    sleep(Duration::from_millis(10)).await;
    assert_eq!(client.connection.traffic().sent - before, 1);
    drop(server);
}

#[tokio::test(start_paused = true)]
async fn stopped_still_resolves_after_a_write() {
    let (client, server) = pair().await;
    let mut events = server.open().unwrap();
    let recv = client.accept().await.unwrap();
    let writer = tokio::spawn(async move {
        let stopped = events.stopped();
        let write_and_wait = async {
            write(&mut events, b"event").await.unwrap();
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = stopped => {}
            () = write_and_wait => {}
        }
    });
    sleep(Duration::from_millis(10)).await;
    drop(recv);
    timeout(FOR_EVER, writer).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn reading_ahead_keeps_every_byte_whatever_the_sizes() {
    let bytes: Vec<u8> = (0..300_000).map(|n| (n % 251) as u8).collect();
    for (written, read) in [(100, 4096), (4096, 4096), (5000, 4096), (200_000, 7)] {
        let (mut near, far) = duplex(written);
        let write = async {
            near.write_all(&bytes).await.unwrap();
            near.shutdown().await.unwrap();
        };
        let (mut far, mut buffer, mut all) = (ReadAhead::new(far), vec![0; read], Vec::new());
        let read_all = async {
            while let count @ 1.. = far.read(&mut buffer).await.unwrap() {
                all.extend_from_slice(&buffer[..count]);
            }
        };
        tokio::join!(write, read_all);
        assert!(all == bytes, "writes of {written} and reads of {read}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_carries_a_whole_connection() {
    let (outer, entry) = pair().await;
    let relay = outer.relay("[::1]:5000").unwrap();
    let client = Client::start(relay, 64, WINDOW, LIVENESS).await.unwrap();
    let Some(Accepted::Relay(address, relay)) = entry.accept().await else {
        panic!("the server did not receive a relay request");
    };
    assert_eq!(address, "[::1]:5000");
    let server = Server::start(relay, LIMITS, LIVENESS, SPAWN).await.unwrap();
    echo(&client, &server, &vec![5; 3 * WINDOW as usize]).await;
    entry.connection.close();
    assert!(client.accept().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn an_unread_stream_holds_up_only_its_writer() {
    let (client, server) = pair().await;
    let mut events = server.open().unwrap();
    let mut unread = client.accept().await.unwrap();
    let mut written = 0;
    while let Ok(outcome) = timeout(FOR_EVER, write(&mut events, &[7; 16])).await {
        outcome.unwrap();
        written += 16;
    }
    assert_eq!(written, WINDOW);
    echo(&client, &server, b"still served").await;
    drop(events);
    assert_eq!(
        read_to_end(&mut unread).await.unwrap().len(),
        WINDOW as usize
    );
}

#[tokio::test(start_paused = true)]
async fn abandoned_streams_leak_no_capacity() {
    let (client, server) = pair().await;
    for _ in 0..1_100 {
        let (mut send, _recv) = client.open().unwrap();
        write(&mut send, &[1; 1_000]).await.unwrap();
        drop(accept(&server).await.unwrap());
        let mut events = server.open().unwrap();
        write(&mut events, &[2; 1_000]).await.unwrap();
        drop(client.accept().await.unwrap());
        timeout(FOR_EVER, events.stopped()).await.unwrap();
    }
    echo(&client, &server, &vec![3; WINDOW as usize]).await;
}

#[tokio::test(start_paused = true)]
async fn a_refusal_can_be_read_after_the_server_stopped_reading() {
    let (client, server) = pair().await;
    let (mut send, mut recv) = client.open().unwrap();
    let (mut answer, request) = accept(&server).await.unwrap();
    write(&mut answer, b"no").await.unwrap();
    drop((answer, request));
    let refused = write(&mut send, &vec![0; 2 * WINDOW as usize]).await;
    assert!(refused.unwrap_err().is_stopped);
    assert_eq!(read_to_end(&mut recv).await.unwrap(), b"no");
}

#[tokio::test(start_paused = true)]
async fn a_reset_or_a_lost_connection_never_looks_like_the_end_of_a_stream() {
    let (client, server) = pair().await;
    let (mut reset, open) = (server.open().unwrap(), server.open().unwrap());
    let (mut first, mut second) = (
        client.accept().await.unwrap(),
        client.accept().await.unwrap(),
    );
    reset.reset();
    read_to_end(&mut first).await.unwrap_err();
    server.connection.close();
    server.connection.closed().await;
    drop(open);
    read_to_end(&mut second).await.unwrap_err();
    assert!(client.accept().await.is_none() && client.open().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_stream_beyond_the_limit_waits_for_another_to_end() {
    let (client, server) = pair().await;
    let mut open = Vec::new();
    for _ in 0..LIMITS.streams {
        open.push((client.open().unwrap(), accept(&server).await.unwrap()));
    }
    sleep(FOR_EVER).await;
    let _waiting = client.open().unwrap();
    timeout(FOR_EVER, accept(&server)).await.unwrap_err();
    open.pop();
    timeout(FOR_EVER, accept(&server)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_resets_streams_faster_than_they_are_served_is_closed() {
    let (client, server) = pair().await;
    let mut served = Vec::new();
    while let Ok(_stream) = client.open()
        && let Some(accepted) = accept(&server).await
    {
        served.push(accepted);
    }
    assert_eq!(served.len(), 2 * LIMITS.streams as usize);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_and_one_to_a_frozen_peer_is_closed() {
    let (client, server) = pair().await;
    sleep(FOR_EVER).await;
    echo(&client, &server, b"awake").await;

    let (near, _frozen) = duplex(8192);
    let client = self::client(near).await;
    timeout(FOR_EVER, client.connection.closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_probe_shows_that_a_peer_with_no_answer_yet_is_alive() {
    let (client, server) = pair().await;
    let (mut send, _recv) = client.open().unwrap();
    let _waiting = accept(&server).await.unwrap();
    let settle = || sleep(Duration::from_millis(10));
    settle().await;
    write(&mut send, b"wait").await.unwrap();
    settle().await;
    let before = client.connection.traffic().received;
    client.connection.probe();
    settle().await;
    assert!(client.connection.traffic().received > before);
}

/// Records the bytes that a client sends to open three streams, reset one and finish another.
async fn recorded_session() -> Vec<u8> {
    let (near, mut far) = duplex(1 << 20);
    let client = client(near).await;
    let mut streams = [(); 3].map(|()| client.open().unwrap());
    for (send, _) in &mut streams {
        write(send, b"a request").await.unwrap();
    }
    sleep(LIVENESS.keep_alive).await;
    let [(reset, _), (finished, _), _] = &mut streams;
    reset.reset();
    finished.finish();
    let mut bytes = Vec::new();
    far.read_to_end(&mut bytes).await.unwrap();
    bytes
}

/// Serves whatever streams the bytes open, until the connection is closed.
async fn serve(bytes: &[u8]) {
    let (mut near, far) = duplex(1 << 20);
    near.write_all(bytes).await.unwrap();
    let Ok(Ok(server)) = timeout(FOR_EVER, Server::start(far, LIMITS, LIVENESS, SPAWN)).await
    else {
        return;
    };
    while let Some((mut send, mut recv)) = accept(&server).await {
        if let Some(mut events) = server.open() {
            let _ = write(&mut events, b"an event").await;
        }
        let _ = write(&mut send, b"an answer").await;
        let _ = read_to_end(&mut recv).await;
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    /// Set `PROPTEST_CASES` for a longer run.
    #[test]
    fn damaged_frames_end_the_connection_without_a_panic(
        changes in prop::collection::vec((any::<Index>(), prop_oneof![0..10_u8, any::<u8>()]), 0..4),
        repeated in any::<(Index, Index)>(),
    ) {
        // The runtime hides a panic in the connection's own task.
        static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
        static HOOK: std::sync::Once = std::sync::Once::new();
        HOOK.call_once(|| {
            let report = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                HAS_PANICKED.store(true, Ordering::Relaxed);
                report(panic);
            }));
        });
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let mut bytes = recorded_session().await;
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            let (from, to) = (repeated.0.index(bytes.len()), repeated.1.index(bytes.len()));
            bytes.extend_from_within(from.min(to)..from.max(to));
            timeout(2 * FOR_EVER, serve(&bytes)).await.unwrap();
        });
        prop_assert!(!HAS_PANICKED.swap(false, Ordering::Relaxed));
    }
}
