//! Reads a busy socket in large pieces. `rustls` alone reads 4 KiB with each system call.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

const READ_BYTES: usize = 64 * 1024;

/// Wraps the socket below TLS. Unlike a `BufReader`, it frees its buffer whenever that is empty.
#[derive(Debug)]
pub struct ReadAhead<T> {
    inner: T,
    unread: BytesMut,
    /// Whether the last read returned enough to fill the caller's buffer.
    is_busy: bool,
}

impl<T> ReadAhead<T> {
    /// Wraps a socket.
    pub fn new(inner: T) -> Self {
        Self {
            inner,
            unread: BytesMut::new(),
            is_busy: false,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ReadAhead<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_busy && this.unread.is_empty() {
            ready!(Pin::new(&mut this.inner).poll_read(cx, buffer))?;
            this.is_busy = buffer.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        let mut unread = std::mem::take(&mut this.unread);
        if unread.is_empty() {
            unread.reserve(READ_BYTES);
            let read = ready!(pin!(this.inner.read_buf(&mut unread)).poll(cx))?;
            this.is_busy = read >= buffer.remaining();
        }
        let taken = unread.split_to(unread.len().min(buffer.remaining()));
        buffer.put_slice(&taken);
        if !unread.is_empty() {
            this.unread = unread;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ReadAhead<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
