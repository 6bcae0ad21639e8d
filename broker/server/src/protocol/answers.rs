//! Queues the outgoing answers of one stream.
//!
//! A publish reserves a slot when it is read. The thread that completes the publish, often a journal thread, fills the
//! slot. All answers that are ready go out in one write.

use std::sync::{Arc, OnceLock, Weak};

use bytes::{Bytes, BytesMut};
use felix_wire::error::Failure;
use felix_wire::negotiate::Peer;
use felix_wire::session::{Slot, Window};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::direct_answer::{self, AnswerSender};
use crate::limits::CALLS_UNANSWERED_MAX;

/// The most bytes that are reserved for replies before they are written.
const REPLIES_RESERVED_MAX: usize = 64 * 1024;

/// The answers of one stream.
#[derive(Debug)]
pub(crate) struct AnswerQueue {
    state: Mutex<AnswerState>,
    ready: Notify,
    /// Set if a journal thread may write to the stream.
    sender: OnceLock<Weak<dyn AnswerSender>>,
}

#[derive(Debug)]
struct AnswerState {
    window: Window<Bytes>,
    ready: Vec<Bytes>,
    /// Encoded replies to calls, concatenated.
    replies: BytesMut,
    /// The size of the replies that were last taken. The next ones are likely to need as much.
    last_replies_bytes: usize,
    /// The number of calls whose replies are not yet sent. When it reaches its limit, the broker
    /// stops reading the client's requests.
    calls: usize,
    /// How many replies there are in `replies` and `ready`.
    replied: usize,
    /// Bytes of chunked replies in `ready`.
    unsent: usize,
    abandoned: bool,
    /// The error for calls that are dropped without an answer.
    ending: Option<Failure>,
}

/// A reserved position in the order of answers. Dropping it unfilled marks the stream as broken, because later answers
/// would wait for it forever.
#[derive(Debug)]
pub(crate) struct AnswerSlot {
    answers: Arc<AnswerQueue>,
    slot: Option<Slot>,
}

/// A publish was dropped without an answer. The stream must end, because later answers may not be sent ahead of the
/// missing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a publish was dropped without an answer")]
pub(crate) struct Abandoned;

impl AnswerQueue {
    pub(crate) fn new(peer: &Peer) -> Arc<Self> {
        let state = AnswerState {
            window: Window::new(peer),
            ready: Vec::new(),
            replies: BytesMut::new(),
            last_replies_bytes: 0,
            calls: 0,
            replied: 0,
            unsent: 0,
            abandoned: false,
            ending: None,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            ready: Notify::new(),
            sender: OnceLock::new(),
        })
    }

    pub(crate) fn set_sender(&self, sender: Weak<dyn AnswerSender>) {
        self.sender.get_or_init(|| sender);
    }

    /// Reserves the next slot.
    pub(crate) fn reserve(self: &Arc<Self>) -> AnswerSlot {
        let slot = self.lock().window.take();
        AnswerSlot {
            answers: Arc::clone(self),
            slot: Some(slot),
        }
    }

    /// Queues an answer that needs no slot. Such answers are sent in the order they are pushed.
    pub(crate) fn push(&self, answer: Bytes) {
        self.lock().ready.push(answer);
        self.ready.notify_one();
    }

    /// Sets the error for calls that are dropped without an answer from now on.
    pub(crate) fn ends_with(&self, failure: Failure) {
        self.lock().ending = Some(failure);
    }

    /// The error for a dropped call, if one is set. It replaces the usual "outcome unknown".
    pub(crate) fn ending(&self) -> Option<Failure> {
        self.lock().ending.clone()
    }

    /// Adds newly received calls to the count of unanswered calls.
    pub(crate) fn calls_begin(&self, count: usize) {
        self.lock().calls += count;
    }

    /// Writes the replies to some calls, under one lock.
    pub(crate) fn calls_end<T>(
        &self,
        replies: impl IntoIterator<Item = T>,
        mut encode: impl FnMut(T, &mut BytesMut),
    ) {
        let mut state = self.lock();
        let before = state.replied;
        for reply in replies {
            if state.replies.is_empty() {
                // Leave room for a few more replies than last time, because growing copies them all.
                let bytes = state.last_replies_bytes * 5 / 4;
                state.replies.reserve(bytes);
            }
            encode(reply, &mut state.replies);
            state.replied += 1;
        }
        let wake = before == 0 && state.replied > 0;
        drop(state);
        if wake {
            self.send_soon();
        }
    }

    /// Queues the reply to a call as separate chunks, without copying them.
    pub(crate) fn call_ends_with(&self, head: Bytes, behind: Vec<Bytes>) {
        let mut state = self.lock();
        state.unsent += head.len() + behind.iter().map(Bytes::len).sum::<usize>();
        state.ready.push(head);
        state.ready.extend(behind);
        state.replied += 1;
        drop(state);
        self.ready.notify_one();
    }

    /// Counts an in-process call as done. Such a call is answered through a separate channel, so no reply is queued.
    pub(crate) fn call_ends_in_process(&self) {
        let mut state = self.lock();
        state.calls = state.calls.saturating_sub(1);
        drop(state);
        self.ready.notify_one();
    }

    /// The size of the chunked replies that have not yet been taken for sending.
    pub(crate) fn unsent(&self) -> usize {
        self.lock().unsent
    }

    /// Whether the stream must send an answer before it reads more requests.
    pub(crate) fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// How many more calls the stream may read.
    pub(crate) fn room(&self) -> usize {
        let state = self.lock();
        match state.window.is_full() {
            true => 0,
            false => CALLS_UNANSWERED_MAX.saturating_sub(state.calls),
        }
    }

    /// Whether every publish and call is answered, and every answer was taken for sending.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.lock();
        state.window.is_empty() && state.calls == 0 && state.ready.is_empty()
    }

    /// Moves the answers that are ready into `out`.
    ///
    /// # Errors
    /// [`Abandoned`] once a slot has been dropped unfilled.
    pub(crate) fn take(&self, out: &mut Vec<Bytes>) -> Result<(), Abandoned> {
        let mut state = self.lock();
        state.unsent = 0;
        out.append(&mut state.ready);
        if !state.replies.is_empty() {
            state.last_replies_bytes = state.replies.len().min(REPLIES_RESERVED_MAX);
            out.push(std::mem::take(&mut state.replies).freeze());
        }
        state.calls = state
            .calls
            .saturating_sub(std::mem::take(&mut state.replied));
        if state.abandoned {
            Err(Abandoned)
        } else {
            Ok(())
        }
    }

    /// Waits until an answer may be ready. Cancel-safe.
    pub(crate) async fn ready(&self) {
        self.ready.notified().await;
    }

    /// Ends the wait in [`Self::ready`].
    pub(crate) fn wake_task(&self) {
        self.ready.notify_one();
    }

    /// Gets new answers sent, by this thread or by the stream's task.
    fn send_soon(&self) {
        if !self.sender.get().is_some_and(direct_answer::defer) {
            self.wake_task();
        }
    }

    fn fill(&self, slot: Slot, answer: Bytes, is_stored: bool) {
        let mut state = self.lock();
        let AnswerState { window, ready, .. } = &mut *state;
        let before = ready.len();
        if is_stored {
            window.acknowledge(slot, answer, ready);
        } else {
            window.fill(slot, answer, ready);
        }
        let wake = ready.len() > before;
        drop(state);
        if wake {
            self.send_soon();
        }
    }

    fn lock(&self) -> MutexGuard<'_, AnswerState> {
        self.state.lock()
    }
}

