//! Runs a call in its caller's task, until a later call has to wait for it.
//!
//! A caller may stop polling a call without dropping it, as a buffered stream does. Later calls on its key would then
//! wait in vain. A task for every call would prevent that too, but would slow down the calls that overlap with no other.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use felix_wire::extension::requests::Reply;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::error::CallFailed;

type Outcome = Result<Reply, CallFailed>;

/// A call that can be moved to a task of its own.
pub(super) trait Detach: Send + Sync {
    fn detach(&self);
}

/// The future of a call. Dropping it cancels the call, wherever that runs.
pub(super) struct Detachable(Arc<Mutex<Runner>>);

enum Runner {
    Caller(Pin<Box<dyn Future<Output = Outcome> + Send>>, Waker),
    Task(JoinHandle<Outcome>),
    Ended,
}

impl Detachable {
    /// `call` gets the handle by which others detach it.
    pub(super) fn new<F>(call: impl FnOnce(Weak<dyn Detach>) -> F) -> Self
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Self(Arc::new_cyclic(|handle: &Weak<Mutex<Runner>>| {
            let handle: Weak<Mutex<Runner>> = Weak::clone(handle);
            let call = Box::pin(call(handle));
            Mutex::new(Runner::Caller(call, Waker::noop().clone()))
        }))
    }
}

impl Detach for Mutex<Runner> {
    fn detach(&self) {
        let mut runner = self.lock();
        *runner = match std::mem::replace(&mut *runner, Runner::Ended) {
            Runner::Caller(call, caller) => {
                caller.wake();
                Runner::Task(tokio::spawn(call))
            }
            other @ (Runner::Task(_) | Runner::Ended) => other,
        };
    }
}

impl Future for Detachable {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let mut runner = self.0.lock();
        let outcome = match &mut *runner {
            Runner::Caller(call, caller) => {
                caller.clone_from(cx.waker());
                ready!(call.as_mut().poll(cx))
            }
            Runner::Task(task) => ready!(Pin::new(task).poll(cx)).unwrap_or_else(|error| {
                let why = error.to_string();
                Err(CallFailed::Unanswered { why, changes: true })
            }),
            Runner::Ended => return Poll::Pending,
        };
        *runner = Runner::Ended;
        Poll::Ready(outcome)
    }
}

impl Drop for Detachable {
    fn drop(&mut self) {
        let runner = std::mem::replace(&mut *self.0.lock(), Runner::Ended);
        if let Runner::Task(task) = runner {
            task.abort();
        }
    }
}
