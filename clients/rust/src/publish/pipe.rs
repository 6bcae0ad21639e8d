//! One publish stream, which keeps many publishes in flight and matches answers to them.
//!
//! A publisher encodes its frame under a short lock. If nothing is in flight it also writes the frame, so an idle
//! stream costs no task switch. Otherwise frames are buffered, and the driver task, which also reads the answers,
//! writes them all at once each time it runs. So the size of each write grows with the load, and no batching delay
//! needs to be configured.

mod driver;

use felix_tcp::Written;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

use self::driver::Driver;
use super::answer::{Lost, NotPublished, Waiter};
use super::outbox::Outbox;
use crate::limits::COALESCE_BYTES;
use crate::session::{AuthenticatedStream, Granted};
use crate::token::TokenUsed;
use crate::transport::{SendStream, StreamLost};

/// An authenticated publish stream. Its driver runs until the connection closes, even if all handles are dropped.
#[derive(Clone)]
pub(crate) struct Pipe {
    shared: Arc<SharedPipe>,
    granted: Granted,
}

struct SharedPipe {
    state: Mutex<PipeState>,
    /// Limits the number of unanswered publishes.
    window: Semaphore,
    window_size: u32,
    /// Limits the total bytes of unanswered publishes.
    room: Semaphore,
    room_size: u32,
    deadline_ticks: u32,
}

struct PipeState {
    send: SendStream,
    outbox: Outbox,
    /// The number of `room` permits held by the `Ack::None` publishes in `outbox`. The permits are released once those
    /// publishes are written.
    unanswered_room: u32,
    /// The publishes that are waiting for an answer. Their request ids are consecutive, starting at `first_id`.
    pending: VecDeque<Pending>,
    first_id: u64,
    /// The id of the first publish that is still entirely unsent: none of its bytes have been handed to the transport.
    unsent_from: u64,
    /// Set while publishes without an ack arrive back to back, so that they are written together.
    busy: bool,
    /// A coarse clock that advances while publishes are pending, so that a publish need not read the time.
    tick: u32,
    ticking: bool,
    driver: Option<Waker>,
    driver_due: bool,
    lost: Option<Lost>,
}

struct Pending {
    /// The waiter for the answer, or `None` if this publish is already answered but an earlier one is not.
    waiting: Option<Waiter>,
    room: u32,
    tick: u32,
}

/// Capacity reserved for one publish and its bytes. It is released if this is dropped unused.
pub(crate) struct Reserved<'a> {
    window: Option<SemaphorePermit<'a>>,
    room: SemaphorePermit<'a>,
}

impl Pipe {
    /// Takes over a stream and starts its driver.
    pub(crate) fn start(
        opened: AuthenticatedStream,
        key: TokenUsed,
        room_size: u32,
        timeout: Duration,
    ) -> Self {
        let AuthenticatedStream {
            send,
            frames,
            granted,
        } = opened;
        let tick = (timeout / 4).clamp(Duration::from_millis(10), Duration::from_secs(1));
        let deadline_ticks = timeout.as_millis().div_ceil(tick.as_millis().max(1));
        let shared = Arc::new(SharedPipe {
            state: Mutex::new(PipeState {
                send,
                outbox: Outbox::default(),
                unanswered_room: 0,
                pending: VecDeque::new(),
                first_id: 1,
                unsent_from: 1,
                busy: false,
                tick: 0,
                ticking: false,
                driver: None,
                driver_due: false,
                lost: None,
            }),
            window: Semaphore::new(granted.publish_window as usize),
            window_size: granted.publish_window,
            room: Semaphore::new(room_size as usize),
            room_size,
            deadline_ticks: u32::try_from(deadline_ticks).unwrap_or(u32::MAX),
        });
        let driver = Driver::new(Arc::clone(&shared), frames, key, tick);
        tokio::spawn(driver.run());
        Self { shared, granted }
    }

    pub(crate) fn granted(&self) -> Granted {
        self.granted
    }

