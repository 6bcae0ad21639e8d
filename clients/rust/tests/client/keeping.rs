//! Tests token renewal on open connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use felix_client::TokenSource;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::{Expiring, Extension, Refused, Renew, Renewed, Request};
use felix_wire::frame::Incoming;

use super::fake::{FakeBroker, FakeConn, FakeStream, serving_calls};

/// Returns a source of numbered tokens, and a count of how many it has supplied.
fn numbered() -> (TokenSource, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let source = TokenSource::provider({
        let asked = Arc::clone(&asked);
        move || {
            let number = asked.fetch_add(1, Ordering::SeqCst);
            async move { Ok::<_, String>(format!("token-{number}")) }
        }
    });
    (source, asked)
}

/// Accepts the token renewal stream.
async fn keeper(conn: &FakeConn) -> FakeStream {
    let mut stream = conn.stream().await;
    let auth = stream.welcome(&serving_calls()).await;
    assert_eq!(auth.extensions, [Extension::Reauth.name()]);
    stream
}

async fn renewal(keeper: &mut FakeStream) -> (u64, Renew) {
    let Some(Incoming::Extension(frame)) = keeper.frame().await else {
        panic!("expected an extension frame")
    };
    let correlation = frame.correlation;
    match frame.request(Extension::ALL.into_iter().collect()) {
        Ok(Request::Renew(renew)) => (correlation, renew),
        other => panic!("not a renewal: {other:?}"),
    }
}

#[tokio::test]
async fn an_expiring_token_is_renewed_on_a_separate_stream() {
    let broker = FakeBroker::start();
    let (source, _) = numbered();
    let builder = broker.builder().token_source(source);
    let (_client, conn, mut pipe) = broker.calling(builder).await;
    let mut keeper = keeper(&conn).await;
    // The publish stream also gets the expiry warning, and ignores it.
    let notice = Expiring { left_ms: 1_000 }.encode(7);
    pipe.write(notice.clone()).await;
    keeper.write(notice).await;
    let (correlation, renew) = renewal(&mut keeper).await;
    assert_eq!((renew.identity, renew.token.as_str()), (7, "token-0"));
    keeper
        .write(Renewed { left_ms: 9_000 }.encode(correlation))
        .await;
    keeper.write(Expiring { left_ms: 1_000 }.encode(8)).await;
    assert_eq!(renewal(&mut keeper).await.1.identity, 8);
}

#[tokio::test]
async fn a_refused_renewal_is_retried_once_with_a_new_token() {
    let broker = FakeBroker::start();
    let (source, asked) = numbered();
    let builder = broker.builder().token_source(source);
    let (_client, conn, _pipe) = broker.calling(builder).await;
    let mut keeper = keeper(&conn).await;
    keeper.write(Expiring { left_ms: 1_000 }.encode(7)).await;
    let failure = Failure::new(Code::Unauthenticated, "no").with_reason("token_expired");
    for token in ["token-0", "token-1"] {
        let (correlation, renew) = renewal(&mut keeper).await;
        assert_eq!(renew.token, token);
        keeper
            .write(Refused::from(failure.clone()).encode(correlation))
            .await;
    }
    // The client stops trying to renew this token, but still renews the next one.
    keeper.write(Expiring { left_ms: 1_000 }.encode(8)).await;
    assert_eq!(renewal(&mut keeper).await.1.identity, 8);
    assert_eq!(asked.load(Ordering::SeqCst), 2);
}
