//! Carries calls of the `requests` and `raw` extensions. Many may be unanswered, and answers come in any order.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use felix_wire::extension::requests::{Ask, Call, Reply};
use felix_wire::extension::{Answer, Extensions, Refused};
use felix_wire::frame::Incoming;
use felix_wire::message::Message;
use felix_wire::publish::PublishTooLong;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::frames::Frames;
use crate::in_process::NearCall;
use crate::limits::{ANSWERS_PER_TURN_MIN, CALL_BYTES, CALLS_UNANSWERED};
use crate::publish::Outbox;
use crate::session::{Opened, RequestFailed, is_token_expired};
use crate::token::TokenUsed;
use crate::transport::SendStream;

/// A channel for calls to one broker. Clones share it.
#[derive(Clone, Debug)]
pub(crate) enum Line {
    /// A stream on a connection. It ends with the connection.
    Stream(Arc<Shared>),
    /// A channel to a broker in this process.
    Near(Arc<InProcessLine>),
}

/// The call channel to a broker in this process.
#[derive(Debug)]
pub(crate) struct InProcessLine {
    calls: mpsc::Sender<NearCall>,
    /// Set when the token has expired or the client was closed.
    over: AtomicBool,
    key: TokenUsed,
}

#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
    /// Notified when there is something to write, or the stream is lost.
    wake: Notify,
    /// Notified when `next_deadline` becomes earlier, or the stream is lost.
    wake_timer: Notify,
    /// These semaphores limit the number of unanswered calls (`window`) and their total bytes (`room`).
    window: Arc<Semaphore>,
    room: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct State {
    outbox: Outbox,
    pending: HashMap<u64, Pending, BuildHasherDefault<CorrelationHasher>>,
    /// No pending call has a deadline earlier than this. One timer serves all calls, because a timer per call would
    /// cost more than the call itself.
    next_deadline: Option<Instant>,
    correlation: u64,
    lost: Option<String>,
}

/// A cheap hasher for correlation ids. The client chooses the ids itself, so the hash need not resist attacks.
#[derive(Default)]
struct CorrelationHasher(u64);

impl Hasher for CorrelationHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(byte.into()));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// An unanswered call. Its permits are freed when the answer arrives, even if the caller has not read it.
#[derive(Debug)]
struct Pending {
    answer: oneshot::Sender<Result<Reply, Refused>>,
    deadline: Instant,
    _window: OwnedSemaphorePermit,
    _room: OwnedSemaphorePermit,
}

/// A call in flight. Dropping it discards the answer.
#[derive(Debug)]
pub(crate) struct Sent {
    over: Over,
    answered: oneshot::Receiver<Result<Reply, Refused>>,
}

#[derive(Debug)]
enum Over {
    Stream {
        shared: Arc<Shared>,
        correlation: u64,
    },
    Near(Arc<InProcessLine>, Instant),
}

impl Sent {
    /// Waits for the answer. Returns `None` at the call's deadline.
    pub(crate) async fn answer(&mut self) -> Result<Option<Result<Reply, Refused>>, RequestFailed> {
        let why = match &self.over {
            Over::Stream { shared, .. } => match (&mut self.answered).await {
                Ok(answer) => return Ok(Some(answer)),
                Err(_) => shared.lock().lost.clone(),
            },
            Over::Near(line, deadline) => {
                match Box::pin(timeout_at(*deadline, &mut self.answered)).await {
                    Ok(Ok(answer)) => {
                        line.check_expiry(&answer);
                        return Ok(Some(answer));
                    }
                    Ok(Err(_)) => Some("the broker closed the call channel".to_owned()),
                    Err(_) => None,
                }
            }
        };
        why.map_or(Ok(None), |why| Err(RequestFailed::Lost { sent: true, why }))
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        if let Over::Stream {
            shared,
            correlation,
        } = &self.over
            && !self.answered.is_terminated()
        {
            shared.lock().pending.remove(correlation);
        }
    }
}

impl InProcessLine {
    async fn send(self: &Arc<Self>, call: &Call, deadline: Instant) -> Result<Sent, RequestFailed> {
        let (answer, answered) = oneshot::channel();
        let sent = self.calls.send((call.clone(), answer)).await;
        sent.map_err(|closed| RequestFailed::Lost {
            sent: false,
            why: closed.to_string(),
        })?;
        Ok(Sent {
            over: Over::Near(Arc::clone(self), deadline),
            answered,
        })
    }

