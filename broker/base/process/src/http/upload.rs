//! Lets a blocking thread read the body of a request as it arrives.

use std::io::{self, Read};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use futures_util::StreamExt as _;

/// An upload that stalls for this long fails, so that a vanished client does not keep its thread.
const STALL_TIME: Duration = Duration::from_secs(120);

/// The body of a request. Read it only on one of the runtime's blocking threads.
#[derive(Debug)]
pub struct Upload {
    chunks: BodyDataStream,
    unread: Bytes,
}

impl From<Body> for Upload {
    fn from(body: Body) -> Self {
        Self {
            chunks: body.into_data_stream(),
            unread: Bytes::new(),
        }
    }
}

impl Read for Upload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let next = tokio::time::timeout(STALL_TIME, self.chunks.next());
            match tokio::runtime::Handle::current().block_on(next)? {
                Some(chunk) => {
                    let broken = |error| io::Error::new(io::ErrorKind::BrokenPipe, error);
                    self.unread = chunk.map_err(broken)?;
                }
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.unread.len());
        (&*self.unread.split_to(count)).read(buffer)
    }
}
