//! Reads and writes frames on a client's stream.

use bytes::Bytes;

use super::frames::Frames;
use super::idle_sender::IdleSender;
use super::inline;
use crate::protocol::event_stream::{gather_small, write_until_revoked};
use crate::protocol::link::SendStream;
use crate::protocol::login::Login;

/// Both directions of a stream.
pub(super) struct FramedStream {
    pub(super) frames: Frames,
    send: Option<Box<dyn SendStream>>,
}

impl FramedStream {
    pub(super) fn new(frames: Frames, send: Option<Box<dyn SendStream>>) -> Self {
        Self { frames, send }
    }

    /// Writes whole frames. `false` when the client is gone.
    pub(super) async fn write(&mut self, frames: &mut Vec<Bytes>) -> bool {
        let Some(send) = &mut self.send else {
            frames.clear();
            return true;
        };
        gather_small(frames);
        let written = send.write_all(frames).await.is_ok();
        frames.clear();
        written
    }

    /// Like [`Self::write`], but resets the stream if the login is revoked and the client does not read in time.
    pub(super) async fn write_while(&mut self, login: &Login, frames: &mut Vec<Bytes>) -> bool {
        let Some(send) = &mut self.send else {
            frames.clear();
            return true;
        };
        let written = write_until_revoked(send.as_mut(), login, frames);
        inline::run_woken(written).await.is_ok()
    }

    /// Lets journal threads send answers until [`Self::take_back`].
    pub(super) fn lend_to(&mut self, sender: &IdleSender) {
        sender.lend(self.send.take());
    }

    /// Returns the bytes that must be written before any others.
    pub(super) fn take_back(&mut self, sender: &IdleSender) -> Vec<Bytes> {
        let loan = sender.take_back();
        self.send = loan.send;
        loan.unsent
    }

    /// Resets the stream, dropping any data that is not yet delivered.
    pub(super) fn cut(&mut self) {
        if let Some(mut send) = self.send.take() {
            send.cut();
        }
    }

    /// Resolves when the client stops the stream or disconnects.
    pub(super) fn gone(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = self.send.as_ref().map(|send| send.stopped());
        async move {
            match stopped {
                Some(stopped) => stopped.await,
                None => std::future::pending().await,
            }
        }
    }

    pub(super) async fn finish(&mut self) {
        if let Some(mut send) = self.send.take() {
            send.finish();
            // Wait until the client has received everything or the connection closes. This only
            // keeps the stream in the connection's task count; dropping the handle earlier would
            // lose no data.
            send.stopped().await;
        }
    }
}
