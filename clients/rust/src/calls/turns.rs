//! Queues one client's calls on each key, and decides when each may be sent. Does no I/O.
//!
//! The first call of a queue may always be sent. Another call may *follow* the call before it while that one is in
//! flight. When an attempt fails, the calls behind it wait again, so the calls in flight are always the front of the queue.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use super::detachable::Detach;

/// The queues of the keys that have unfinished calls.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    hasher: RandomState,
    state: Mutex<TurnState>,
}

#[derive(Debug, Default)]
struct TurnState {
    /// Keyed by hash. Two keys with one hash share a queue, which only orders more calls than necessary.
    queues: HashMap<u64, VecDeque<Queued>>,
    last_id: u64,
}

#[derive(Debug)]
struct Queued {
    id: u64,
    stage: Stage,
    waker: Option<Waker>,
    call: Weak<dyn Detach>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// An attempt has begun, but no call can follow it.
    Started,
    InFlight(Lead),
}

/// An attempt that another call can follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lead {
    Read,
    Write {
        series: u64,
        slot: u16,
        sequence: u64,
    },
}

/// A call's place in the queue of one key. Dropping it lets the later calls advance.
#[derive(Debug)]
pub(super) struct Turn {
    turns: Arc<Turns>,
    key: u64,
    id: u64,
}

impl Turns {
    /// Puts a call at the end of the queue of each key, in one step.
    pub(super) fn join(
        self: &Arc<Self>,
        keys: impl Iterator<Item: Hash>,
        call: &Weak<dyn Detach>,
    ) -> Vec<Turn> {
        let mut turns = Vec::with_capacity(1);
        let mut earlier = Vec::new();
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        for key in keys.map(|key| self.hasher.hash_one(key)) {
            let queue = state.queues.entry(key).or_default();
            match queue.back() {
                Some(last) if last.id == id => continue,
                Some(last) => earlier.push(Weak::clone(&last.call)),
                None => {}
            }
            queue.push_back(Queued {
                id,
                stage: Stage::Waiting,
                waker: None,
                call: Weak::clone(call),
            });
            turns.push(Turn {
                turns: Arc::clone(self),
                key,
                id,
            });
        }
        drop(state);
        for call in earlier.iter().filter_map(Weak::upgrade) {
            call.detach();
        }
        turns
    }
}

impl Turn {
    /// Waits until an attempt may begin. Returns the attempt that it follows, or `None` if this call is the first.
    pub(super) async fn start(&self, may_follow: impl Fn(Lead) -> bool) -> Option<Lead> {
        self.wait(|own, before| {
            let followed = match before {
                None => None,
                Some(Stage::InFlight(lead)) if may_follow(lead) => Some(lead),
                Some(Stage::InFlight(_) | Stage::Started | Stage::Waiting) => return Poll::Pending,
            };
            *own = Stage::Started;
            Poll::Ready(followed)
        })
        .await
    }

    /// Lets the next call follow this attempt, which now has its place on a connection.
    pub(super) fn lead(&self, lead: Lead) {
        self.update(|queue, index| {
            if let Some(own) = queue.get_mut(index).filter(|it| it.stage == Stage::Started) {
                own.stage = Stage::InFlight(lead);
                wake(queue.get_mut(index + 1));
            }
        });
    }

    /// Ends a failed attempt. Returns whether it is the first failure, rather than one behind an earlier call's.
    pub(super) fn fail(&self) -> bool {
        let failed = self.update(|queue, index| {
            let mut failed = 0;
            for call in queue.range_mut(index..) {
                if std::mem::replace(&mut call.stage, Stage::Waiting) == Stage::Waiting {
                    break;
                }
                failed += 1;
                wake(Some(call));
            }
            failed
        });
        failed.is_some_and(|failed: usize| failed > 0)
    }

    /// Waits until the earlier calls have ended. Returns `false` as soon as one of them has to be repeated, because
    /// that repeat may read a newer value than this attempt did.
    pub(super) async fn confirm(&self) -> bool {
        self.wait(|own, before| match (*own, before) {
            (Stage::Waiting, _) => Poll::Ready(false),
            (Stage::Started | Stage::InFlight(_), None) => Poll::Ready(true),
            (Stage::Started | Stage::InFlight(_), Some(_)) => Poll::Pending,
        })
        .await
    }

    /// Polls `step` with the stages of this call and of the one before it.
    async fn wait<T>(&self, step: impl Fn(&mut Stage, Option<Stage>) -> Poll<T>) -> T {
        poll_fn(|cx| {
            let polled = self.update(|queue, index| {
                let before = index.checked_sub(1).and_then(|before| queue.get(before));
                let before = before.map(|call| call.stage);
                let own = queue.get_mut(index)?;
                let polled = step(&mut own.stage, before);
                own.waker = polled.is_pending().then(|| cx.waker().clone());
                Some(polled)
            });
            polled.flatten().unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Passes this call's queue, and its index there, to `change`.
    fn update<T>(&self, change: impl FnOnce(&mut VecDeque<Queued>, usize) -> T) -> Option<T> {
        let mut state = self.turns.state.lock();
        let Entry::Occupied(mut entry) = state.queues.entry(self.key) else {
            return None;
        };
        let queue = entry.get_mut();
        let index = queue.binary_search_by_key(&self.id, |call| call.id).ok()?;
        let changed = change(queue, index);
        if queue.is_empty() {
            entry.remove();
        }
        Some(changed)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.update(|queue, index| {
            queue.remove(index);
            wake(queue.get_mut(index));
        });
    }
}

fn wake(call: Option<&mut Queued>) {
    if let Some(waker) = call.and_then(|call| call.waker.take()) {
        waker.wake();
    }
}
