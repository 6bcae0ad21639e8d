//! Presents a stream as a socket, so that one broker can relay a connection to another.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::stream::{RecvStream, SendStream};

/// Either end of a `CONNECT` request.
#[derive(Debug)]
pub struct Relay {
    send: SendStream,
    recv: RecvStream,
    unread: [Bytes; 1],
}

impl Relay {
    pub(crate) fn new(send: SendStream, recv: RecvStream) -> Self {
        let unread = [Bytes::new()];
        Self { send, recv, unread }
    }
}

impl AsyncRead for Relay {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { recv, unread, .. } = self.get_mut();
        while unread[0].is_empty() {
            if ready!(recv.poll_read(cx, unread))
                .map_err(io::Error::other)?
                .is_none()
            {
                break;
            }
        }
        let length = unread[0].len().min(buffer.remaining());
        buffer.put_slice(&unread[0].split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Relay {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self
            .send
            .poll_write(cx, &mut [Bytes::copy_from_slice(bytes)]);
        written
            .map_ok(|written| written.bytes)
            .map_err(io::Error::other)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send.finish();
        Poll::Ready(Ok(()))
    }
}
