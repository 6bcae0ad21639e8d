//! Defines the interface to a transport. `transport/quic.rs` and `transport/tcp.rs` implement it.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A connection on which the broker can open streams to the client.
pub(crate) trait Link: Send + Sync {
    /// The broker's own address on this connection, if known.
    fn local_ip(&self) -> Option<IpAddr>;
    /// Opens a unidirectional stream to the client. `None` when the connection is lost.
    fn open_uni(&self) -> BoxFuture<'_, Option<Box<dyn SendStream>>>;
    /// Resolves when the connection is gone.
    fn closed(&self) -> BoxFuture<'_, ()>;
}

/// The broker's sending half of a stream. Dropping it ends the stream after the data already written.
pub(crate) trait SendStream: Send + Sync {
    /// Writes some of the bytes. Returns how many chunks were written whole, and advances a partly written chunk.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, ClientGone>>;
    /// Ends the stream after the data already written.
    fn finish(&mut self);
    /// Resets the stream of a revoked login, dropping any data that is not yet delivered.
    fn cut(&mut self);
    /// Resolves when the client has received everything, has stopped the stream or has disconnected.
    fn stopped(&self) -> BoxFuture<'static, ()>;
}

/// The stream cannot be written to any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client has disconnected or stopped reading")]
pub(crate) struct ClientGone;

impl dyn SendStream {
    pub(crate) async fn write_all(&mut self, mut chunks: &mut [Bytes]) -> Result<(), ClientGone> {
        while !chunks.is_empty() {
            let taken = poll_fn(|cx| self.poll_write(cx, chunks)).await?;
            chunks = chunks.get_mut(taken..).unwrap_or_default();
        }
        Ok(())
    }
}
