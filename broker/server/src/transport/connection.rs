//! Serves one client connection, and accepts its streams over QUIC.

use std::sync::Arc;

use felix_process::Admitted;
use quinn::VarInt;
use tokio::time::{sleep, timeout};

use super::frames::RecvStream;
use super::quic::presented;
use super::stream;
use crate::limits::{
    AUTHENTICATION_TIMEOUT, CLIENT_STREAMS_FIRST, CLIENT_STREAMS_MAX, CLIENT_UNI_STREAMS_FIRST,
};
use crate::open_connections::Connection;
use crate::protocol::connection::{ClientConnection, Transport};
use crate::protocol::service::Service;

/// Close code for a connection whose client did not authenticate in time.
const CLOSE_AUTHENTICATION_TIMEOUT: u32 = 1;

/// Runs `accept_streams` until either side closes the connection, and then waits for its streams.
pub(super) async fn serve_until_closed(
    admitted: &Admitted,
    client_connection: &ClientConnection,
    connection: Connection,
    accept_streams: impl Future<Output = ()>,
) {
    let shared = &client_connection.shared;
    shared.metrics.connections_total.increment(1);
    shared.metrics.connections.increment(1.0);
    let _listed = shared.connections.enter(admitted.id(), connection.clone());
    let unauthenticated = async {
        let login = timeout(AUTHENTICATION_TIMEOUT, client_connection.first_login());
        if let Some(Ok(())) = admitted.unless_evicted(login).await {
            admitted.note_login();
            connection.open_window();
            admitted
                .unless_evicted(all_revoked(client_connection))
                .await;
        }
    };
    tokio::select! {
        () = accept_streams => {}
        () = unauthenticated => {
            shared.metrics.auth_timeouts.increment(1);
            connection.close(CLOSE_AUTHENTICATION_TIMEOUT, b"authentication timeout");
        }
    }
    // Every stream's task sees the lost connection and ends by itself.
    client_connection.tasks.close();
    client_connection.tasks.wait().await;
    shared.metrics.connections.decrement(1.0);
}

/// Resolves once every token of a connection is revoked, and the client has had time to present another.
async fn all_revoked(connection: &ClientConnection) {
    loop {
        connection.revocations.notified().await;
        sleep(AUTHENTICATION_TIMEOUT).await;
        if connection.tenant().is_none() {
            return;
        }
    }
}

pub(super) async fn serve_quic(
    quic: quinn::Connection,
    admitted: &Admitted,
    service: Arc<Service>,
) {
    let certificate = service
        .shared
        .config
        .tls_client_cert_bind_subject
        .then(|| presented(&quic))
        .flatten();
    let remote = quic.remote_address();
    let client_connection = ClientConnection::new(
        admitted.id(),
        remote,
        Transport::Direct(Arc::new(quic.clone())),
        certificate,
        service,
    );
    let connection = Connection::Quic(quic.clone());
    serve_until_closed(
        admitted,
        &client_connection,
        connection,
        accept_streams(&client_connection, &quic),
    )
    .await;
}

async fn accept_streams(client_connection: &Arc<ClientConnection>, quic: &quinn::Connection) {
    let mut bidirectional = Allowance(CLIENT_STREAMS_FIRST);
    let mut unidirectional = Allowance(CLIENT_UNI_STREAMS_FIRST);
    let mut has_logged_in = false;
    let tasks = &client_connection.tasks;
    loop {
        tokio::select! {
            () = client_connection.first_login(), if !has_logged_in => {
                has_logged_in = true;
                while let Some(more) = bidirectional.grow(tasks.len()) {
                    quic.set_max_concurrent_bi_streams(more);
                }
            }
            accepted = quic.accept_bi() => {
                let Ok((send, recv)) = accepted else { return };
                if has_logged_in && let Some(more) = bidirectional.grow(tasks.len()) {
                    quic.set_max_concurrent_bi_streams(more);
                }
                tasks.spawn(stream::serve(Arc::clone(client_connection), Some(Box::new(send)), RecvStream::Quic(recv)));
            }
            accepted = quic.accept_uni() => {
                let Ok(recv) = accepted else { return };
                if client_connection.is_authenticated() && let Some(more) = unidirectional.grow(tasks.len()) {
                    quic.set_max_concurrent_uni_streams(more);
                }
                tasks.spawn(stream::serve(Arc::clone(client_connection), None, RecvStream::Quic(recv)));
            }
        }
    }
}

/// How many streams of one kind the client may have open. The transport reserves memory for each allowed stream, so the
/// allowance starts low, and doubles only after a login.
#[derive(Debug)]
pub(crate) struct Allowance(u32);

impl Allowance {
    /// Doubles the allowance once a quarter of it is in use, and returns the new value. The allowance grows early
    /// because the published Felix client opens another connection when it runs out of streams. `open` may count both
    /// bidirectional and unidirectional streams.
    fn grow(&mut self, open: usize) -> Option<VarInt> {
        if self.0 >= CLIENT_STREAMS_MAX || open < self.0 as usize / 4 {
            return None;
        }
        self.0 = (self.0 * 2).min(CLIENT_STREAMS_MAX);
        Some(VarInt::from_u32(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_allowance_doubles_at_a_quarter_full_up_to_the_limit() {
        let mut allowance = Allowance(CLIENT_STREAMS_FIRST);
        assert_eq!(allowance.grow(2), None);
        assert_eq!(allowance.grow(3), Some(VarInt::from_u32(24)));
        assert_eq!(allowance.grow(3), None);
        let grown: Vec<_> = (0..9).filter_map(|_| allowance.grow(1_024)).collect();
        assert_eq!(grown.last(), Some(&VarInt::from_u32(CLIENT_STREAMS_MAX)));
        assert_eq!(grown.len(), 6);
    }
}
