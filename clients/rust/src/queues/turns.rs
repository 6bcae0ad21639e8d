//! Keeps a queue's calls on one job id in the order in which they were made.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests::Text;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallKind {
    /// Adds with the same key go to the same shard in their order, so they do not wait for each other.
    Add,
    /// A cancellation, a retry, or an add with another key than the unfinished ones.
    Change,
    /// No call waits for a read.
    Read,
}

/// The unfinished calls, by job id.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeMap<Text, Calls>>>);

#[derive(Debug, Default)]
struct Calls {
    unfinished: BTreeSet<(CallKind, u64)>,
    /// The key of the unfinished adds.
    key: Option<Bytes>,
    count: u64,
    ended: Arc<Notify>,
}

/// One call's place in the order. Later calls wait until it is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    turns: Turns,
    id: Text,
    kind: CallKind,
    number: u64,
    ended: Arc<Notify>,
}

impl Turns {
    pub(super) fn take(&self, id: Text, kind: CallKind) -> Turn {
        self.take_as(id, |_| kind)
    }

    pub(super) fn take_for_add(&self, id: Text, key: Option<&Bytes>) -> Turn {
        self.take_as(id, |calls| {
            let has_adds = matches!(calls.unfinished.first(), Some((CallKind::Add, _)));
            if has_adds && calls.key.as_ref() != key {
                return CallKind::Change;
            }
            calls.key = key.cloned();
            CallKind::Add
        })
    }

    fn take_as(&self, id: Text, kind: impl FnOnce(&mut Calls) -> CallKind) -> Turn {
        let mut by_id = self.0.lock();
        let calls = by_id.entry(id.clone()).or_default();
        let kind = kind(calls);
        calls.count += 1;
        calls.unfinished.insert((kind, calls.count));
        Turn {
            turns: self.clone(),
            id,
            kind,
            number: calls.count,
            ended: Arc::clone(&calls.ended),
        }
    }
}

impl Turn {
    /// Whether the earlier calls that this one must follow have ended.
    pub(super) fn is_due(&self) -> bool {
        let by_id = self.turns.0.lock();
        let calls = by_id.get(&self.id);
        let is_behind = |kind| {
            let earlier = (kind, 0)..(kind, self.number);
            calls.is_some_and(|it| it.unfinished.range(earlier).next().is_some())
        };
        !is_behind(CallKind::Change) && (self.kind == CallKind::Add || !is_behind(CallKind::Add))
    }

    /// Waits until the call [is due](Self::is_due), but at most for `limit`: a program may have stopped polling an
    /// earlier call.
    pub(super) async fn wait(&self, limit: Duration) {
        if self.is_due() {
            return;
        }
        let waiting = async {
            loop {
                let ended = self.ended.notified();
                if self.is_due() {
                    return;
                }
                ended.await;
            }
        };
        if timeout(limit, waiting).await.is_err() {
            tracing::warn!(id = %self.id, "an earlier call on this job has not ended, so a later one goes ahead");
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut by_id = self.turns.0.lock();
        if let Some(calls) = by_id.get_mut(&self.id) {
            calls.unfinished.remove(&(self.kind, self.number));
            if calls.unfinished.is_empty() {
                by_id.remove(&self.id);
            }
        }
        drop(by_id);
        self.ended.notify_waiters();
    }
}
