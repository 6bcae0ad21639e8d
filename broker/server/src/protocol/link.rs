//! Defines the interface to a transport. `transport/quic.rs` and `transport/tcp.rs` implement it.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A connection on which the broker can open streams to the client.
pub(crate) trait Link: Send + Sync {
    /// The address on this side, where it is known.
    fn local_ip(&self) -> Option<IpAddr>;
    /// `None` when the connection is lost.
    fn open_uni(&self) -> BoxFuture<'_, Option<Box<dyn SendStream>>>;
    /// Resolves when the connection is gone.
    fn closed(&self) -> BoxFuture<'_, ()>;
}

/// The broker's direction of a stream. Dropping it ends the stream after what was written.
pub(crate) trait SendStream: Send + Sync {
    /// Takes some of the bytes. Returns how many chunks it took whole, and cuts what it took off the next one.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, ClientGone>>;
    /// Ends the stream after what was written.
    fn finish(&mut self);
    /// Ends the stream of a revoked login, and drops what is still on its way.
    fn cut(&mut self);
    /// Resolves when the client has everything, wants no more, or is gone.
    fn stopped(&self) -> BoxFuture<'static, ()>;
}

/// The stream cannot be written to any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client is gone, or takes nothing")]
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
