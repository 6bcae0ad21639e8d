//! The client's end of a connection.

use std::sync::Arc;

use bytes::Bytes;
use h2::client::{PushPromises, SendRequest};
use http::uri::Authority;
use http::{Method, Request};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;

use crate::connection::{Connection, Liveness};
use crate::relay::Relay;
use crate::socket::Socket;
use crate::stream::{RecvStream, SendStream, StreamLost};
use crate::{HEADER_BYTES_MAX, PUSHES_URI, SEND_BUFFER_BYTES, STREAM_URI, request};

/// The largest window that HTTP/2 allows. With a smaller one, unread subscriptions could fill it and block answers.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A connection to a broker.
#[derive(Debug)]
pub struct Client {
    /// The handle that closes and monitors the connection.
    pub connection: Connection,
    requests: SendRequest<Bytes>,
    pushes: Mutex<PushPromises>,
}

impl Client {
    /// Starts a client on a socket whose TLS handshake is done. The broker may open up to `streams` streams at a time,
    /// and each stream buffers up to `window` unread bytes.
    pub async fn start(
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        streams: u32,
        window: u32,
        liveness: Liveness,
    ) -> Result<Self, StreamLost> {
        let socket = Socket::new(socket);
        let activity = Arc::clone(&socket.activity);
        let handshake = h2::client::Builder::new()
            .initial_window_size(window.min(CONNECTION_WINDOW_BYTES))
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(SEND_BUFFER_BYTES as u32)
            .max_concurrent_streams(streams)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            // With the defaults, `h2` closes a connection that has many small unread events or cancelled subscriptions.
            .data_frame_budget(usize::MAX / 2)
            .max_local_error_reset_streams(None)
            .handshake(socket.clone());
        let (mut requests, mut driver) = handshake.await.map_err(StreamLost::new)?;
        let first = requests.send_request(request(Method::GET, PUSHES_URI), true);
        let pushes = first.map_err(StreamLost::new)?.0.push_promises();
        let pings = driver.ping_pong();
        let driver = socket.drive(async { drop(driver.await) });
        let spawn = |driver| drop(tokio::spawn(driver));
        Ok(Self {
            connection: Connection::start(driver, spawn, pings, activity, liveness),
            requests,
            pushes: Mutex::new(pushes),
        })
    }

    /// Opens a stream. At the broker's stream limit, writes to the new stream wait until another stream ends.
    pub fn open(&self) -> Result<(SendStream, RecvStream), StreamLost> {
        self.send(request(Method::POST, STREAM_URI))
    }

    /// Asks the broker to relay a connection to the broker at `address` (`HOST:PORT`). If it refuses, the returned
    /// socket ends at once.
    pub fn relay(&self, address: &str) -> Result<Relay, StreamLost> {
        let authority: Authority = address.parse().map_err(StreamLost::new)?;
        let request = Request::connect(authority)
            .body(())
            .map_err(StreamLost::new)?;
        self.send(request)
            .map(|(send, recv)| Relay::new(send, recv))
    }

    fn send(&self, request: Request<()>) -> Result<(SendStream, RecvStream), StreamLost> {
        match self.requests.clone().send_request(request, false) {
            Ok((response, send)) => Ok((SendStream::new(send), RecvStream::of_response(response))),
            Err(error) => {
                // Stream ids run out after a billion requests. Close the connection, so that the caller makes a new
                // one.
                self.connection.close();
                Err(StreamLost::new(error))
            }
        }
    }

    /// The next stream that the broker opens; `None` when the connection is gone.
    pub async fn accept(&self) -> Option<RecvStream> {
        let mut pushes = self.pushes.lock().await;
        while let Some(Ok(promise)) = pushes.push_promise().await {
            let (_, response) = promise.into_parts();
            // Skip a stream that the broker reset before sending its headers.
            if let Ok(response) = response.await {
                return Some(RecvStream::of_body(response.into_body(), None));
            }
        }
        self.connection.close();
        None
    }
}