    /// Whether `self` and `other` are handles to the same stream.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Whether the stream has ended, so that a new one is needed.
    pub(crate) fn is_lost(&self) -> bool {
        self.shared.lock().lost.is_some()
    }

    /// Waits until the limits on unanswered publishes and bytes allow one more publish. First come, first served.
    /// Cancel-safe.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reserved<'_>, Lost> {
        let window = match self.shared.window.try_acquire() {
            Ok(permit) => permit,
            Err(TryAcquireError::NoPermits) => self
                .shared
                .window
                .acquire()
                .await
                .map_err(|_| self.shared.ended())?,
            Err(TryAcquireError::Closed) => return Err(self.shared.ended()),
        };
        let room = self.reserve_room(bytes).await?;
        Ok(Reserved {
            window: Some(window),
            room,
        })
    }

    /// As [`Self::reserve`], for an `Ack::None` publish, which gets no answer.
    pub(crate) async fn reserve_unanswered(&self, bytes: usize) -> Result<Reserved<'_>, Lost> {
        Ok(Reserved {
            window: None,
            room: self.reserve_room(bytes).await?,
        })
    }

    async fn reserve_room(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Lost> {
        let wanted = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(self.shared.room_size);
        match self.shared.room.try_acquire_many(wanted) {
            Ok(permit) => Ok(permit),
            Err(TryAcquireError::NoPermits) => self
                .shared
                .room
                .acquire_many(wanted)
                .await
                .map_err(|_| self.shared.ended()),
            Err(TryAcquireError::Closed) => Err(self.shared.ended()),
        }
    }

    /// Sends a publish that will be answered. `encode` gets its request id.
    ///
    /// # Errors
    /// When the stream has ended. Nothing was sent, and `waiting` is not notified.
    pub(crate) fn submit(
        &self,
        reserved: Reserved<'_>,
        waiting: Waiter,
        encode: impl FnOnce(u64, &mut Outbox),
    ) -> Result<(), Lost> {
        let mut state = self.shared.lock();
        if let Some(lost) = &state.lost {
            return Err(lost.clone());
        }
        let was_idle = state.pending.is_empty() && state.outbox.is_empty();
        let id = state.next_id();
        encode(id, &mut state.outbox);
        let room = u32::try_from(reserved.room.num_permits()).unwrap_or(u32::MAX);
        let tick = state.tick;
        state.pending.push_back(Pending {
            waiting: Some(waiting),
            room,
            tick,
        });
        if let Some(window) = reserved.window {
            window.forget();
        }
        reserved.room.forget();
        if was_idle || state.outbox.bytes() >= COALESCE_BYTES {
            self.shared.flush_inline(&mut state);
            if !state.ticking {
                state.wake_driver();
            }
        } else {
            state.wake_driver();
        }
        Ok(())
    }

    /// Sends a publish that is never answered.
    ///
    /// # Errors
    /// When the stream has ended. Nothing was sent.
    pub(crate) fn submit_unanswered(
        &self,
        reserved: Reserved<'_>,
        encode: impl FnOnce(&mut Outbox),
    ) -> Result<(), Lost> {
        let mut state = self.shared.lock();
        if let Some(lost) = &state.lost {
            return Err(lost.clone());
        }
        encode(&mut state.outbox);
        let room = u32::try_from(reserved.room.num_permits()).unwrap_or(u32::MAX);
        state.unanswered_room = state.unanswered_room.saturating_add(room);
        reserved.room.forget();
        if !state.busy || state.outbox.bytes() >= COALESCE_BYTES {
            state.busy = true;
            self.shared.flush_inline(&mut state);
        }
        state.wake_driver();
        Ok(())
    }

    /// Ends the stream without waiting for answers.
    pub(crate) fn end(&self) {
        self.shared.lock().send.finish();
    }

    /// Blocks new publishes, calls `idle` once the earlier ones are answered, and ends the stream. The blocked
    /// publishes fail as not sent.
    pub(crate) async fn retire(&self, idle: impl FnOnce()) {
        let shared = &self.shared;
        let _window = shared.window.acquire_many(shared.window_size).await;
        let _room = shared.room.acquire_many(shared.room_size).await;
        idle();
        self.end();
        // This `acquire` returns once the broker ends its side of the stream. By then the broker has read every
        // `Ack::None` publish.
        let _ = shared.window.acquire().await;
    }

    /// Waits until all submitted publishes are answered, and ends the stream. For `Ack::None` publishes, waits only
    /// until the transport confirms their delivery.
    pub(crate) async fn finish(&self) {
        let _window = self
            .shared
            .window
            .acquire_many(self.shared.window_size)
            .await;
        let _room = self.shared.room.acquire_many(self.shared.room_size).await;
        let arrived = {
            let mut state = self.shared.lock();
            state.send.finish();
            state.send.stopped()
        };
        tokio::select! {
            () = arrived => {}
            // This `acquire` returns an error once the broker has ended its side of the stream.
            _ = self.shared.window.acquire() => {}
        }
    }
}

