//! Tells a slow upload from one that hangs.
//!
//! Only the hand-over of a body to the socket can be observed. The kernel may then need a long time to send the last
//! megabytes, so the wait for the answer also depends on how slow the link has been.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

/// The most extra time that a slow link earns an upload after its last byte was handed over.
const EXTRA_MAX: Duration = Duration::from_secs(300);

/// The attempts at one upload. It has no lock, because threads at idle priority use it.
#[derive(Clone, Debug)]
pub(crate) struct Progress(Arc<Attempts>);

#[derive(Debug)]
struct Attempts {
    began: Instant,
    /// The most bytes that any attempt has sent. An attempt that only repeats them makes no progress.
    furthest: AtomicU64,
    /// When the attempt that sent them began, and when it sent the last, in milliseconds after `began`.
    attempt_ms: AtomicU64,
    moved_ms: AtomicU64,
    /// How long the link is expected to need for the whole upload.
    expected: Duration,
}

/// Counts the bytes of one attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    progress: Progress,
    began_ms: u64,
    sent: u64,
}

impl Progress {
    pub(crate) fn attempt(&self) -> Attempt {
        Attempt {
            progress: self.clone(),
            began_ms: self.elapsed_ms(),
            sent: 0,
        }
    }

    /// The moment from which the upload counts as waiting for an answer. It may lie in the future.
    pub(crate) fn waits_since(&self) -> Instant {
        let upload = &self.0;
        let moved_ms = upload.moved_ms.load(Relaxed);
        let moving_ms = moved_ms.saturating_sub(upload.attempt_ms.load(Relaxed));
        let extra = Duration::from_millis(moving_ms).max(2 * upload.expected);
        upload.began + Duration::from_millis(moved_ms) + extra.min(EXTRA_MAX)
    }

    fn elapsed_ms(&self) -> u64 {
        self.0.began.elapsed().as_millis() as u64
    }
}

impl Attempt {
    pub(crate) fn sent(&mut self, bytes: usize) {
        self.sent += bytes as u64;
        let upload = &self.progress.0;
        if upload.furthest.fetch_max(self.sent, Relaxed) < self.sent {
            upload.attempt_ms.store(self.began_ms, Relaxed);
            upload.moved_ms.store(self.progress.elapsed_ms(), Relaxed);
        }
    }
}

/// How long the last large upload to a store took for each mebibyte.
#[derive(Debug, Default)]
pub(crate) struct LinkSpeed {
    mebibyte_ms: AtomicU64,
}

impl LinkSpeed {
    pub(crate) fn begin(&self, mebibytes: u64) -> Progress {
        let expected_ms = self.mebibyte_ms.load(Relaxed).saturating_mul(mebibytes);
        Progress(Arc::new(Attempts {
            began: Instant::now(),
            furthest: AtomicU64::new(0),
            attempt_ms: AtomicU64::new(0),
            moved_ms: AtomicU64::new(0),
            expected: Duration::from_millis(expected_ms).min(EXTRA_MAX),
        }))
    }

    /// Notes how long an attempt took, or how long it had taken when it was given up.
    pub(crate) fn note(&self, mebibytes: u64, took: Duration) {
        if let Some(each_ms) = (took.as_millis() as u64).checked_div(mebibytes) {
            self.mebibyte_ms.store(each_ms, Relaxed);
        }
    }
}
