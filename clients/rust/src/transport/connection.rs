//! The connection and streams that the rest of the client uses. Only this module and its parent know that they are QUIC's.

use std::net::SocketAddr;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quinn::VarInt;

/// A connection to a broker. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(pub(super) quinn::Connection);

/// The client's direction of a stream.
#[derive(Debug)]
pub(crate) struct SendStream(quinn::SendStream);

/// The broker's direction of a stream.
#[derive(Debug)]
pub(crate) struct RecvStream(quinn::RecvStream);

/// Why a stream cannot be opened, read or written.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct StreamLost {
    why: String,
    /// The broker only stopped reading. It may still say why.
    pub(crate) is_stopped: bool,
}

impl StreamLost {
    fn new(error: impl std::error::Error) -> Self {
        Self {
            why: error.to_string(),
            is_stopped: false,
        }
    }

    fn of_write(error: quinn::WriteError) -> Self {
        Self {
            is_stopped: matches!(error, quinn::WriteError::Stopped(_)),
            ..Self::new(error)
        }
    }
}

/// Totals of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Frames that the peer's transport must acknowledge, including retransmissions and keep-alives.
    pub(crate) sent: u64,
    /// Datagrams of any kind.
    pub(crate) received: u64,
}

impl Connection {
    pub(crate) async fn open_bi(&self) -> Result<(SendStream, RecvStream), StreamLost> {
        let (send, recv) = self.0.open_bi().await.map_err(StreamLost::new)?;
        Ok((SendStream(send), RecvStream(recv)))
    }

    /// The next stream that the broker opens; `None` when the connection is gone.
    pub(crate) async fn accept_uni(&self) -> Option<RecvStream> {
        self.0.accept_uni().await.ok().map(RecvStream)
    }

    pub(crate) fn close(&self, reason: &str) {
        self.0.close(VarInt::from_u32(0), reason.as_bytes());
    }

    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.close_reason().is_some()
    }

    /// Differs from that of every other open connection.
    pub(crate) fn id(&self) -> usize {
        self.0.stable_id()
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.0.remote_address()
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.0.rtt()
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let stats = self.0.stats();
        Traffic {
            // A probe after a loss carries IMMEDIATE_ACK instead of PING when the peer supports it.
            sent: stats.frame_tx.stream + stats.frame_tx.ping + stats.frame_tx.immediate_ack,
            received: stats.udp_rx.datagrams,
        }
    }
}

impl SendStream {
    /// Takes some of the bytes, and cuts what it took off a chunk that it did not take whole. Returns how many whole
    /// chunks and how many bytes it took.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<(usize, usize), StreamLost>> {
        let written = pin!(self.0.write_chunks(chunks)).poll(cx);
        written
            .map_ok(|written| (written.chunks, written.bytes))
            .map_err(StreamLost::of_write)
    }

    pub(crate) async fn write_all(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamLost> {
        let written = self.0.write_all_chunks(chunks).await;
        written.map_err(StreamLost::of_write)
    }

    /// Ends the stream after what was written, unless it has ended already.
    pub(crate) fn finish(&mut self) {
        let _ = self.0.finish();
    }

    /// Resolves when the broker's machine has everything, the broker wants no more, or the connection is gone.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.0.stopped();
        async { drop(stopped.await) }
    }
}

impl RecvStream {
    /// Fills some of `chunks` and returns how many; `None` at the end of the stream.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, StreamLost>> {
        let read = pin!(self.0.read_chunks(chunks)).poll(cx);
        read.map_err(StreamLost::new)
    }
}
