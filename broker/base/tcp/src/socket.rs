//! Buffers the frames that `h2` writes, and records traffic to distinguish a silent peer from a busy one.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::ration::Meter;
use crate::spare;

/// While each flush has only one write of at least this size, that write is not copied into the buffer. Once several
/// come together, they are buffered again, so that they share a system call.
const LARGE_WRITE_BYTES: usize = 4 * 1024;

/// The traffic of a socket so far.
#[derive(Debug)]
pub(crate) struct Activity {
    pub(crate) totals: Mutex<Totals>,
    /// The first read error. `h2` keeps only an error's text, but a client needs the TLS alert from the original error.
    pub(crate) read_error: OnceLock<io::Error>,
    /// Limits a server's reads until its client has logged in.
    pub(crate) meter: Mutex<Option<Meter>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) writes: u64,
    /// Counts reads, and blocked writes that resumed. Both show that the peer is alive.
    pub(crate) signs_of_life: u64,
    pub(crate) last_sign: Instant,
    /// Whether something was written after the last sign of life.
    pub(crate) is_unanswered: bool,
}

impl Activity {
    fn note_sign_of_life(&self) {
        let mut totals = self.totals.lock();
        totals.signs_of_life += 1;
        totals.last_sign = Instant::now();
        totals.is_unanswered = false;
    }

    fn note_write(&self) {
        let mut totals = self.totals.lock();
        totals.writes += 1;
        totals.is_unanswered = true;
    }
}

/// A socket for `h2`. It ignores flushes, because `h2` asks for one after every frame. [`Socket::drive`] flushes
/// instead.
#[derive(Debug)]
pub(crate) struct Socket<T> {
    writer: Arc<Mutex<Writer<T>>>,
    pub(crate) activity: Arc<Activity>,
}

#[derive(Debug)]
struct Writer<T> {
    inner: T,
    /// `None` after a flush, so that an idle connection uses little memory.
    unsent: Option<BytesMut>,
    was_full: bool,
    /// The number of large writes since the last flush.
    large_writes: usize,
    /// Whether the last flush with any large write had only one.
    are_large_writes_alone: bool,
}

impl<T> Clone for Socket<T> {
    fn clone(&self) -> Self {
        Self {
            writer: Arc::clone(&self.writer),
            activity: Arc::clone(&self.activity),
        }
    }
}

impl<T: AsyncWrite + Unpin> Socket<T> {
    pub(crate) fn new(inner: T) -> Self {
        let totals = Totals {
            writes: 0,
            signs_of_life: 0,
            last_sign: Instant::now(),
            is_unanswered: false,
        };
        let activity = Arc::new(Activity {
            totals: Mutex::new(totals),
            read_error: OnceLock::new(),
            meter: Mutex::default(),
        });
        let writer = Arc::new(Mutex::new(Writer {
            inner,
            unsent: None,
            was_full: false,
            large_writes: 0,
            are_large_writes_alone: false,
        }));
        Self { writer, activity }
    }

    /// Runs the `h2` connection on this socket, and flushes whenever it has nothing more to write.
    pub(crate) async fn drive(self, connection: impl Future<Output = ()>) {
        let mut connection = pin!(connection);
        poll_fn(|cx| {
            let has_ended = connection.as_mut().poll(cx).is_ready();
            let flushed = self.writer.lock().poll_flush(cx, &self.activity);
            match has_ended || matches!(flushed, Poll::Ready(Err(_))) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }
}

impl<T: AsyncWrite + Unpin> Writer<T> {
    fn poll_send(&mut self, cx: &mut Context<'_>, activity: &Activity) -> Poll<io::Result<()>> {
        while self.unsent.as_ref().is_some_and(|it| !it.is_empty()) {
            ready!(self.poll_send_once(cx, &[], activity))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Makes one write of the buffer and, behind it, `more`. Returns how many bytes of `more` were written.
    fn poll_send_once(
        &mut self,
        cx: &mut Context<'_>,
        more: &[u8],
        activity: &Activity,
    ) -> Poll<io::Result<usize>> {
        let unsent = self.unsent.as_deref().unwrap_or_default();
        let slices = [IoSlice::new(unsent), IoSlice::new(more)];
        let poll = match more.is_empty() {
            true => Pin::new(&mut self.inner).poll_write(cx, unsent),
            false => Pin::new(&mut self.inner).poll_write_vectored(cx, &slices),
        };
        let buffered = unsent.len();
        self.note_room(&poll, activity);
        activity.note_write();
        let written = ready!(poll)?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.advance(written.min(buffered));
        }
        Poll::Ready(Ok(written.saturating_sub(buffered)))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>, activity: &Activity) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx, activity))?;
        if let Some(buffer) = self.unsent.take() {
            spare::give_back(buffer);
        }
        if self.large_writes > 0 {
            self.are_large_writes_alone = std::mem::take(&mut self.large_writes) == 1;
        }
        let poll = Pin::new(&mut self.inner).poll_flush(cx);
        self.note_room(&poll, activity);
        poll
    }

