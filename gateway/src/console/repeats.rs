//! Lets the page repeat a publish or an add whose answer was lost, without applying it twice.
//!
//! Brokers recognise a repeated add. They have no idempotency key for a record with headers, so the console remembers the
//! outcomes of each user's latest publishes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use serde::Deserialize;

use super::publish::Published;
use super::refusal::Refusal;

/// The most publishes that are remembered for one user.
const REMEMBERED_MAX: usize = 64;

/// The most bytes in the id of a write.
const ID_BYTES_MAX: usize = 128;

/// Identifies a write across its attempts.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Once {
    id: String,
    /// The time since the first attempt. Absent in the first attempt itself.
    age_ms: Option<u64>,
}

impl Once {
    /// Returns the id of a write whose earlier attempts would still be `remembered`.
    ///
    /// # Errors
    /// When the id is invalid, or the first attempt is older.
    pub(super) fn id(self, remembered: Duration) -> Result<String, Refusal> {
        if !(1..=ID_BYTES_MAX).contains(&self.id.len()) {
            let message = format!("once.id must have 1 to {ID_BYTES_MAX} bytes");
            return Err(Refusal::invalid(message));
        }
        if self.age_ms.map(Duration::from_millis) > Some(remembered) {
            let message =
                "the outcome of the first attempt is no longer known, so it was not repeated";
            return Err(Refusal::new(
                StatusCode::CONFLICT,
                "outcome_unknown",
                message,
            ));
        }
        Ok(self.id)
    }
}

/// The outcome of a publish, or `None` if no attempt can have stored the record. An attempt holds the lock while it runs.
pub(super) type Outcome = Arc<tokio::sync::Mutex<Option<Result<Published, Refusal>>>>;

/// One user's latest publishes.
#[derive(Debug)]
pub(super) struct Publishes {
    /// Every publish that began after this instant is in `latest`.
    complete_since: Instant,
    latest: VecDeque<(String, Instant, Outcome)>,
}

impl Publishes {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            complete_since: now,
            latest: VecDeque::new(),
        }
    }

    /// Returns the outcome that all attempts of a publish share.
    ///
    /// # Errors
    /// As [`Once::id`].
    pub(super) fn outcome(&mut self, once: Once, now: Instant) -> Result<Outcome, Refusal> {
        if let Some((_, _, outcome)) = self.latest.iter().find(|(id, ..)| *id == once.id) {
            return Ok(Arc::clone(outcome));
        }
        let id = once.id(now.saturating_duration_since(self.complete_since))?;
        if self.latest.len() >= REMEMBERED_MAX
            && let Some((_, began, _)) = self.latest.pop_front()
        {
            self.complete_since = began;
        }
        let outcome = Outcome::default();
        self.latest.push_back((id, now, Arc::clone(&outcome)));
        Ok(outcome)
    }
}
