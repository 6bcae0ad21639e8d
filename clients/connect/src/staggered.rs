//! Tries several addresses, without waiting long for one that hangs.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;

use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;

use crate::limits::STAGGER;

/// Attempts that start one by one: each when an earlier one has ended, or after [`STAGGER`]. Dropping this cancels them.
pub struct Staggered<T> {
    waiting: VecDeque<Pin<Box<dyn Future<Output = T> + Send>>>,
    running: JoinSet<T>,
}

impl<T: Send + 'static> Staggered<T> {
    pub fn new<F>(attempts: impl IntoIterator<Item = F>) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        Self {
            waiting: attempts.into_iter().map(|it| Box::pin(it) as _).collect(),
            running: JoinSet::new(),
        }
    }

    /// The outcome of the next attempt to end, or `None` when all have ended. The error is that of a panic.
    pub async fn next(&mut self) -> Option<Result<T, JoinError>> {
        loop {
            if let Some(attempt) = self.waiting.pop_front() {
                self.running.spawn(attempt);
            }
            tokio::select! {
                biased;
                ended = self.running.join_next() => return ended,
                () = sleep(STAGGER), if !self.waiting.is_empty() => {}
            }
        }
    }
}

impl<T> fmt::Debug for Staggered<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Staggered").finish_non_exhaustive()
    }
}
