//! Counts how a group's attempts ended, for each five minutes of the last day.
//!
//! The counts follow from the group log's changes and their timestamps, so only checkpoints store them.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::limits::{COUNTS_MAX, COUNTS_PERIOD_MS};
use super::log::{Change, Fields, Writer};

/// How the attempts of one period ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    /// The jobs that workers finished.
    pub done: u64,
    /// The failures that workers reported, and that will be retried.
    pub retried: u64,
    /// The jobs that became dead letters.
    pub dead: u64,
}

/// The counts of the periods in which an attempt ended, by the periods' numbers since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecentCounts(BTreeMap<u64, JobCounts>);

impl RecentCounts {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other change ends an attempt"
    )]
    pub(super) fn note(&mut self, change: &Change, at: TimeMs) {
        let (done, retried, dead) = match change {
            Change::Finished(runs) => (runs.iter().map(|run| run.count).sum(), 0, 0),
            Change::Receipt { .. } => (1, 0, 0),
            // Any other end follows the change that finished its job, and an adopted one has another time.
            Change::Ended(ended) if ended.result.is_some() && ended.at == at => (1, 0, 0),
            Change::Returned(jobs) => (0, jobs.len() as u64, 0),
            Change::DeadLetter(_) => (0, 0, 1),
            _ => return,
        };
        let period = at.0 / COUNTS_PERIOD_MS;
        let counts = self.0.entry(period).or_default();
        counts.done = counts.done.saturating_add(done);
        counts.retried = counts.retried.saturating_add(retried);
        counts.dead = counts.dead.saturating_add(dead);
        // Drop by number and not by age, so that a moment with a wrong clock does not erase the day.
        if self.0.len() > COUNTS_MAX {
            let farthest = self.0.keys().copied().max_by_key(|it| it.abs_diff(period));
            farthest.and_then(|farthest| self.0.remove(&farthest));
        }
    }

    /// The periods of the day before `now`, with their starts.
    pub(super) fn last_day(&self, now: TimeMs) -> Vec<(TimeMs, JobCounts)> {
        let newest = now.0 / COUNTS_PERIOD_MS;
        let day = self
            .0
            .range(newest.saturating_sub(COUNTS_MAX as u64 - 1)..=newest);
        day.map(|(period, counts)| (TimeMs(period * COUNTS_PERIOD_MS), *counts))
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.number(self.0.len() as u64);
        for (period, counts) in &self.0 {
            for number in [*period, counts.done, counts.retried, counts.dead] {
                out.number(number);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let periods = fields.pairs(|fields| {
            let period = fields.number()?;
            let counts = JobCounts {
                done: fields.number()?,
                retried: fields.number()?,
                dead: fields.number()?,
            };
            Some((period, counts))
        })?;
        Some(Self(periods.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    const DONE: Change = Change::Receipt {
        offset: 0,
        receipt: 0,
    };

    #[test]
    fn a_day_is_kept_even_if_the_clock_was_wrong_for_a_moment() {
        let mut counts = RecentCounts::default();
        for at in (0..2 * DAY_MS).step_by(60_000) {
            counts.note(&DONE, TimeMs(at));
            if at == 2 * DAY_MS - 600_000 {
                counts.note(&DONE, TimeMs(1000 * DAY_MS));
            }
        }
        let day = counts.last_day(TimeMs(2 * DAY_MS - 1));
        assert_eq!(day.first().unwrap().0, TimeMs(DAY_MS));
        assert_eq!(day.iter().map(|(_, it)| it.done).sum::<u64>(), 24 * 60);
        assert_eq!(counts.len(), COUNTS_MAX);
    }
}
