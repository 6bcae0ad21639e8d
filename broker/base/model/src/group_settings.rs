//! Defines how a consumer group spreads its jobs over workers, and how many it may start.

use std::time::Duration;

/// The settings of a consumer group. Its limits apply to all of the stream's shards together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSettings {
    /// If true, every worker may take jobs from every shard, and jobs with the same key still run in order. If false,
    /// each shard is assigned to one worker.
    pub shared: bool,
    /// The most jobs that run at once.
    pub max_running: Option<u32>,
    /// How fast jobs may start. Retries count too.
    pub rate: Option<Rate>,
}

/// At most `jobs` start in any period of length `per`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The number of jobs.
    pub jobs: u32,
    /// The length of the period, from one millisecond to one day.
    pub per: Duration,
}

/// A field of [`GroupSettings`] is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadGroupSettings {
    /// A limit is lower than the shard count, although each shard needs its own part of it.
    #[error(
        "{limit} is {jobs}, but must be at least {shards}: one job for each shard of the stream"
    )]
    TooLow {
        /// The name of the limit.
        limit: &'static str,
        /// The limit's value.
        jobs: u32,
        /// The stream's shard count.
        shards: u32,
    },
    /// The period of the rate is too short or too long.
    #[error("the period of the rate is {0:?}, but must be from a millisecond to a day")]
    Period(Duration),
}

impl GroupSettings {
    /// The settings of a group that a worker creates: `shared` is true, and there are no limits.
    pub const SHARED: Self = Self {
        shared: true,
        max_running: None,
        rate: None,
    };

    /// Checks the settings for this many shards that each need their own part of the limits. A broker passes 1,
    /// because its shards pass permits to each other.
    ///
    /// # Errors
    /// [`BadGroupSettings`] names the first bad value.
    pub fn check(&self, shards: u32) -> Result<(), BadGroupSettings> {
        let limits = [
            ("the limit on running jobs", self.max_running),
            ("the rate", self.rate.map(|rate| rate.jobs)),
        ];
        for (limit, jobs) in limits {
            if let Some(jobs) = jobs.filter(|jobs| *jobs < shards) {
                return Err(BadGroupSettings::TooLow {
                    limit,
                    jobs,
                    shards,
                });
            }
        }
        match self.rate {
            Some(rate) if !(1..=86_400_000).contains(&rate.per_ms()) => {
                Err(BadGroupSettings::Period(rate.per))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Rate {
    /// `per` in milliseconds, the form in which it is sent and stored.
    pub fn per_ms(&self) -> u64 {
        crate::retry::millis(self.per)
    }
}
