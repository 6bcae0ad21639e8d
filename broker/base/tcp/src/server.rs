//! The broker's end of a connection.

use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use h2::server::SendResponse;
use http::{Method, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};

use crate::connection::{Connection, Driver, Liveness};
use crate::ration::{Meter, Ration};
use crate::relay::Relay;
use crate::socket::Socket;
use crate::stream::{RecvStream, SendStream, StreamLost};
use crate::{HEADER_BYTES_MAX, PUSHES_URI, SEND_BUFFER_BYTES, STREAM_URI, request};

/// Limits on one client's open streams and unread bytes.
#[derive(Clone, Copy, Debug)]
pub struct ServerLimits {
    /// The most streams that may be open at once.
    pub streams: u32,
    /// The most unread bytes on one stream.
    pub stream_window: u32,
    /// The most unread bytes on all streams together. With small frames, bookkeeping may double the memory used.
    pub connection_window: u32,
    /// How much is read until [`Connection::end_ration`].
    pub ration: Option<Ration>,
}

/// A stream or relay that the client opened.
#[derive(Debug)]
pub enum Accepted {
    /// A stream of the native protocol.
    Stream(SendStream, RecvStream),
    /// A request to relay a connection to the broker at this address.
    Relay(String, Relay),
}

/// A connection from a client.
#[derive(Debug)]
pub struct Server {
    /// The handle that closes and monitors the connection.
    pub connection: Connection,
    accepted: tokio::sync::Mutex<mpsc::UnboundedReceiver<Accepted>>,
    pushes: parking_lot::Mutex<SendResponse<Bytes>>,
}

impl Server {
    /// Starts a server on a socket whose TLS handshake is done. It waits for the client's first request, without a
    /// timeout. Then it passes the connection's driver to `spawn`.
    pub async fn start(
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        limits: ServerLimits,
        liveness: Liveness,
        spawn: fn(Driver),
    ) -> Result<Self, StreamLost> {
        let socket = Socket::new(socket);
        let activity = Arc::clone(&socket.activity);
        *activity.meter.lock() = limits.ration.map(Meter::new);
        let handshake = h2::server::Builder::new()
            .initial_window_size(limits.stream_window)
            .initial_connection_window_size(limits.connection_window)
            .data_frame_budget(limits.connection_window as usize)
            .max_concurrent_streams(limits.streams + 1)
            .max_pending_accept_reset_streams(limits.streams as usize)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .handshake(socket.clone());
        let mut driver = handshake.await.map_err(StreamLost::new)?;
        let pushes = match driver.accept().await.transpose().map_err(StreamLost::new)? {
            Some((first, pushes)) if first.uri() == PUSHES_URI => pushes,
            Some(_) | None => return Err(StreamLost::new("the peer is not a Felix client")),
        };
        let (sender, accepted) = mpsc::unbounded_channel();
        let pings = driver.ping_pong();
        // Count streams here too. A reset stream stops counting against the HTTP/2 limit at once, but the broker may
        // still be serving it.
        let served = Arc::new(Semaphore::new(2 * limits.streams as usize));
        let driver = async move {
            while let Some(Ok((request, mut respond))) = driver.accept().await {
                let Ok(permit) = Arc::clone(&served).try_acquire_owned() else {
                    return;
                };
                if let Ok(send) = respond.send_response(Response::new(()), false) {
                    let (head, body) = request.into_parts();
                    let send = SendStream::new(send);
                    let recv = RecvStream::of_body(body, Some(permit));
                    drop(sender.send(match head.method {
                        Method::CONNECT => {
                            Accepted::Relay(head.uri.to_string(), Relay::new(send, recv))
                        }
                        _ => Accepted::Stream(send, recv),
                    }));
                }
            }
        };
        Ok(Self {
            connection: Connection::start(socket.drive(driver), spawn, pings, activity, liveness),
            accepted: tokio::sync::Mutex::new(accepted),
            pushes: parking_lot::Mutex::new(pushes),
        })
    }

    /// The next stream that the client opens; `None` when the connection is gone. Cancel-safe.
    pub async fn accept(&self) -> Option<Accepted> {
        self.accepted.lock().await.recv().await
    }

    /// Opens a stream to the client. Returns `None` if the client accepts no more streams.
    pub fn open(&self) -> Option<SendStream> {
        let mut pushes = self.pushes.lock();
        let reset = pushes.poll_reset(&mut Context::from_waker(Waker::noop()));
        if reset.is_ready() {
            return None;
        }
        let Ok(mut push) = pushes.push_request(request(Method::GET, STREAM_URI)) else {
            // Stream ids run out after a billion pushes. Close the connection, so that the client makes a new one.
            self.connection.close();
            return None;
        };
        let send = push.send_response(Response::new(()), false);
        send.ok().map(SendStream::new)
    }
}