    fn check_expiry(&self, answer: &Result<Reply, Refused>) {
        if let Err(refused) = answer
            && is_token_expired(&refused.failure)
            && !self.key.source.is_fixed()
        {
            self.key.source.invalidate(&self.key.token);
            self.over.store(true, Ordering::Relaxed);
        }
    }
}

impl Line {
    /// Starts the read, write and timeout tasks for a newly opened call stream.
    pub(crate) fn start(opened: Opened, key: TokenUsed) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            wake: Notify::new(),
            wake_timer: Notify::new(),
            window: Arc::new(Semaphore::new(CALLS_UNANSWERED)),
            room: Arc::new(Semaphore::new(CALL_BYTES as usize)),
        });
        tokio::spawn(write(Arc::clone(&shared), opened.send));
        tokio::spawn(time_out(Arc::clone(&shared)));
        let granted = opened.granted.extensions;
        tokio::spawn(read(Arc::clone(&shared), opened.frames, granted, key));
        Self::Stream(shared)
    }

    /// Wraps a channel to a broker in this process.
    pub(crate) fn near(calls: mpsc::Sender<NearCall>, key: TokenUsed) -> Self {
        Self::Near(Arc::new(InProcessLine {
            calls,
            over: AtomicBool::new(false),
            key,
        }))
    }

    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Self::Stream(shared) => shared.lock().lost.is_some(),
            Self::Near(line) => line.calls.is_closed() || line.over.load(Ordering::Relaxed),
        }
    }

    /// Ends the stream without waiting for answers.
    pub(crate) fn end(&self) {
        match self {
            Self::Stream(shared) => shared.lose("the client was closed".to_owned()),
            // The pending in-process calls need no cleanup here: they are dropped together with the client that made
            // them.
            Self::Near(line) => line.over.store(true, Ordering::Relaxed),
        }
    }

    /// Sends a call after the earlier ones, as soon as there is capacity. `deadline` limits the wait for its answer.
    pub(crate) async fn send(&self, call: &Call, deadline: Instant) -> Result<Sent, RequestFailed> {
        match self {
            Self::Stream(shared) => Shared::send(shared, call, deadline).await,
            Self::Near(line) => Box::pin(line.send(call, deadline)).await,
        }
    }
}

impl Shared {
    async fn send(
        shared: &Arc<Self>,
        call: &Call,
        deadline: Instant,
    ) -> Result<Sent, RequestFailed> {
        let unsent = |why: String| RequestFailed::Lost { sent: false, why };
        let (mut frame, behind) = encode(call).map_err(|error| RequestFailed::Protocol {
            what: error.to_string(),
        })?;
        let bytes = u32::try_from(frame.len() + behind.len()).unwrap_or(CALL_BYTES);
        let window = Arc::clone(&shared.window).acquire_owned().await;
        let window = window.map_err(|closed| unsent(closed.to_string()))?;
        let room = Arc::clone(&shared.room);
        let room = room.acquire_many_owned(bytes.min(CALL_BYTES)).await;
        let room = room.map_err(|closed| unsent(closed.to_string()))?;
        let (answer, answered) = oneshot::channel();
        let correlation = {
            let mut state = shared.lock();
            if let Some(why) = &state.lost {
                return Err(unsent(why.clone()));
            }
            let correlation = state.correlation;
            state.correlation = correlation.wrapping_add(1);
            if let Some(place) = frame.get_mut(8..16) {
                place.copy_from_slice(&correlation.to_be_bytes());
            }
            if state.outbox.is_empty() {
                shared.wake.notify_one();
            }
            if state.next_deadline.is_none_or(|next| deadline < next) {
                state.next_deadline = Some(deadline);
                shared.wake_timer.notify_one();
            }
            state.outbox.put_owned(frame);
            state.outbox.put_shared(&behind);
            let pending = Pending {
                answer,
                deadline,
                _window: window,
                _room: room,
            };
            state.pending.insert(correlation, pending);
            correlation
        };
        Ok(Sent {
            over: Over::Stream {
                shared: Arc::clone(shared),
                correlation,
            },
            answered,
        })
    }
}

/// Encodes a call in two parts: the start of the frame, and a raw batch that follows without being copied.
fn encode(call: &Call) -> Result<(BytesMut, Bytes), PublishTooLong> {
    if let Ask::RawAppend(append) = &call.ask {
        let head = append.head(&call.names, 0)?;
        return Ok((head, append.batch.clone()));
    }
    // This capacity is enough for most calls.
    let mut frame = BytesMut::with_capacity(512);
    call.encode_into(0, &mut frame)?;
    Ok((frame, Bytes::new()))
}

