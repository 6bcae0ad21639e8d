//! The handle through which a broker writes to a log that it leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use felix_engine::replica::History;
use felix_journal::LogHandle;
use felix_model::{Generation, Offset};
use tokio::sync::oneshot;

use crate::context::{Command, Mailbox};

/// This broker does not lead the log now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this broker does not lead the log; look up its leader and try again")]
pub struct NotLeading;

/// See [`Leader::on_confirmed`].
pub type OnConfirmed = Box<dyn FnOnce() + Send>;

/// The right to write to a log under one generation. Dropping the handle releases that right.
#[derive(Debug)]
pub struct Leader {
    /// The generation that every batch must carry.
    pub generation: Generation,
    /// The log's oldest offset when this handle was created.
    pub start: Offset,
    /// The log's end when this handle was created. Everything below it is committed, and the first write begins here.
    pub end: Offset,
    /// The generations of the log, up to this one.
    pub history: History,
    /// The local log. Use it only for reads, retention, rolling and compaction, and only below the committed mark.
    /// Followers repeat retention and compaction automatically. Never write to it or close it.
    pub log: LogHandle,
    pub(crate) serial: u64,
    pub(crate) mailbox: Mailbox,
    pub(crate) timed_out: Arc<AtomicBool>,
}

impl Leader {
    /// Queues a batch that continues the log and ends at `end` (exclusive). This call never blocks and never invokes a
    /// completion callback itself. The caller must limit how much is uncommitted.
    pub fn write(&self, batch: Bytes, end: Offset) {
        debug_assert!(
            felix_model::BatchHeader::parse(&batch).is_ok_and(|header| header.next_offset() == end)
        );
        self.mailbox.post(Command::Write(self.serial, batch));
    }

    /// Confirms with a majority that no newer leader had started when this was called. For a linearizable read, read
    /// the value, confirm, and then answer. Concurrent calls share one round of messages.
    ///
    /// # Errors
    /// Fails if this leader is deposed or released before a majority answers. If no majority answers within the commit
    /// deadline, the leader steps down.
    pub async fn confirm(&self) -> Result<(), NotLeading> {
        let (reply, answer) = oneshot::channel();
        self.on_confirmed(Box::new(|| _ = reply.send(())));
        answer.await.map_err(|_| NotLeading)
    }

    /// Like [`Self::confirm`], but the log's task calls `then` itself, which must not block. If the confirmation
    /// fails, `then` is dropped, possibly before this returns.
    pub fn on_confirmed(&self, then: OnConfirmed) {
        self.mailbox.post(Command::Confirm(self.serial, then));
    }

    /// Whether this leader stepped down because no majority answered in time. The flag is set before the waiting writes
    /// and reads fail.
    #[must_use]
    pub fn timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Acquire)
    }

    /// Releases the handle, but the broker remains the leader. Earlier writes are still replicated and later ones are
    /// dropped. A completion that is already under way may still arrive.
    pub fn release(&self) {
        self.mailbox.post(Command::Release(self.serial));
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.release();
    }
}
