//! Waits for a commit on any of several shards.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::logs::stream::shard::{CommitWatch, StreamActor};

/// Wakes a fetch when one of its shards commits. If a commit arrives while the fetch is not waiting, its next wait
/// returns at once.
#[derive(Debug)]
pub(super) struct Watch {
    waker: Arc<Notify>,
    _shards: Vec<CommitWatch>,
}

impl Watch {
    pub(super) fn new<'a>(
        actors: impl Iterator<Item = &'a Arc<StreamActor>>,
        waker: Arc<Notify>,
    ) -> Self {
        Self {
            _shards: actors.map(|actor| actor.watch(&waker)).collect(),
            waker,
        }
    }

    /// Waits for a commit. Returns `false` if the deadline passes first.
    pub(super) async fn woken(&self, until: Instant) -> bool {
        timeout_at(until, self.waker.notified()).await.is_ok()
    }
}
