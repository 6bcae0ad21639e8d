//! Tells request handlers about their connection: the client's certificate and the number of bytes transferred.

use std::future::pending;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use axum::http::Extensions;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Admitted;

/// A byte stream that HTTP can be served on.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// An accepted connection. It counts against its listener's limits until it is dropped, even after an HTTP upgrade.
#[derive(Debug)]
pub struct Connection {
    pub(super) peer: SocketAddr,
    pub(super) certificate: Option<CertificateDer<'static>>,
    read: AtomicU64,
    written: AtomicU64,
    admitted: Option<Arc<Admitted>>,
}

impl Connection {
    /// A connection that counts against the limits of the listener that admitted it.
    #[must_use]
    pub fn new(peer: SocketAddr, admitted: Arc<Admitted>) -> Self {
        Self {
            peer,
            admitted: Some(admitted),
            ..Self::local()
        }
    }

    /// A connection from inside the process. It does not count against any listener's limits.
    #[must_use]
    pub fn local() -> Self {
        Self {
            peer: SocketAddr::from(([127, 0, 0, 1], 0)),
            certificate: None,
            read: AtomicU64::new(0),
            written: AtomicU64::new(0),
            admitted: None,
        }
    }

    /// The certificate that the client presented and the listener verified.
    pub const fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.certificate.as_ref()
    }

    /// Call this once a request has proved who sent it. No new connection then takes this one's place.
    pub fn note_login(&self) {
        self.admitted.iter().for_each(|it| it.note_login());
    }

    /// Completes once a new connection has taken this one's place. After an upgrade, the handler must then close it.
    pub async fn evicted(&self) {
        match &self.admitted {
            Some(admitted) => drop(admitted.unless_evicted(pending::<()>()).await),
            None => pending().await,
        }
    }

    /// Bytes received so far.
    pub fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Bytes written to the socket so far. Once the kernel's send buffer is full, this grows only when the client
    /// reads.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }
}

/// Calls [`Connection::note_login`] for the request that has these extensions.
pub fn note_login(extensions: &Extensions) {
    if let Some(connection) = extensions.get::<Arc<Connection>>() {
        connection.note_login();
    }
}

/// A stream whose bytes are counted.
pub(super) struct CountedStream<S> {
    stream: S,
    connection: Arc<Connection>,
}

impl<S> CountedStream<S> {
    pub(super) const fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self { stream, connection }
    }

    fn wrote(&self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &polled {
            self.connection
                .written
                .fetch_add(*bytes as u64, Ordering::Relaxed);
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let came = buffer.filled().len().saturating_sub(before);
        self.connection
            .read
            .fetch_add(came as u64, Ordering::Relaxed);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.wrote(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.wrote(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn bytes_are_counted_in_both_directions_and_a_partial_write_counts_its_part() {
        let (near, mut far) = tokio::io::duplex(4);
        let connection = Arc::new(Connection::local());
        let mut counted = CountedStream::new(near, Arc::clone(&connection));
        far.write_all(b"abc").await.unwrap();
        counted.read_exact(&mut [0; 3]).await.unwrap();
        assert_eq!((connection.read(), connection.written()), (3, 0));
        let wrote = counted.write(b"sixsix").await.unwrap();
        assert_eq!((connection.read(), connection.written()), (3, 4));
        assert_eq!(wrote, 4);
    }
}
