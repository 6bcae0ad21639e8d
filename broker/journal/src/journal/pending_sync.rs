//! Lets the caller write and sync a lone batch on its own thread, which saves two wake-ups.

use std::sync::Arc;

use bytes::Bytes;
use felix_model::Offset;

use super::LogHandle;
use super::pool::Pool;
use super::queued_log::{QueuedLog, Thread};

/// A queued batch that no thread is writing yet. Dropping this passes it to the journal's threads.
#[derive(Debug)]
pub struct PendingSync {
    /// `None` once nothing is left to write.
    queued_log: Option<Arc<QueuedLog>>,
    pool: Arc<Pool>,
}

impl LogHandle {
    /// Like [`LogHandle::write`], but may return the write for the caller to run. It does so if the log syncs on
    /// commit, has a single writer and is on a fast disk.
    pub fn offer_write(&self, batch: Bytes, end: Offset) -> Option<PendingSync> {
        let queued_log = &self.owner.queued_log;
        if !queued_log.suits_caller() {
            self.write(batch, end);
            return None;
        }
        queued_log.push(batch).then(|| PendingSync {
            queued_log: Some(Arc::clone(queued_log)),
            pool: Arc::clone(&self.owner.pool),
        })
    }
}

impl PendingSync {
    /// Writes and syncs what is queued, and only then calls the log's completions. Blocking.
    pub fn run(mut self) {
        self.queued_log
            .take_if(|queued_log| !queued_log.turn(&self.pool, Thread::Caller));
    }
}

impl Drop for PendingSync {
    fn drop(&mut self) {
        if let Some(queued_log) = &self.queued_log {
            self.pool.write_later(queued_log);
        }
    }
}
