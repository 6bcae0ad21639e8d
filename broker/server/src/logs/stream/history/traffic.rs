//! Measures whether a shard is too busy for frequent rounds, and for copying segments.
//!
//! A round ends with a flush on every copy, and publishes wait for it. The faster a log grows, the more that flush has to
//! write. So a short local retention brings rounds closer together only while the log grows slowly.
//!
//! Freeing part of a segment copies the rest of it on every broker. A busy shard will soon release that rest too, so it
//! waits and frees the whole segment.

use felix_engine::history::RoundLimits;
use felix_model::{Offset, TimeMs};

/// A shard is busy from this many bytes a second on. Below it, a flush has little to write.
const BUSY_BYTES_PER_SECOND: u64 = 1 << 20;

/// How fast a log grew between the last two samples. It counts as busy until there are two.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// The time of the last sample, and the log's end then.
    sampled: Option<(TimeMs, Offset)>,
    is_quiet: bool,
}

impl Traffic {
    /// Adds a sample. `bytes_from` gives the size of the log from an offset to `end`.
    pub(super) fn sample(
        self,
        now: TimeMs,
        end: Offset,
        bytes_from: impl FnOnce(Offset) -> u64,
    ) -> Self {
        let is_quiet = self.sampled.is_some_and(|(then, earlier_end)| {
            let limit = BUSY_BYTES_PER_SECOND.saturating_mul(now.since(then)) / 1000;
            earlier_end == end || bytes_from(earlier_end) < limit
        });
        Self {
            sampled: Some((now, end)),
            is_quiet,
        }
    }

    pub(super) fn is_busy(self) -> bool {
        !self.is_quiet
    }

    /// The local retention by which rounds are planned and paced.
    pub(super) fn planned_retention_ms(self, local_retention_ms: u64) -> u64 {
        match self.is_quiet {
            true => local_retention_ms,
            false => local_retention_ms.max(RoundLimits::default().pause_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample has its second, and the log's end in records of 1 KiB.
    fn after(samples: &[(u64, u64)]) -> Traffic {
        let add = |traffic: Traffic, &(second, end): &(u64, u64)| {
            traffic.sample(TimeMs(second * 1000), Offset(end), |it| (end - it.0) << 10)
        };
        samples.iter().fold(Traffic::default(), add)
    }

    #[test]
    fn a_busy_shard_waits_a_minute_between_rounds() {
        let busy = after(&[(0, 0), (1, 0), (2, 1024)]);
        assert_eq!(busy.planned_retention_ms(1_000), 60_000);
        assert_eq!(busy.planned_retention_ms(90_000), 90_000);
    }

    #[test]
    fn a_shard_that_slows_down_follows_its_local_retention_again() {
        for last in [(2, 5000), (2, 6023), (11, 15_000)] {
            let slow = after(&[(0, 0), (1, 5000), last]);
            assert_eq!(slow.planned_retention_ms(1_000), 1_000, "{last:?}");
        }
    }
}
