//! Sums up how a group's jobs ended in the last day.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_wire::extension::requests::{JobCount, JobsCounted};

use super::Group;
use crate::error::CallFailed;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// No broker counts in shorter periods.
const PERIOD_MS_MIN: u64 = 60 * 1000;

/// How the attempts of one period ended. An attempt whose claim expired is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobCounts {
    /// The period's start, in Unix milliseconds.
    pub start_ms: u64,
    /// The jobs that workers finished.
    pub done: u64,
    /// The failures that workers reported, and that were to be retried.
    pub retried: u64,
    /// The jobs that became dead letters.
    pub dead: u64,
}

/// A group's counts for the last day.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DayOfJobs {
    /// The length of a period.
    pub period: Duration,
    /// Every period, oldest first. The last one is still running.
    pub periods: Vec<JobCounts>,
}

impl Group {
    /// How many jobs finished and failed in the last day, on all shards together.
    pub async fn job_counts(&self) -> Result<DayOfJobs, CallFailed> {
        let first = self.count_jobs(0).await?;
        let mut others = Vec::new();
        for shard in 1..first.shards {
            others.push(self.count_jobs(shard).await?);
        }
        Ok(sum_up(&first, &others))
    }

    /// Like [`Self::job_counts`], for one shard. This works while other shards are down.
    pub async fn job_counts_on(&self, shard: u32) -> Result<DayOfJobs, CallFailed> {
        Ok(sum_up(&self.count_jobs(shard).await?, &[]))
    }

    async fn count_jobs(&self, shard: u32) -> Result<JobsCounted, CallFailed> {
        let group = self.name.clone();
        self.ask(JobCount { shard, group }).await
    }
}

fn sum_up(first: &JobsCounted, others: &[JobsCounted]) -> DayOfJobs {
    let period_ms = first.period_ms.max(PERIOD_MS_MIN);
    let clocks = others.iter().map(|shard| shard.now_ms);
    let newest = clocks.fold(first.now_ms, u64::max) / period_ms;
    let oldest = newest.saturating_sub((DAY_MS / period_ms).saturating_sub(1));
    let empty = |period| JobCounts {
        start_ms: period * period_ms,
        ..JobCounts::default()
    };
    let mut day: BTreeMap<_, _> = (oldest..=newest).map(|it| (it, empty(it))).collect();
    let shards = std::iter::once(first).chain(others);
    for counts in shards.flat_map(|shard| shard.periods.iter()) {
        if let Some(sum) = day.get_mut(&(counts.start_ms / period_ms)) {
            sum.done = sum.done.saturating_add(counts.done);
            sum.retried = sum.retried.saturating_add(counts.retried);
            sum.dead = sum.dead.saturating_add(counts.dead);
        }
    }
    DayOfJobs {
        period: Duration::from_millis(period_ms),
        periods: day.into_values().collect(),
    }
}
