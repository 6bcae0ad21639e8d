//! Decides how long a round waits for more commits. A commit that is alone does not wait.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// A log counts as busy if it committed in the last period of this length.
const PERIOD: Duration = Duration::from_millis(20);

/// A round waits for one in this many of the busy logs. The others keep the processors busy meanwhile.
const BUSY_LOGS_PER_COMMIT: usize = 8;

/// More commits than this hardly lower the cost of each.
const COMMITS_MAX: usize = 32;

/// How long a round waits for the busy logs at most.
const BUSY_WAIT_MAX: Duration = Duration::from_millis(1);

/// A transaction writes to several logs at almost the same time. If its first write began a round, the others would
/// wait for two flushes. So that round waits for this part of a flush's time.
const FLUSH_PARTS: u32 = 4;

/// A thread cannot sleep for less than the first of these. The second bounds the effect of one stalled flush.
const TRANSACTION_WAIT: (Duration, Duration) =
    (Duration::from_micros(100), Duration::from_millis(25));

#[derive(Debug, Default)]
pub(super) struct Pace {
    period_began: Option<Instant>,
    /// The logs that have committed in this period.
    seen: HashSet<u64>,
    /// Their number in the period before.
    busy: usize,
    /// The commits that wait, and when the first of them and the first of a transaction came.
    commits: usize,
    first: Option<Instant>,
    first_transactional: Option<Instant>,
    flush_began: Option<Instant>,
    flush_time: Duration,
}

impl Pace {
    pub(super) fn add(&mut self, now: Instant, log: u64, is_transactional: bool) {
        let age = now - *self.period_began.get_or_insert(now);
        if age >= PERIOD {
            self.busy = if age < 2 * PERIOD { self.seen.len() } else { 0 };
            self.seen.clear();
            self.period_began = Some(now);
        }
        self.seen.insert(log);
        self.commits += 1;
        self.first.get_or_insert(now);
        if is_transactional {
            self.first_transactional.get_or_insert(now);
        }
    }

    /// When the next round should begin. `None` means at once.
    pub(super) fn due(&self) -> Option<Instant> {
        if self.commits >= COMMITS_MAX {
            return None;
        }
        let lacks_busy_logs = self.commits < self.busy / BUSY_LOGS_PER_COMMIT;
        let for_busy_logs = self.first.filter(|_| lacks_busy_logs);
        let (shortest, longest) = TRANSACTION_WAIT;
        let wait = (self.flush_time / FLUSH_PARTS).min(longest);
        let for_transaction = self.first_transactional.filter(|_| wait >= shortest);
        let for_busy_logs = for_busy_logs.map(|first| first + BUSY_WAIT_MAX);
        for_busy_logs.max(for_transaction.map(|first| first + wait))
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.commits = 0;
        self.first = None;
        self.first_transactional = None;
        self.flush_began = Some(now);
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.flush_time = now - self.flush_began.unwrap_or(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `logs` that commit in turn, one every 20 us, and returns the rounds for each thousand commits.
    fn rounds(logs: u64) -> u64 {
        let (mut pace, start, mut rounds) = (Pace::default(), Instant::now(), 0);
        for commit in 0..100_000 {
            let now = start + Duration::from_micros(20 * commit);
            pace.add(now, commit % logs, false);
            if pace.due().is_none_or(|due| due <= now) {
                pace.begin(now);
                rounds += 1;
            }
        }
        rounds / 100
    }

    #[test]
    fn a_few_logs_never_wait_and_many_share_a_round_however_fast_the_disk_is() {
        assert_eq!([1, 15].map(rounds), [1000; 2]);
        assert!(rounds(256) <= 50, "{}", rounds(256));
    }

    #[test]
    fn a_commit_after_a_pause_does_not_wait_for_logs_that_were_busy() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        (0..256).for_each(|log| pace.add(start, log, false));
        pace.begin(start);
        pace.add(start + 2 * PERIOD, 0, false);
        assert_eq!(pace.due(), None);
    }

    #[test]
    fn only_a_transaction_on_a_slow_disk_waits_for_its_other_writes() {
        for (flush_us, is_transactional, wait_us) in [
            (2_000, true, Some(500)),
            (2_000, false, None),
            (100, true, None),
        ] {
            let (mut pace, start) = (Pace::default(), Instant::now());
            let now = start + Duration::from_micros(flush_us);
            pace.begin(start);
            pace.end(now);
            pace.add(now, 0, is_transactional);
            assert_eq!(
                pace.due(),
                wait_us.map(|it| now + Duration::from_micros(it))
            );
        }
    }
}
