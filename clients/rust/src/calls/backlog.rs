//! Holds the calls that wait for a route, and lets them go together and in order.
//!
//! If callers waited for the route's locks themselves, a lock would pass one caller for each trip through the
//! scheduler. Answered callers would rejoin the queue as fast as it drains, and every write would carry one call.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use tokio::task::unconstrained;

type QueuedCall = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Futures that one task polls, always from the oldest to the newest.
#[derive(Default)]
pub(super) struct Backlog(Mutex<BacklogState>);

#[derive(Default)]
struct BacklogState {
    arrived: Vec<QueuedCall>,
    is_running: bool,
    task: Option<Waker>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        !self.0.lock().is_running
    }

    pub(super) fn push(self: &Arc<Self>, held: QueuedCall) {
        let mut state = self.0.lock();
        state.arrived.push(held);
        let was_running = std::mem::replace(&mut state.is_running, true);
        let task = state.task.take();
        drop(state);
        if !was_running {
            // Tokio must not suspend a future between two free locks, or a later call could overtake it.
            tokio::spawn(unconstrained(Arc::clone(self).run()));
        } else if let Some(task) = task {
            task.wake();
        }
    }

    async fn run(self: Arc<Self>) {
        let mut held: Vec<QueuedCall> = Vec::new();
        poll_fn(|cx| {
            loop {
                let mut state = self.0.lock();
                held.append(&mut state.arrived);
                if held.is_empty() {
                    *state = BacklogState::default();
                    return Poll::Ready(());
                }
                state.task = Some(cx.waker().clone());
                drop(state);
                held.retain_mut(|it| it.as_mut().poll(cx).is_pending());
                if !held.is_empty() {
                    return Poll::Pending;
                }
            }
        })
        .await;
    }
}

impl std::fmt::Debug for Backlog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backlog").finish_non_exhaustive()
    }
}