impl Shared {
    fn lose(&self, why: String) {
        let mut state = self.lock();
        tracing::debug!(%why, "call stream ended");
        state.lost.get_or_insert(why);
        // Dropping the senders tells the waiting callers that the stream is lost.
        state.pending.clear();
        drop(state);
        self.wake.notify_one();
        self.wake_timer.notify_one();
    }

    /// Handles a call that was refused because the token expired. Fails every call sent after it with the same refusal,
    /// and marks the stream as lost, so that new calls open another stream.
    fn handle_expiry(&self, correlation: u64, refused: &Refused) {
        let behind: Vec<_> = {
            let mut state = self.lock();
            state.lost.get_or_insert_with(|| refused.to_string());
            let behind = state.pending.extract_if(|&sent, _| sent > correlation);
            behind.map(|(_, waiting)| waiting).collect()
        };
        for waiting in behind {
            let _ = waiting.answer.send(Err(refused.clone()));
        }
        self.wake.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

async fn write(shared: Arc<Shared>, mut send: SendStream) {
    let mut outbox = Outbox::default();
    loop {
        shared.wake.notified().await;
        {
            let mut state = shared.lock();
            if state.lost.is_some() {
                return;
            }
            std::mem::swap(&mut outbox, &mut state.outbox);
        }
        if let Err(error) = send.write_all(outbox.chunks()).await {
            // If the broker only stopped reading, it will send its reason, so let the read task report the failure.
            if !error.is_stopped {
                shared.lose(error.to_string());
            }
            return;
        }
        outbox.took(usize::MAX, usize::MAX);
    }
}

/// Drops each call that passes its deadline. Runs until the stream is lost and no call is pending.
async fn time_out(shared: Arc<Shared>) {
    loop {
        let next = {
            let (mut state, now) = (shared.lock(), Instant::now());
            if state.next_deadline.is_some_and(|next| next <= now) {
                state.pending.retain(|_, call| call.deadline > now);
                state.next_deadline = state.pending.values().map(|call| call.deadline).min();
            }
            if state.lost.is_some() && state.pending.is_empty() {
                return;
            }
            state.next_deadline
        };
        match next {
            Some(next) => drop(timeout_at(next, shared.wake_timer.notified()).await),
            None => shared.wake_timer.notified().await,
        }
    }
}

async fn read(shared: Arc<Shared>, mut frames: Frames, granted: Extensions, key: TokenUsed) {
    let mut answered = 0;
    loop {
        let (correlation, outcome) = match frames.frame().await {
            Ok(Some(frame)) => match answer_in(frame, granted) {
                Ok(answer) => answer,
                Err(why) => return shared.lose(why),
            },
            Ok(None) => return shared.lose("the broker ended the stream".to_owned()),
            Err(error) => return shared.lose(error.to_string()),
        };
        if let Err(refused) = &outcome
            && is_token_expired(&refused.failure)
            && !key.source.is_fixed()
        {
            key.source.invalidate(&key.token);
            shared.handle_expiry(correlation, refused);
        }
        // An answer with no pending entry belongs to an abandoned call.
        let (waiting, unanswered) = {
            let mut state = shared.lock();
            (state.pending.remove(&correlation), state.pending.len())
        };
        if let Some(waiting) = waiting {
            let _ = waiting.answer.send(outcome);
        }
        // Yield once half of the outstanding calls have been answered. Callers often send their next call as soon as
        // they get an answer, so the broker can work on those calls while the client handles the other half. Otherwise
        // the client and the broker would alternately sit idle.
        answered += 1;
        if !frames.is_buffered() {
            answered = 0;
        } else if answered >= ANSWERS_PER_TURN_MIN.max(unanswered) {
            answered = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Decodes a frame into a correlation id and its answer. An error ends the stream.
fn answer_in(
    frame: Incoming,
    granted: Extensions,
) -> Result<(u64, Result<Reply, Refused>), String> {
    let frame = match frame {
        Incoming::Extension(frame) => frame,
        Incoming::Published(frame) => {
            return Err(match Message::decode(&frame.payload) {
                Ok(Message::Error(failure)) => failure.to_string(),
                _ => "unexpected frame on a call stream".to_owned(),
            });
        }
    };
    let correlation = frame.correlation;
    match frame.answer(granted) {
        Ok(Answer::Reply(reply)) => Ok((correlation, Ok(reply))),
        Ok(Answer::Refused(refused)) => Ok((correlation, Err(refused))),
        Ok(
            Answer::Published(_) | Answer::Deliver(_) | Answer::Expiring(_) | Answer::Renewed(_),
        ) => Err("unexpected extension frame on a call stream".to_owned()),
        Err(refused) => Err(refused.to_string()),
    }
}