    fn note_room<R>(&mut self, poll: &Poll<io::Result<R>>, activity: &Activity) {
        match poll {
            Poll::Pending => self.was_full = true,
            Poll::Ready(Ok(_)) if std::mem::take(&mut self.was_full) => {
                activity.note_sign_of_life();
            }
            Poll::Ready(_) => {}
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Socket<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = match (
            &mut *self.activity.meter.lock(),
            &mut self.writer.lock().inner,
        ) {
            (Some(meter), socket) => meter.poll_read(socket, cx, buffer),
            (None, socket) => Pin::new(socket).poll_read(cx, buffer),
        };
        if let Err(error) = ready!(read) {
            let copy = match error.kind() == io::ErrorKind::UnexpectedEof {
                true => io::Error::other("the connection was closed"),
                false => io::Error::new(error.kind(), error.to_string()),
            };
            self.activity.read_error.get_or_init(|| error);
            return Poll::Ready(Err(copy));
        }
        self.activity.note_sign_of_life();
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Socket<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut writer = self.writer.lock();
        let is_large = bytes.len() >= LARGE_WRITE_BYTES;
        writer.large_writes += usize::from(is_large);
        if is_large
            && writer.large_writes == 1
            && writer.are_large_writes_alone
            && let Poll::Ready(written @ 1..) = writer.poll_send_once(cx, bytes, &self.activity)?
        {
            return Poll::Ready(Ok(written));
        }
        if writer.unsent.as_ref().map_or(0, BytesMut::len) >= spare::BYTES {
            ready!(writer.poll_send(cx, &self.activity))?;
        }
        let unsent = writer.unsent.get_or_insert_with(spare::take);
        let taken = bytes.get(..spare::BYTES - unsent.len()).unwrap_or(bytes);
        unsent.extend_from_slice(taken);
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut writer = self.writer.lock();
        ready!(writer.poll_flush(cx, &self.activity))?;
        Pin::new(&mut writer.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn small_and_large_writes_arrive_in_order_however_much_the_peer_takes_at_once() {
        let sizes = [9, LARGE_WRITE_BYTES, 9, 3 * spare::BYTES, 1];
        let writes: Vec<Vec<u8>> = (sizes.iter().enumerate())
            .map(|(start, size)| (start..start + size).map(|it| (it % 251) as u8).collect())
            .collect();
        for room in [4, 9, 10, LARGE_WRITE_BYTES, 4 * spare::BYTES] {
            let (near, mut far) = tokio::io::duplex(room);
            let mut socket = Socket::new(near);
            socket.writer.lock().are_large_writes_alone = true;
            let send = async {
                for write in &writes {
                    socket.write_all(write).await.unwrap();
                }
                socket.shutdown().await.unwrap();
            };
            let mut received = Vec::new();
            let ((), read) = tokio::join!(send, far.read_to_end(&mut received));
            read.unwrap();
            assert!(received == writes.concat(), "with room for {room} bytes");
        }
    }

    #[tokio::test]
    async fn large_writes_skip_the_buffer_only_while_they_come_alone() {
        let (near, _far) = tokio::io::duplex(4 * spare::BYTES);
        let mut socket = Socket::new(near);
        let activity = Arc::clone(&socket.activity);
        // The large writes between two flushes, and how many of them leave before the second.
        for (count, early) in [
            (1, 0),
            (1, 1),
            (0, 0),
            (1, 1),
            (5, 1),
            (5, 0),
            (1, 0),
            (1, 1),
        ] {
            let before = activity.totals.lock().writes;
            for _ in 0..count {
                socket.write_all(&[0; LARGE_WRITE_BYTES]).await.unwrap();
            }
            assert_eq!(activity.totals.lock().writes - before, early);
            socket.clone().drive(async {}).await;
        }
    }
}
