//! Limits what a server reads from a client that has not logged in.
//!
//! HTTP/2's windows do not bound the memory of streams and of tiny frames, so this counts bytes and frames before `h2`
//! sees them. What is not read stays in the kernel, and is read after the login.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// The bytes with which a client opens a connection, before its first frame.
const PREFACE_BYTES: usize = 24;
const HEADER_BYTES: usize = 9;

/// How much a client may send before it has logged in.
#[derive(Clone, Copy, Debug)]
pub struct Ration {
    /// Bytes, with the frames' headers.
    pub bytes: usize,
    /// HTTP/2 frames of any kind.
    pub frames: usize,
}

/// What is left of a [`Ration`]. Dropping it wakes a reader that has used it up.
#[derive(Debug)]
pub(crate) struct Meter {
    left: Ration,
    /// The part of a frame's header that has been read.
    header: Vec<u8>,
    payload_left: usize,
    reader: Option<Waker>,
}

impl Meter {
    pub(crate) fn new(ration: Ration) -> Self {
        Self {
            left: ration,
            header: Vec::new(),
            payload_left: PREFACE_BYTES,
            reader: None,
        }
    }

    /// Reads at most to the end of a header or a payload.
    pub(crate) fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let wanted = match self.payload_left {
            0 if self.left.frames == 0 => 0,
            0 => HEADER_BYTES - self.header.len(),
            payload => payload,
        };
        let allowed = wanted.min(self.left.bytes);
        if allowed == 0 {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed.min(buffer.remaining())));
        ready!(Pin::new(socket).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        self.count(part.filled());
        buffer.advance(read);
        Poll::Ready(Ok(()))
    }

    fn count(&mut self, read: &[u8]) {
        self.left.bytes -= read.len();
        if self.payload_left > 0 {
            self.payload_left -= read.len();
            return;
        }
        self.header.extend(read);
        if let [a, b, c, _, _, _, _, _, _] = self.header[..] {
            self.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
            self.left.frames -= 1;
            self.header.clear();
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many bytes are read of a preface and ten frames, each with this much payload.
    fn bytes_read(ration: Ration, payload: u8) -> usize {
        let mut frame = vec![0; HEADER_BYTES + usize::from(payload)];
        frame[2] = payload;
        let sent = [vec![1; PREFACE_BYTES], frame.repeat(10)].concat();
        let (mut meter, mut socket) = (Meter::new(ration), sent.as_slice());
        let mut space = [0; 4096];
        let mut buffer = ReadBuf::new(&mut space);
        let mut cx = Context::from_waker(Waker::noop());
        while meter
            .poll_read(&mut socket, &mut cx, &mut buffer)
            .is_ready()
        {}
        assert!(sent.starts_with(buffer.filled()));
        buffer.filled().len()
    }

    #[test]
    fn reading_stops_at_the_last_frame_or_the_last_byte_of_the_ration() {
        let ration = Ration {
            bytes: 300,
            frames: 3,
        };
        assert_eq!(bytes_read(ration, 0), PREFACE_BYTES + 3 * HEADER_BYTES);
        assert_eq!(bytes_read(ration, 200), 300);
    }
}
