//! Lets blocking work wait until a majority holds what was written to a replicated log.

use std::sync::atomic::{AtomicU64, Ordering};

use felix_model::Offset;
use parking_lot::{Condvar, Mutex};

/// Tracks how far a leader's log is written and how far it is committed.
#[derive(Debug, Default)]
pub(in crate::logs) struct CommitWait {
    written: AtomicU64,
    state: Mutex<WaitState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WaitState {
    committed: Offset,
    ended: bool,
    waiters: usize,
}

impl CommitWait {
    pub(in crate::logs) fn wrote(&self, end: Offset) {
        self.written.store(end.0, Ordering::Release);
    }

    pub(in crate::logs) fn committed(&self, end: Offset) {
        let mut state = self.state.lock();
        state.committed = state.committed.max(end);
        if state.waiters > 0 {
            self.changed.notify_all();
        }
    }

    /// The end of the last write, whether it is committed or not.
    pub(in crate::logs) fn written(&self) -> Offset {
        Offset(self.written.load(Ordering::Acquire)).max(self.state.lock().committed)
    }

    /// Records that this broker no longer leads the log.
    pub(in crate::logs) fn end(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
    }

    /// Waits until every earlier write is committed and returns the committed mark, or `None` if leadership ended. The
    /// wait is bounded, because a leader without a majority steps down.
    pub(in crate::logs) fn wait(&self) -> Option<Offset> {
        let written = Offset(self.written.load(Ordering::Acquire));
        let mut state = self.state.lock();
        state.waiters += 1;
        self.changed.wait_while(&mut state, |state| {
            !state.ended && state.committed < written
        });
        state.waiters -= 1;
        (!state.ended).then_some(state.committed)
    }
}
