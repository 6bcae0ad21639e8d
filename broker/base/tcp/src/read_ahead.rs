//! Reads a busy socket in large pieces. `rustls` alone reads 4 KiB with each system call.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::spare;

/// Wraps the socket below TLS. Unlike a `BufReader`, it gives up its buffer whenever that is empty.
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
        let poll = this.poll_fill(cx, buffer.remaining());
        let count = this.unread.len().min(buffer.remaining());
        buffer.put_slice(this.unread.get(..count).unwrap_or_default());
        this.unread.advance(count);
        if this.unread.is_empty() {
            spare::give_back(std::mem::take(&mut this.unread));
        }
        poll
    }
}

impl<T: AsyncRead + Unpin> ReadAhead<T> {
    fn poll_fill(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            self.unread = spare::take();
            let read = ready!(pin!(self.inner.read_buf(&mut self.unread)).poll(cx))?;
            self.is_busy = read >= wanted;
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
