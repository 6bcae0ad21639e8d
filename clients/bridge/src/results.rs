//! Queues the outcomes of calls until the host language takes them.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::failure::{Failure, Outcome};
use crate::value::Value;

/// The outcome of one call.
#[derive(Debug)]
pub struct CallOutcome {
    /// The number that the caller gave the call.
    pub id: u64,
    /// Whether the call succeeded. If not, `value` is an error with the fields `kind`, `code`, `message`, `retry` and
    /// `detail`.
    pub ok: bool,
    /// The result or the error.
    pub value: Value,
}

/// A queue of answers.
#[derive(Default)]
pub struct Results {
    // This is the standard `Mutex`, because `parking_lot` keeps a global table of waiting threads, which would be wrong
    // in a forked child.
    answers: Mutex<Vec<CallOutcome>>,
    filled: Condvar,
    wake: Option<Box<dyn Fn() + Send + Sync>>,
    /// The queues to tell of the next answer.
    watchers: Mutex<Vec<Address>>,
}

/// A queue, and the number under which it gets an answer.
#[derive(Debug)]
struct Address {
    results: Arc<Results>,
    id: u64,
}

impl Address {
    fn send(self, outcome: Outcome) {
        self.results.push(CallOutcome {
            id: self.id,
            ok: outcome.is_ok(),
            value: outcome.unwrap_or_else(Value::from),
        });
    }
}

impl Results {
    /// A queue for an event loop. `wake` runs, on any thread, when the queue stops being empty.
    pub fn waking(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            wake: Some(Box::new(wake)),
            ..Self::default()
        }
    }

    /// Creates the [`Reply`] for call `id`.
    pub fn reply(self: &Arc<Self>, id: u64) -> Reply {
        let results = Arc::clone(self);
        Reply(Some(Destination::Queue(Address { results, id })))
    }

    /// Queues null under `id` in `watcher` as soon as this queue has an answer, so that an event loop can wait for it.
    /// Asking again before then changes nothing. Use it only on a queue without a `wake` callback.
    pub fn notify(&self, watcher: &Arc<Self>, id: u64) {
        let results = Arc::clone(watcher);
        let address = Address { results, id };
        let answers = self.lock();
        if !answers.is_empty() {
            drop(answers);
            return address.send(Ok(Value::Null));
        }
        let mut watchers = self.watchers();
        let is_same = |it: &Address| it.id == id && Arc::ptr_eq(&it.results, watcher);
        if !watchers.iter().any(is_same) {
            watchers.push(address);
        }
    }

    /// Takes all answers.
    pub fn take(&self) -> Vec<CallOutcome> {
        std::mem::take(&mut *self.lock())
    }

    /// Blocks until an answer is queued or `timeout` passes, and returns whether an answer is queued. Use it only on a
    /// queue without a `wake` callback.
    pub fn wait(&self, timeout: Duration) -> bool {
        let waited = self
            .filled
            .wait_timeout_while(self.lock(), timeout, |answers| answers.is_empty());
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_empty()
    }

    fn push(&self, answer: CallOutcome) {
        let mut answers = self.lock();
        answers.push(answer);
        let first = answers.len() == 1;
        drop(answers);
        match &self.wake {
            Some(wake) if first => wake(),
            Some(_) => {}
            None => {
                self.filled.notify_all();
                let watchers = std::mem::take(&mut *self.watchers());
                for watcher in watchers {
                    watcher.send(Ok(Value::Null));
                }
            }
        }
    }

    fn watchers(&self) -> MutexGuard<'_, Vec<Address>> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<CallOutcome>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Results").finish_non_exhaustive()
    }
}

/// Answers one call exactly once. Dropping a `Reply` without an answer fails the call. `Reply::default()` discards the
/// answer.
#[derive(Debug, Default)]
pub struct Reply(Option<Destination>);

#[derive(Debug)]
enum Destination {
    Queue(Address),
    /// The task that passes the answer on, unless the call's time runs out first.
    Timer(oneshot::Sender<Outcome>),
}

impl Reply {
    pub(crate) fn send(&mut self, outcome: Outcome) {
        match self.0.take() {
            Some(Destination::Queue(address)) => address.send(outcome),
            Some(Destination::Timer(timer)) => drop(timer.send(outcome)),
            None => {}
        }
    }

    /// Runs [`Self::answer_with`] in the background.
    pub(crate) fn spawn(&mut self, work: impl Future<Output = Outcome> + Send + 'static) {
        tokio::spawn(std::mem::take(self).answer_with(work));
    }

    /// Answers with the outcome of `work`. It drops `work` if the call times out.
    pub(crate) async fn answer_with(mut self, work: impl Future<Output = Outcome>) {
        tokio::select! {
            biased;
            () = self.timed_out() => {}
            outcome = work => self.send(outcome),
        }
    }

    /// Answers with `failure` unless the call is answered within `limit`.
    pub(crate) fn fail_after(&mut self, limit: Duration, failure: Failure) {
        let (timer, answer) = oneshot::channel();
        let mut caller = std::mem::replace(self, Self(Some(Destination::Timer(timer))));
        tokio::spawn(async move {
            match tokio::time::timeout(limit, answer).await {
                Ok(Ok(outcome)) => caller.send(outcome),
                _ => caller.send(Err(failure)),
            }
        });
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        matches!(&self.0, Some(Destination::Timer(timer)) if timer.is_closed())
    }

    async fn timed_out(&mut self) {
        match &mut self.0 {
            Some(Destination::Timer(timer)) => timer.closed().await,
            _ => std::future::pending().await,
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.0.is_some() {
            let message = "the client dropped this call, which is a bug in Felix";
            self.send(Err(Failure::new("other", "internal", message)));
        }
    }
}
