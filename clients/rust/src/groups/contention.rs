//! Runs fewer jobs of a group at once while their transactions conflict.
//!
//! Each conflict halves the limit, and jobs without one raise it again. Transactions that must run again take turns, so
//! the jobs that were already claimed do not keep undoing each other's work.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many jobs in a row must end without a conflict to raise the limit by one. If all jobs write one key, each raise
/// wastes about one run.
const CALM_JOBS_PER_RAISE: u32 = 4;

#[derive(Debug)]
pub(super) struct Contention {
    concurrency: usize,
    state: Mutex<ContentionState>,
    reruns: Arc<Semaphore>,
}

#[derive(Debug)]
struct ContentionState {
    limit: usize,
    calm_jobs: u32,
}

impl Contention {
    pub(super) fn new(concurrency: usize) -> Self {
        Self {
            concurrency,
            state: Mutex::new(ContentionState {
                limit: concurrency,
                calm_jobs: 0,
            }),
            reruns: Arc::new(Semaphore::new(1)),
        }
    }

    /// The most jobs that may run now.
    pub(super) fn limit(&self) -> usize {
        self.state.lock().limit
    }

    pub(super) fn note_conflict(&self) {
        let mut state = self.state.lock();
        state.limit = state.limit.div_ceil(2);
        state.calm_jobs = 0;
    }

    /// Records that a job ended without a conflict.
    pub(super) fn note_calm(&self) {
        let mut state = self.state.lock();
        state.calm_jobs = (state.calm_jobs + 1) % CALM_JOBS_PER_RAISE;
        if state.calm_jobs == 0 && state.limit < self.concurrency {
            state.limit += 1;
        }
    }

    pub(super) async fn rerun_turn(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.reruns).acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_lower_the_limit_to_one_and_calm_jobs_restore_it() {
        let contention = Contention::new(8);
        for limit in [4, 2, 1, 1] {
            contention.note_conflict();
            assert_eq!(contention.limit(), limit);
        }
        for limit in [2, 3, 4, 5, 6, 7, 8, 8] {
            (0..CALM_JOBS_PER_RAISE).for_each(|_| contention.note_calm());
            assert_eq!(contention.limit(), limit);
        }
    }
}
