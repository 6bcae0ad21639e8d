//! Shares one subscription or watch at the broker among all browsers that read the same stream or cache.
//!
//! Each browser first subscribes with its own token, so the broker authorises it. The shared subscription, called a
//! feed, borrows the connection and token of its oldest reader. If that browser leaves or is refused, the feed resumes
//! with the connection and token of the next oldest.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::task::{Context, Poll};

use felix_client::ReadFailed;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ring::{End, Ring, RingRead, Weighed, poll_take};
use crate::limits::EVENTS_PER_FLUSH;

/// Names the stream or cache that a feed reads.
pub(crate) trait Source: Clone + Debug + Eq + Hash + Send + Sync + 'static {
    /// A client that reaches the broker with one browser's token.
    type Handle: Clone + Debug + Send;
    /// One record or change.
    type Item: Weighed + Debug + Send + Sync;
    /// The current state, such as a cache's entries, that a new reader receives before any items.
    type Snapshot: Default + Debug + Send;
}

/// All of the gateway's stream feeds, or all of its cache feeds.
#[derive(Debug)]
pub(crate) struct Feeds<S: Source>(Mutex<HashMap<S, Arc<Feed<S>>>>);

#[derive(Debug)]
pub(super) struct Feed<S: Source> {
    pub(super) source: S,
    pub(super) state: Mutex<FeedState<S>>,
    reader_left: Notify,
}

#[derive(Debug)]
pub(super) struct FeedState<S: Source> {
    pub(super) ring: Ring<S::Item>,
    pub(super) snapshot: S::Snapshot,
    /// Each reading browser's client, by reader id. The feed reads through one of them.
    handles: BTreeMap<u64, S::Handle>,
    last_id: u64,
}

/// A browser's position in a feed. Dropping the reader removes the browser from the feed.
#[derive(Debug)]
pub(crate) struct Reader<S: Source> {
    feeds: Arc<Feeds<S>>,
    feed: Arc<Feed<S>>,
    id: u64,
    position: u64,
    waker: Arc<AtomicWaker>,
    /// The offset of the first item that this reader gets from the feed, or `None` if the source has no offsets.
    pub(super) from: Option<u64>,
}

/// Why a feed stopped reading through one browser's client.
pub(super) enum Stopped {
    /// The feed must reopen its subscription or watch, because the browser left or the broker is resending a
    /// cache's entries.
    Restart,
    /// The broker refused this browser or ended its subscription.
    Failed(ReadFailed),
    Ended(End),
}

impl<S: Source> Default for Feeds<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: Source> Feeds<S> {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Adds a browser to the feed of `source`. If there is no feed yet, starts one at `offset`. In that case,
    /// `start` is called to create the function that reads the source.
    pub(super) fn join<R, F>(
        self: &Arc<Self>,
        source: &S,
        handle: &S::Handle,
        offset: Option<u64>,
        start: impl FnOnce() -> R,
    ) -> Reader<S>
    where
        R: FnMut(Arc<Feed<S>>, S::Handle) -> F + Send + 'static,
        F: Future<Output = Stopped> + Send + 'static,
    {
        let mut feeds = self.0.lock();
        if let Some(feed) = feeds.get(source) {
            return self.add_reader(feed, handle);
        }
        let feed = Arc::new(Feed::new(source.clone(), offset));
        feeds.insert(source.clone(), Arc::clone(&feed));
        let reader = self.add_reader(&feed, handle);
        tokio::spawn(Arc::clone(self).run(feed, reader.id, handle.clone(), start()));
        reader
    }

    fn add_reader(self: &Arc<Self>, feed: &Arc<Feed<S>>, handle: &S::Handle) -> Reader<S> {
        let waker = Arc::new(AtomicWaker::new());
        let mut state = feed.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.handles.insert(id, handle.clone());
        state.ring.enter(id, Arc::clone(&waker));
        Reader {
            feeds: Arc::clone(self),
            feed: Arc::clone(feed),
            id,
            position: state.ring.tail(),
            waker,
            from: state.ring.next_offset(),
        }
    }

