//! Defines when a recurring schedule runs.

use std::fmt;
use std::str::FromStr;

/// When a recurring schedule runs. The broker checks the expression and the zone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recurrence {
    /// A cron expression: five fields, or six with the seconds first, or a shorthand such as `@daily`.
    pub cron: String,
    /// An IANA time zone, such as `Europe/Berlin`.
    pub time_zone: String,
    /// The policy for runs that fell due while the shard was down.
    pub missed: MissedRuns,
}

impl Recurrence {
    /// Creates a recurrence from a cron expression, in UTC and with [`MissedRuns::Once`].
    pub fn new(cron: impl Into<String>) -> Self {
        Self {
            cron: cron.into(),
            time_zone: "UTC".to_owned(),
            missed: MissedRuns::Once,
        }
    }
}

/// The policy for runs that fell due while the shard was down. The discriminants are used on the wire and on disk, so
/// they must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissedRuns {
    /// Performs only the latest missed run.
    #[default]
    Once = 0,
    /// Performs only the latest missed run, and only if it is at most a minute late.
    Skip = 1,
    /// Performs every missed run of the last 30 days, oldest first.
    All = 2,
}

/// The error for a string that is not the name of a [`MissedRuns`] policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a policy for missed runs; use once, skip or all")]
pub struct UnknownMissedRuns(String);

impl MissedRuns {
    const CHOICES: [Self; 3] = [Self::Once, Self::Skip, Self::All];

    /// Looks up a policy by its discriminant.
    pub fn from_number(number: u64) -> Option<Self> {
        Self::CHOICES
            .into_iter()
            .find(|choice| *choice as u64 == number)
    }
}

impl fmt::Display for MissedRuns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Once => "once",
            Self::Skip => "skip",
            Self::All => "all",
        })
    }
}

impl FromStr for MissedRuns {
    type Err = UnknownMissedRuns;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::CHOICES
            .into_iter()
            .find(|choice| choice.to_string() == text);
        found.ok_or_else(|| UnknownMissedRuns(text.to_owned()))
    }
}
