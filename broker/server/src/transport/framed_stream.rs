//! Both directions of a client's stream, as frames.

use bytes::Bytes;
use quinn::SendStream;

use super::frames::Frames;
use crate::limits::ENDING_WAIT;
use crate::protocol::event_stream::{cut, gather_small, revoked};
use crate::protocol::login::Login;

/// Both directions of a stream.
pub(super) struct FramedStream {
    pub(super) frames: Frames,
    send: Option<SendStream>,
}

impl FramedStream {
    pub(super) fn new(frames: Frames, send: Option<SendStream>) -> Self {
        Self { frames, send }
    }

    /// Writes whole frames. `false` when the client is gone.
    pub(super) async fn write(&mut self, frames: &mut Vec<Bytes>) -> bool {
        let Some(send) = &mut self.send else {
            frames.clear();
            return true;
        };
        gather_small(frames);
        let written = send.write_all_chunks(frames).await.is_ok();
        frames.clear();
        written
    }

    /// The same for as long as the login lasts.
    pub(super) async fn write_while(&mut self, login: &Login, frames: &mut Vec<Bytes>) -> bool {
        let written = {
            let writing = self.write(frames);
            tokio::pin!(writing);
            tokio::select! {
                biased;
                written = &mut writing => Some(written),
                () = revoked(login) => tokio::time::timeout(ENDING_WAIT, writing).await.ok(),
            }
        };
        if written.is_none() {
            self.cut();
        }
        written.unwrap_or(false)
    }

    /// Says no more, also not what is on its way.
    pub(super) fn cut(&mut self) {
        if let Some(mut send) = self.send.take() {
            cut(&mut send);
        }
    }

    /// Resolves when the client does not want answers any more, or is gone.
    pub(super) fn gone(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.send.as_ref().map(SendStream::stopped);
        async move {
            match stopped {
                Some(stopped) => drop(stopped.await),
                None => std::future::pending().await,
            }
        }
    }

    pub(super) async fn finish(&mut self) {
        if let Some(mut send) = self.send.take() {
            // A stream that the client stopped already needs no end.
            let _ = send.finish();
            // Dropping the handle before everything is acknowledged would not lose it; waiting here keeps the
            // connection's task count honest. The connection's end resolves it, too.
            let _ = send.stopped().await;
        }
    }
}