impl AnswerSlot {
    /// Answers the request with a whole frame.
    pub(crate) fn fill(self, answer: Bytes) {
        self.fill_publish(answer, false);
    }

    /// Like [`Self::fill`], for a publish. If the publish was stored, its answer may be sent before earlier ones.
    pub(crate) fn fill_publish(mut self, answer: Bytes, is_stored: bool) {
        if let Some(slot) = self.slot.take() {
            self.answers.fill(slot, answer, is_stored);
        }
    }
}

impl Drop for AnswerSlot {
    fn drop(&mut self) {
        if self.slot.is_some() {
            self.answers.lock().abandoned = true;
            self.answers.ready.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use felix_wire::extension::Extensions;
    use felix_wire::flags::Flags;
    use felix_wire::negotiate::Features;

    use super::*;

    fn ordered() -> Arc<AnswerQueue> {
        AnswerQueue::new(&Peer {
            flags: Flags::ALL,
            features: Features::ALL,
            extensions: Extensions::NONE,
            publish_window: Some(3),
        })
    }

    fn taken(answers: &AnswerQueue) -> Vec<Bytes> {
        let mut out = Vec::new();
        answers.take(&mut out).unwrap();
        out
    }

    #[test]
    fn answers_leave_in_the_order_of_their_requests() {
        let answers = ordered();
        let (first, second, third) = (answers.reserve(), answers.reserve(), answers.reserve());
        assert!(answers.is_full());
        second.fill(Bytes::from_static(b"2"));
        assert!(taken(&answers).is_empty());
        first.fill(Bytes::from_static(b"1"));
        assert_eq!(taken(&answers), ["1", "2"]);
        third.fill(Bytes::from_static(b"3"));
        assert!(!answers.is_idle());
        assert_eq!(taken(&answers), ["3"]);
        assert!(answers.is_idle());
    }

    #[test]
    fn a_dropped_publish_breaks_the_stream_instead_of_being_overtaken() {
        let answers = ordered();
        drop(answers.reserve());
        assert_eq!(answers.take(&mut Vec::new()), Err(Abandoned));
    }

    #[test]
    fn replies_are_joined_into_one_chunk_in_completion_order() {
        let answers = ordered();
        answers.calls_begin(2);
        assert!(!answers.is_idle());
        answers.calls_end([b"second"], |reply, into| into.extend_from_slice(reply));
        answers.calls_end([b"first"], |reply, into| into.extend_from_slice(reply));
        assert_eq!(taken(&answers), ["secondfirst"]);
        assert!(answers.is_idle());
    }

    #[test]
    fn a_stream_stays_full_until_its_replies_are_taken() {
        let answers = ordered();
        answers.calls_begin(CALLS_UNANSWERED_MAX);
        answers.calls_end([b"x"], |reply, into| into.extend_from_slice(reply));
        assert!(answers.is_full());
        assert_eq!(taken(&answers), ["x"]);
        assert!(!answers.is_full());
    }

    #[tokio::test]
    async fn an_answer_wakes_the_writer() {
        let answers = ordered();
        let place = answers.reserve();
        let filler = tokio::spawn(async move { place.fill(Bytes::from_static(b"x")) });
        answers.ready().await;
        filler.await.unwrap();
        assert_eq!(taken(&answers), ["x"]);
    }
}
