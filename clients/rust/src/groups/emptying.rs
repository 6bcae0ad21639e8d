//! Tells a worker that runs until its groups are empty when they are, and skips the delays of their jobs for a test.

use std::collections::HashMap;
use std::time::Duration;

use felix_wire::extension::requests::JobState;
use tokio::time::sleep;

use super::Group;
use super::supervisor::Supervisor;
use crate::error::{CallFailed, Retry};
use crate::keyed::{Schedule, Waiting};

/// How often an idle worker looks at its groups.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest chain of delayed jobs that is run early. A job that always adds its successor would never end the run.
const CHAIN_MAX: u32 = 100;

/// The groups of a worker that stops once they are empty.
#[derive(Debug)]
pub(super) struct Emptying {
    groups: Vec<Group>,
    skips_delays: bool,
    /// For each delayed job, by its stream and id, how many delayed jobs led to it.
    depths: HashMap<(String, String), u32>,
    /// The depth of the jobs that have appeared since the last one was run early.
    depth: u32,
}

impl Emptying {
    pub(super) fn new(groups: Vec<Group>, supervisor: &Supervisor) -> Self {
        Self {
            groups,
            skips_delays: supervisor.skips_delays,
            depths: HashMap::new(),
            depth: 0,
        }
    }

    /// Waits until every job is finished or a dead letter. Call it only while no handler runs. Cancel-safe.
    pub(super) async fn emptied(&mut self) -> Result<(), CallFailed> {
        loop {
            match self.check().await {
                Ok(true) => return Ok(()),
                Err(failed) if failed.retry() == Retry::Fatal => return Err(failed),
                Ok(false) | Err(_) => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Returns whether the groups are empty. Delayed jobs run early one at a time, because one may cancel the next.
    async fn check(&mut self) -> Result<bool, CallFailed> {
        let mut delayed = None;
        if self.skips_delays {
            for group in &self.groups {
                unless_refused(end_backoffs(group).await)?;
            }
            delayed = self.soonest_delayed().await?;
        }
        for group in &self.groups {
            if !is_empty(group).await? {
                return Ok(false);
            }
        }
        let Some((schedule, job, depth)) = delayed else {
            return Ok(true);
        };
        self.depth = depth + 1;
        schedule.run_now(&job.id).await?;
        Ok(false)
    }

    /// Returns the delayed job that is due first, and its depth. Recurring schedules never end, so they are left out.
    async fn soonest_delayed(&mut self) -> Result<Option<(Schedule, Waiting, u32)>, CallFailed> {
        let mut delayed = Vec::new();
        let mut depths = HashMap::new();
        for group in &self.groups {
            let stream = group.names.stream();
            let schedule = group.client.schedule(stream)?;
            for job in unless_refused(schedule.list(usize::MAX).await)? {
                let key = (stream.to_owned(), job.id.clone());
                let depth = self.depths.get(&key).copied().unwrap_or(self.depth);
                depths.insert(key, depth);
                if job.recurrence.is_none() && depth < CHAIN_MAX {
                    delayed.push((schedule.clone(), job, depth));
                }
            }
        }
        self.depths = depths;
        Ok(delayed.into_iter().min_by_key(|(_, job, _)| job.due_ms))
    }
}

/// Retries the jobs that failed before this run, or that their handlers gave back with a delay.
async fn end_backoffs(group: &Group) -> Result<(), CallFailed> {
    for job in group.jobs(JobState::Retrying, None, usize::MAX).await?.jobs {
        if job.retry_at_ms.is_some() {
            group.retry_now(job.address).await?;
        }
    }
    Ok(())
}

async fn is_empty(group: &Group) -> Result<bool, CallFailed> {
    let schedule = group.client.schedule(group.names.stream())?;
    for shard in 0..group.shards().await? {
        // Look here first, because a record leaves the schedules only once it is in the stream.
        if unless_refused(schedule.has_due_on(shard).await)? {
            return Ok(false);
        }
        let standing = group.describe(shard).await?;
        if standing.lag > 0 || standing.in_flight > 0 || standing.owed > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A worker may lack the permission to see schedules or to manage jobs. It then does without.
fn unless_refused<T: Default>(asked: Result<T, CallFailed>) -> Result<T, CallFailed> {
    match asked {
        Err(failed) if failed.retry() == Retry::Fatal => Ok(T::default()),
        asked => asked,
    }
}
