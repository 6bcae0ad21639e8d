//! Lets a chain hold a log, so that nothing else writes its batches.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::{Inbox, QueuedLog};
use crate::journal::pool::{Pool, Turn};

impl QueuedLog {
    /// Keeps everybody but a chain from writing the log, until [`Self::release`] is called. Returns `false` unless the
    /// log is idle and can write ahead.
    pub(in crate::journal) fn hold(&self) -> bool {
        let writer = self.writer.try_lock();
        let mut inbox = self.inbox();
        let is_free = !inbox.queued && !inbox.closed;
        if !is_free || !writer.as_ref().is_some_and(|it| it.can_write_ahead()) {
            return false;
        }
        (inbox.queued, inbox.is_held) = (true, true);
        true
    }

    pub(in crate::journal) fn take_held(&self) -> Vec<Bytes> {
        self.inbox().batches.drain(..).collect()
    }

    pub(in crate::journal) fn release(self: &Arc<Self>, pool: &Pool) {
        self.inbox().is_held = false;
        self.released.notify_all();
        if self.has_more() {
            pool.queue(Turn::Write(Arc::clone(self)));
        }
    }

    /// Locks the inbox as soon as no chain holds the log.
    pub(super) fn inbox_after_chain(&self) -> MutexGuard<'_, Inbox> {
        let mut inbox = self.inbox();
        self.released.wait_while(&mut inbox, |it| it.is_held);
        inbox
    }
}