    /// Runs the feed: calls `read` with one browser's client after another, until the source ends or no client is left.
    async fn run<F: Future<Output = Stopped>>(
        self: Arc<Self>,
        feed: Arc<Feed<S>>,
        mut id: u64,
        mut handle: S::Handle,
        mut read: impl FnMut(Arc<Feed<S>>, S::Handle) -> F,
    ) {
        let mut why = "no remaining browser may read this stream or cache".to_owned();
        let end = loop {
            let reading = read(Arc::clone(&feed), handle);
            let stopped = tokio::select! {
                () = feed.wait_until_left(id) => Stopped::Restart,
                stopped = reading => stopped,
            };
            match stopped {
                Stopped::Restart => {}
                Stopped::Failed(failed) => {
                    tracing::debug!(source = ?feed.source, %failed, "a shared subscription failed; trying another browser's token");
                    // Stop using this browser's token, but keep the browser as a reader. If the user has lost
                    // permission, the browser's session notices that separately and ends the subscription.
                    feed.state.lock().handles.remove(&id);
                    why = failed.to_string();
                }
                Stopped::Ended(end) => break end,
            }
            let state = feed.state.lock();
            let Some((next_id, next_handle)) = state.handles.first_key_value() else {
                break End::Over { why };
            };
            id = *next_id;
            handle = next_handle.clone();
        };
        // Remove the feed before ending it, so that no browser joins a feed that has ended.
        remove(&mut self.0.lock(), &feed);
        feed.state.lock().ring.end(end);
    }
}

/// Removes this feed, unless a newer one has replaced it.
fn remove<S: Source>(feeds: &mut HashMap<S, Arc<Feed<S>>>, feed: &Arc<Feed<S>>) {
    let listed = feeds.get(&feed.source);
    if listed.is_some_and(|listed| Arc::ptr_eq(listed, feed)) {
        feeds.remove(&feed.source);
    }
}

impl<S: Source> Feed<S> {
    pub(super) fn new(source: S, offset: Option<u64>) -> Self {
        Self {
            source,
            state: Mutex::new(FeedState {
                ring: Ring::starting_at(offset),
                snapshot: S::Snapshot::default(),
                handles: BTreeMap::new(),
                last_id: 0,
            }),
            reader_left: Notify::new(),
        }
    }

    async fn wait_until_left(&self, id: u64) {
        while self.state.lock().handles.contains_key(&id) {
            self.reader_left.notified().await;
        }
    }
}

impl<S: Source> Reader<S> {
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<RingRead<S::Item>> {
        self.poll_with(cx, |state, position| {
            state.ring.take(position, EVENTS_PER_FLUSH)
        })
    }

    /// Calls `look` with the feed's state and this reader's position. Returns `Pending` until `look` returns a
    /// value.
    pub(super) fn poll_with<T>(
        &mut self,
        cx: &mut Context<'_>,
        look: impl Fn(&FeedState<S>, &mut u64) -> Option<T>,
    ) -> Poll<T> {
        poll_take(&self.waker, cx, || {
            look(&self.feed.state.lock(), &mut self.position)
        })
    }

    pub(super) fn skip_to_tail(&mut self) {
        self.position = self.feed.state.lock().ring.tail();
    }
}

impl<S: Source> Drop for Reader<S> {
    fn drop(&mut self) {
        // Hold both locks, so that no browser joins a feed that its last reader is leaving.
        let mut feeds = self.feeds.0.lock();
        let mut state = self.feed.state.lock();
        state.ring.leave(self.id);
        state.handles.remove(&self.id);
        if state.handles.is_empty() {
            remove(&mut feeds, &self.feed);
        }
        self.feed.reader_left.notify_one();
    }
}
