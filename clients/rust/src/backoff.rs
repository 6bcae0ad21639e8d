//! Computes the wait before the next attempt. This module does no I/O: the caller supplies the randomness and does the
//! waiting.

use std::time::Duration;

/// How the client retries after it loses a connection.
///
/// The n-th wait is drawn uniformly from zero to `first * 2^n`, capped at `longest` (full jitter). This keeps clients
/// from all reconnecting at once after a broker restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReconnectPolicy {
    /// Upper bound of the first wait.
    pub first: Duration,
    /// Upper bound of every wait.
    pub longest: Duration,
    /// The client stops retrying once this much time has passed since the first failure.
    pub give_up_after: Duration,
}

impl Default for ReconnectPolicy {
    fn default() -> Self {
        Self {
            first: Duration::from_millis(200),
            longest: Duration::from_secs(2),
            give_up_after: Duration::from_secs(60),
        }
    }
}

impl ReconnectPolicy {
    /// A policy that makes one attempt and never retries.
    #[must_use]
    pub fn never() -> Self {
        Self {
            give_up_after: Duration::ZERO,
            ..Self::default()
        }
    }

    /// Sets the upper bound of the first wait.
    #[must_use]
    pub fn first(mut self, first: Duration) -> Self {
        self.first = first;
        self
    }

    /// Sets the upper bound of every wait.
    #[must_use]
    pub fn longest(mut self, longest: Duration) -> Self {
        self.longest = longest;
        self
    }

    /// Sets how long the client keeps trying.
    #[must_use]
    pub fn give_up_after(mut self, give_up_after: Duration) -> Self {
        self.give_up_after = give_up_after;
        self
    }
}

/// Computes the delays between the attempts of one retry loop.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    policy: ReconnectPolicy,
    attempt: u32,
}

impl Backoff {
    pub(crate) fn new(policy: ReconnectPolicy) -> Self {
        Self { policy, attempt: 0 }
    }

    /// The next wait, or `None` when it is time to give up. `random` is any 64 bits, and `at_least` is the minimum
    /// delay that the broker asked for.
    pub(crate) fn next(
        &mut self,
        elapsed: Duration,
        at_least: Duration,
        random: u64,
    ) -> Option<Duration> {
        if elapsed >= self.policy.give_up_after {
            return None;
        }
        let factor = 1u32.checked_shl(self.attempt).unwrap_or(u32::MAX);
        let bound = self
            .policy
            .first
            .saturating_mul(factor)
            .min(self.policy.longest);
        self.attempt = self.attempt.saturating_add(1);
        let micros = u64::try_from(bound.as_micros()).unwrap_or(u64::MAX);
        let drawn = Duration::from_micros(random % micros.saturating_add(1).max(1));
        let left = self.policy.give_up_after - elapsed;
        Some(drawn.max(at_least).min(left))
    }
}

/// 64 random bits, so that clients that start together do not retry together.
pub(crate) fn random() -> u64 {
    getrandom::u64().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_FLOOR: Duration = Duration::ZERO;

    fn policy() -> ReconnectPolicy {
        ReconnectPolicy::default()
            .first(Duration::from_millis(200))
            .longest(Duration::from_secs(2))
            .give_up_after(Duration::from_secs(10))
    }

    #[test]
    fn the_bound_of_each_wait_doubles_up_to_the_maximum() {
        let mut backoff = Backoff::new(policy());
        for bound in [200u64, 400, 800, 1_600, 2_000, 2_000] {
            let mut peek = backoff.clone();
            let longest = peek.next(NO_FLOOR, NO_FLOOR, bound * 1_000);
            assert_eq!(longest, Some(Duration::from_millis(bound)));
            let wraps = backoff.next(NO_FLOOR, NO_FLOOR, bound * 1_000 + 1);
            assert_eq!(wraps, Some(Duration::ZERO));
        }
    }

    #[test]
    fn a_wait_the_broker_asked_for_is_kept() {
        let mut backoff = Backoff::new(policy());
        let wait = backoff.next(NO_FLOOR, Duration::from_millis(700), 0);
        assert_eq!(wait, Some(Duration::from_millis(700)));
    }

    #[test]
    fn attempts_and_waits_end_at_the_deadline() {
        let mut backoff = Backoff::new(policy());
        let late = Duration::from_millis(9_990);
        assert_eq!(
            backoff.next(late, Duration::from_secs(3), 0),
            Some(Duration::from_millis(10))
        );
        assert_eq!(backoff.next(Duration::from_secs(10), NO_FLOOR, 0), None);
        assert_eq!(
            Backoff::new(ReconnectPolicy::never()).next(NO_FLOOR, NO_FLOOR, 7),
            None
        );
    }

    #[test]
    fn a_very_long_series_does_not_overflow() {
        let mut backoff = Backoff::new(policy());
        for _ in 0..100 {
            assert!(backoff.next(NO_FLOOR, NO_FLOOR, u64::MAX).is_some());
        }
    }
}