impl std::fmt::Debug for Pipe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pipe")
            .field("granted", &self.granted)
            .finish_non_exhaustive()
    }
}

impl SharedPipe {
    fn lock(&self) -> MutexGuard<'_, PipeState> {
        self.state.lock()
    }

    /// Why the stream ended, as reported to a publish that was never sent.
    fn ended(&self) -> Lost {
        let unsent = |lost: &Lost| Lost {
            sent: false,
            ..lost.clone()
        };
        self.lock()
            .lost
            .as_ref()
            .map_or_else(|| Lost::because(false, "the stream ended"), unsent)
    }

    /// Writes as much as possible without waiting. If the transport is full or the stream ended, wakes the driver.
    fn flush_inline(&self, state: &mut PipeState) {
        let mut cx = Context::from_waker(Waker::noop());
        if !matches!(self.poll_flush(state, &mut cx), Poll::Ready(Ok(()))) {
            state.wake_driver();
        }
    }

    fn poll_flush(
        &self,
        state: &mut PipeState,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), StreamLost>> {
        while !state.outbox.is_empty() {
            let Written { chunks, bytes } =
                ready!(state.send.poll_write(cx, state.outbox.chunks()))?;
            state.outbox.took(chunks, bytes);
            state.unsent_from = state.next_id();
        }
        let room = std::mem::take(&mut state.unanswered_room);
        self.room.add_permits(room as usize);
        Poll::Ready(Ok(()))
    }

    /// Fails all pending publishes and refuses new ones.
    fn fail(&self, lost: &Lost) {
        let (pending, first_id, unsent_from) = {
            let mut state = self.lock();
            state.lost = Some(Lost {
                sent: false,
                ..lost.clone()
            });
            state.driver = None;
            (
                std::mem::take(&mut state.pending),
                state.first_id,
                state.unsent_from,
            )
        };
        self.window.close();
        self.room.close();
        for (id, pending) in (first_id..).zip(pending) {
            if let Some(waiting) = pending.waiting {
                let lost = Lost {
                    sent: lost.sent && id < unsent_from,
                    ..lost.clone()
                };
                waiting.tell(Err(NotPublished::Lost(lost)));
            }
        }
    }
}

impl PipeState {
    fn next_id(&self) -> u64 {
        self.first_id + self.pending.len() as u64
    }

    fn wake_driver(&mut self) {
        if !self.driver_due {
            self.driver_due = true;
            if let Some(driver) = &self.driver {
                driver.wake_by_ref();
            }
        }
    }

    /// Removes and returns the waiter for the publish with this request id. Answers may arrive out of order, unless the
    /// broker has agreed to send them in order.
    fn answer(&mut self, id: u64) -> Option<(Waiter, u32)> {
        let index = usize::try_from(id.checked_sub(self.first_id)?).ok()?;
        let pending = self.pending.get_mut(index)?;
        let waiter = pending.waiting.take()?;
        let room = pending.room;
        while self
            .pending
            .front()
            .is_some_and(|pending| pending.waiting.is_none())
        {
            self.pending.pop_front();
            self.first_id += 1;
        }
        Some((waiter, room))
    }
}
