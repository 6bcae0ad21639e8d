//! The two halves of a stream. Once both are dropped, the peer learns that the stream was abandoned.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::Reason;
use h2::client::ResponseFuture;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::SEND_BUFFER_BYTES;

/// Why a stream cannot be opened, read or written.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct StreamLost {
    why: String,
    /// The peer stopped reading. What it sent before can still be read.
    pub is_stopped: bool,
}

impl StreamLost {
    pub(crate) fn new(why: impl std::fmt::Display) -> Self {
        Self {
            why: why.to_string(),
            is_stopped: false,
        }
    }
}

/// The sending half of a stream. Dropping it ends the stream after the data already written.
#[derive(Debug)]
pub struct SendStream {
    inner: Arc<Mutex<h2::SendStream<Bytes>>>,
    has_ended: bool,
}

/// The progress of one write.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// The chunks that were written in full.
    pub chunks: usize,
    pub bytes: usize,
}

impl SendStream {
    pub(crate) fn new(inner: h2::SendStream<Bytes>) -> Self {
        Self {
            inner: Arc::new(Mutex::new(inner)),
            has_ended: false,
        }
    }

    /// Writes as much of `chunks` as flow control allows, and leaves the unwritten bytes in `chunks`.
    pub fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Written, StreamLost>> {
        let mut inner = self.inner.lock();
        let wanted: usize = chunks.iter().map(Bytes::len).sum();
        // When `h2` grants capacity, it wakes the task that waits in `stopped`. That is the current task, and Tokio
        // would needlessly wake another thread for it. So register a no-op waker until the write is done.
        let is_watched = Arc::weak_count(&self.inner) > 0;
        if is_watched {
            let _ = inner.poll_reset(&mut Context::from_waker(Waker::noop()));
        }
        inner.reserve_capacity(wanted.min(SEND_BUFFER_BYTES));
        let mut room = inner.capacity();
        if room == 0 && wanted > 0 {
            match ready!(inner.poll_capacity(cx)) {
                Some(Ok(capacity)) => room = capacity,
                Some(Err(_)) | None => return Poll::Ready(Err(why_closed(&mut inner))),
            }
        }
        let mut whole = 0;
        let mut bytes = 0;
        for chunk in chunks {
            let part = chunk.split_to(chunk.len().min(room - bytes));
            bytes += part.len();
            if !part.is_empty() && inner.send_data(part, false).is_err() {
                return Poll::Ready(Err(why_closed(&mut inner)));
            }
            if !chunk.is_empty() {
                break;
            }
            whole += 1;
        }
        if is_watched && inner.poll_reset(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(Written {
            chunks: whole,
            bytes,
        }))
    }

    /// Ends the stream after the data already written, unless it has already ended.
    pub fn finish(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) {
            // This fails only if the peer has abandoned the stream.
            let _ = self.inner.lock().send_data(Bytes::new(), true);
        }
    }

    /// Ends both directions, and discards unsent data.
    pub fn reset(&mut self) {
        self.has_ended = true;
        self.inner.lock().send_reset(Reason::CANCEL);
    }

    /// Resolves when the peer abandons the stream or the connection is lost, or at once if the stream has ended. Poll
    /// it in the task that writes, because `h2` wakes only one task.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let inner = Arc::downgrade(&self.inner);
        let has_ended = self.has_ended;
        poll_fn(move |cx| match inner.upgrade().filter(|_| !has_ended) {
            Some(inner) => inner.lock().poll_reset(cx).map(drop),
            None => Poll::Ready(()),
        })
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.finish();
    }
}

fn why_closed(stream: &mut h2::SendStream<Bytes>) -> StreamLost {
    match stream.poll_reset(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(_)) => StreamLost {
            is_stopped: true,
            ..StreamLost::new("the peer stopped reading")
        },
        Poll::Ready(Err(error)) => StreamLost::new(error),
        Poll::Pending => StreamLost::new("the stream has ended"),
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub struct RecvStream {
    state: Receiving,
    /// On the broker, counts this stream against the client's limit until it is dropped.
    _permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
enum Receiving {
    Headers(ResponseFuture),
    Body(h2::RecvStream),
    Failed(StreamLost),
}

impl RecvStream {
    pub(crate) fn of_response(response: ResponseFuture) -> Self {
        Self {
            state: Receiving::Headers(response),
            _permit: None,
        }
    }

    pub(crate) fn of_body(body: h2::RecvStream, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self {
            state: Receiving::Body(body),
            _permit: permit,
        }
    }

    /// Fills some of `chunks` and returns how many; `None` at the end of the stream.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, StreamLost>> {
        loop {
            self.state = match &mut self.state {
                Receiving::Headers(response) => match ready!(Pin::new(response).poll(cx)) {
                    Ok(response) => Receiving::Body(response.into_body()),
                    Err(error) => Receiving::Failed(StreamLost::new(error)),
                },
                Receiving::Body(body) => return poll_body(body, cx, chunks),
                Receiving::Failed(lost) => return Poll::Ready(Err(lost.clone())),
            };
        }
    }
}

fn poll_body(
    body: &mut h2::RecvStream,
    cx: &mut Context<'_>,
    chunks: &mut [Bytes],
) -> Poll<Result<Option<usize>, StreamLost>> {
    let mut count = 0;
    let mut bytes = 0;
    for chunk in chunks {
        match body.poll_data(cx) {
            Poll::Ready(Some(Ok(data))) => {
                count += 1;
                bytes += data.len();
                *chunk = data;
            }
            // Return the data read so far. The next call sees the same error, end of stream or `Pending`.
            _ if count > 0 => break,
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(StreamLost::new(error))),
            Poll::Ready(None) => return Poll::Ready(Ok(None)),
            Poll::Pending => return Poll::Pending,
        }
    }
    // This fails only if more bytes are released than were received.
    let _ = body.flow_control().release_capacity(bytes);
    Poll::Ready(Ok(Some(count)))
}
