//! Times an attempt, so that only the handler's own time counts towards its limit.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ActiveJob;

/// A limit is counted off in this many steps. However long a stall delays a step, it costs the handler only that step.
const STEPS: u32 = 10;

const STEP_MIN: Duration = Duration::from_millis(5);

/// Waits until the thread that runs the handlers is responsive. Gives `false` once it has been silent for the duration.
pub(super) type Probe =
    Box<dyn Fn(Duration) -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync>;

/// Whether an attempt's time is running.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Stopwatch {
    #[default]
    Unstarted,
    RunningSince(Instant),
    /// The handler has returned, or its transaction is committing.
    Paused,
}

/// The time limit of a worker's attempts.
#[derive(Default)]
pub(super) struct TimeLimit {
    pub(super) limit: Option<Duration>,
    /// Set if the handlers run in Python or Node.js.
    pub(super) probe: Option<Probe>,
}

/// Why an attempt must end.
#[derive(Debug)]
pub(super) enum Expiry {
    Exceeded(Duration),
    /// The handlers' thread hangs, and has not started this one.
    NeverStarted,
}

/// Keeps an attempt's time from running until it is dropped.
#[derive(Debug)]
pub(crate) struct TimePause<'a>(&'a ActiveJob);

impl TimeLimit {
    /// Waits until the attempt has used up its limit, or the handlers' thread has hung for a claim's duration longer.
    pub(super) async fn expiry(&self, job: &ActiveJob) -> Expiry {
        let Some(limit) = self.limit else {
            return pending().await;
        };
        let mut left = limit;
        while !left.is_zero() {
            let step = left.min(limit / STEPS).max(STEP_MIN);
            sleep(step).await;
            let hangs = match &self.probe {
                Some(probe) => !probe(limit.saturating_add(job.visibility())).await,
                None => false,
            };
            match job.stopwatch() {
                Stopwatch::Unstarted if hangs => return Expiry::NeverStarted,
                Stopwatch::RunningSince(_) if hangs => break,
                Stopwatch::RunningSince(since) => {
                    left = left.saturating_sub(since.elapsed().min(step));
                }
                Stopwatch::Unstarted | Stopwatch::Paused => {}
            }
        }
        Expiry::Exceeded(limit)
    }
}

impl ActiveJob {
    /// Lets the attempt's time run. The bindings call it just before the handler.
    #[doc(hidden)]
    pub fn start_time(&self) {
        self.set_stopwatch(Stopwatch::RunningSince(Instant::now()));
    }

    /// Records that the handler has returned, so it can no longer be too late.
    pub(crate) fn stop_time(&self) {
        self.set_stopwatch(Stopwatch::Paused);
    }

    pub(crate) fn pause_time(&self) -> TimePause<'_> {
        self.stop_time();
        TimePause(self)
    }
}

impl Drop for TimePause<'_> {
    fn drop(&mut self) {
        self.0.start_time();
    }
}
