//! Repeats a request that fails or hangs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use crate::error::{ErrorKind, Result, StoreError};
use crate::progress::Progress;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A call that has taken this long is reported before each further request.
const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// Takes a store's location and its error.
pub(crate) type Report = dyn Fn(&str, &StoreError) + Send + Sync;

/// How long one call waits.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    /// A request without an answer is sent again after this time, which doubles with each request that still runs.
    pub(crate) resend: Duration,
    /// No request starts after this time.
    pub(crate) patience: Duration,
    /// The requests that still run then get this much longer.
    pub(crate) grace: Duration,
    /// The progress of an upload. While it moves, the times above do not run.
    pub(crate) progress: Option<&'a Progress>,
    /// Is told why a slow call is being repeated, and gets this location.
    pub(crate) report: Option<(&'a Report, &'a str)>,
}

/// Runs attempts until one ends with anything but [`ErrorKind::Unavailable`]. A slow attempt goes on beside the next
/// one, so each must be safe to repeat. Each attempt beside another takes a permit from `resends`, if that is given.
pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
    limits: Limits<'_>,
    failures: &AtomicU64,
    resends: Option<&Semaphore>,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let began = Instant::now();
    let waits_since = || limits.progress.map_or(began, Progress::waits_since);
    let mut running = FuturesUnordered::new();
    running.push(attempt());
    let mut next_start = began + limits.resend;
    let mut pause = FIRST_PAUSE;
    let mut last_error = None;
    let mut permits = Vec::new();
    loop {
        let since = waits_since();
        let last_start = since + limits.patience;
        if !running.is_empty() {
            next_start = next_start.max(since + limits.resend);
        }
        let may_start = next_start < last_start;
        let wake = match (may_start, running.is_empty()) {
            (true, _) => next_start,
            (false, false) => last_start + limits.grace,
            (false, true) => break,
        };
        tokio::select! {
            biased;
            Some(result) = running.next() => match result {
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    failures.fetch_add(1, Ordering::Relaxed);
                    if pause == LONGEST_PAUSE {
                        tracing::warn!(%error, "a request to the store keeps failing");
                    }
                    last_error = Some(error);
                    permits.truncate(running.len().saturating_sub(1));
                    if running.is_empty() {
                        next_start = Instant::now() + jittered(pause);
                        pause = LONGEST_PAUSE.min(pause * 2);
                    }
                }
                done => return done,
            },
            () = sleep_until(wake) => {
                if !running.is_empty() && waits_since() > since {
                    continue;
                }
                if !may_start {
                    failures.fetch_add(1, Ordering::Relaxed);
                    break;
                }
                if let Some((report, location)) = limits.report
                    && began.elapsed() >= REPORTED_AFTER
                {
                    report(location, &last_error.clone().unwrap_or_else(|| no_answer(began)));
                }
                if let Some(resends) = resends.filter(|_| !running.is_empty()) {
                    let Ok(permit) = resends.try_acquire() else {
                        next_start = Instant::now() + limits.resend;
                        continue;
                    };
                    permits.push(permit);
                }
                next_start = Instant::now() + limits.resend * (1u32 << running.len().min(6));
                running.push(attempt());
            }
        }
    }
    Err(last_error.unwrap_or_else(|| no_answer(began)))
}

fn no_answer(began: Instant) -> StoreError {
    StoreError::unavailable(format!("no answer in {} s", began.elapsed().as_secs()))
}

/// Between half of `pause` and all of it, so that throttled callers do not return together.
fn jittered(pause: Duration) -> Duration {
    let fraction = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    pause.mul_f64(0.5 + fraction / 2.0)
}
