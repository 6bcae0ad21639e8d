//! The retry policy of a consumer group: how often a job is tried, and how long the group waits in between.

use std::ops::RangeInclusive;
use std::time::Duration;

/// How a consumer group retries failed jobs. Start from the default and set the fields that differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryPolicy {
    /// How many times a job is tried in total before it becomes a dead letter: 1 to 10,000.
    pub attempts: u32,
    /// The delay after the first failed attempt. At most `backoff_max`.
    pub backoff: Duration,
    /// The longest delay. At most [`Self::DELAY_MAX`].
    pub backoff_max: Duration,
    /// Each delay is this many times the one before: 1 to 100.
    pub multiplier: u32,
    /// Each delay is shortened by up to this percentage, to spread the retries of jobs that failed together:
    /// 0 to 100.
    pub jitter_percent: u32,
}

/// A field of a [`RetryPolicy`] is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {value}{unit}, but must be from {min} to {max}{unit}")]
pub struct BadRetryPolicy {
    field: &'static str,
    unit: &'static str,
    value: u64,
    min: u64,
    max: u64,
}

/// The default is five attempts, with delays of 5, 20, 80 and 320 seconds. Together the delays outlast an outage of
/// five minutes.
impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts: 5,
            backoff: Duration::from_secs(5),
            backoff_max: Duration::from_secs(600),
            multiplier: 4,
            jitter_percent: 20,
        }
    }
}

impl RetryPolicy {
    /// The longest delay before a retry: twelve hours.
    pub const DELAY_MAX: Duration = Duration::from_secs(12 * 3_600);

    /// Checks that every field is in range.
    ///
    /// # Errors
    /// [`BadRetryPolicy`] names the first field that is out of range, and gives its value.
    pub fn check(&self) -> Result<(), BadRetryPolicy> {
        let check = |field, value, unit, range: RangeInclusive<u64>| {
            let min = *range.start();
            let max = *range.end();
            let bad = BadRetryPolicy {
                field,
                unit,
                value,
                min,
                max,
            };
            range.contains(&value).then_some(()).ok_or(bad)
        };
        let longest = self.backoff_max_ms();
        check("attempts", self.attempts.into(), "", 1..=10_000)?;
        check(
            "the maximum backoff",
            longest,
            " ms",
            0..=millis(Self::DELAY_MAX),
        )?;
        check("backoff", self.backoff_ms(), " ms", 0..=longest)?;
        check("multiplier", self.multiplier.into(), "", 1..=100)?;
        check("jitter", self.jitter_percent.into(), "%", 0..=100)
    }

    /// The delay, without jitter, after attempt number `attempt` has failed. Attempts are numbered from 1.
    pub fn delay(&self, attempt: u32) -> Duration {
        Duration::from_millis(self.jittered_ms(attempt, 0))
    }

    /// Like [`Self::delay`], in milliseconds, and shortened by the jitter that `random` picks.
    pub fn jittered_ms(&self, attempt: u32, random: u64) -> u64 {
        let factor = u64::from(self.multiplier).saturating_pow(attempt.saturating_sub(1));
        let delay = self
            .backoff_ms()
            .saturating_mul(factor)
            .min(self.backoff_max_ms());
        let spread = delay.saturating_mul(self.jitter_percent.into()) / 100;
        delay.saturating_sub(random % (spread + 1))
    }

    /// `backoff` in milliseconds, the form in which it is sent and stored.
    pub fn backoff_ms(&self) -> u64 {
        millis(self.backoff)
    }

    /// `backoff_max` in milliseconds, the form in which it is sent and stored.
    pub fn backoff_max_ms(&self) -> u64 {
        millis(self.backoff_max)
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
