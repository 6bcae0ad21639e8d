//! Records what passes through a socket, so that a connection can tell a silent peer from a busy one.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::time::Instant;

/// The largest TLS record. Frames of several streams leave in one system call.
const WRITE_BUFFER_BYTES: usize = 16 * 1024;

/// What a socket has seen.
#[derive(Debug)]
pub(crate) struct Activity {
    pub(crate) totals: Mutex<Totals>,
    /// `h2` keeps only the text of an error, and a client needs the TLS alert in it.
    pub(crate) read_error: OnceLock<io::Error>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) writes: u64,
    /// Reads, and writes that waited until the peer made room. Both show that it is alive.
    pub(crate) signs_of_life: u64,
    pub(crate) last_sign: Instant,
    /// Whether something was written after the last sign of life.
    pub(crate) is_unanswered: bool,
}

impl Activity {
    fn note_sign_of_life(&self) {
        let mut totals = self.totals.lock();
        totals.signs_of_life += 1;
        (totals.last_sign, totals.is_unanswered) = (Instant::now(), false);
    }
}

#[derive(Debug)]
pub(crate) struct Socket<T> {
    inner: T,
    activity: Arc<Activity>,
    was_full: bool,
}

impl<T: AsyncWrite + Unpin> Socket<T> {
    pub(crate) fn wrap(inner: T) -> (BufWriter<Self>, Arc<Activity>) {
        let totals = Totals {
            writes: 0,
            signs_of_life: 0,
            last_sign: Instant::now(),
            is_unanswered: false,
        };
        let activity = Arc::new(Activity {
            totals: Mutex::new(totals),
            read_error: OnceLock::new(),
        });
        let socket = Self {
            inner,
            activity: Arc::clone(&activity),
            was_full: false,
        };
        (
            BufWriter::with_capacity(WRITE_BUFFER_BYTES, socket),
            activity,
        )
    }

    fn note_room<R>(&mut self, poll: &Poll<io::Result<R>>) {
        match poll {
            Poll::Pending => self.was_full = true,
            Poll::Ready(Ok(_)) if std::mem::take(&mut self.was_full) => {
                self.activity.note_sign_of_life();
            }
            Poll::Ready(_) => {}
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Socket<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Err(error) = ready!(Pin::new(&mut self.inner).poll_read(cx, buffer)) {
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
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.note_room(&poll);
        let mut totals = self.activity.totals.lock();
        (totals.writes, totals.is_unanswered) = (totals.writes + 1, true);
        poll
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.inner).poll_flush(cx);
        self.note_room(&poll);
        poll
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
