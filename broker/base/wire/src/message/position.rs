//! The `positions` extension, which pairs each offset with the id of the log that it was read from.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Identifies one version of a shard's log. Its text form is `INCARNATION.GENERATION`, such as `7.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// Changes when the stream or cache is recreated. For an in-memory stream or cache, it also changes when the broker
    /// that held the data is lost.
    pub incarnation: u64,
    /// The shard's generation. It increases after a crash or a change of leader, whether or not records were lost.
    pub generation: u32,
}

/// A reader's resume position, in a form that is safe to store. Its text form is `OFFSET@INCARNATION.GENERATION`, such
/// as `1000@7.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogPosition {
    /// The log that was read.
    pub log: LogId,
    /// The first offset that was not read yet.
    pub offset: u64,
}

/// Why a position is not part of the log any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ResetCause {
    /// The log lost records that the reader had already read. Their offsets may now hold other records.
    Truncated,
    /// The log was replaced by a new log with the same name.
    Recreated,
}

/// Tells a reader that it could not be resumed at the position that it asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReset {
    /// The reason for the reset.
    pub cause: ResetCause,
    /// The first offset at which the log differs from what the reader has seen.
    pub offset: u64,
}

/// A text that is not a [`LogPosition`] or a [`LogId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid position: expected OFFSET@INCARNATION.GENERATION, such as 1000@7.2")]
pub struct BadPosition;

impl ResetCause {
    /// The cause's name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::Recreated => "recreated",
        }
    }
}

impl fmt::Display for ResetCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.generation)
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.offset, self.log)
    }
}

impl FromStr for LogId {
    type Err = BadPosition;

    fn from_str(text: &str) -> Result<Self, BadPosition> {
        let (incarnation, generation) = pair(text, '.').ok_or(BadPosition)?;
        Ok(Self {
            incarnation,
            generation,
        })
    }
}

impl FromStr for LogPosition {
    type Err = BadPosition;

    fn from_str(text: &str) -> Result<Self, BadPosition> {
        let (offset, log) = pair(text, '@').ok_or(BadPosition)?;
        Ok(Self { log, offset })
    }
}

fn pair<A: FromStr, B: FromStr>(text: &str, separator: char) -> Option<(A, B)> {
    let (left, right) = text.split_once(separator)?;
    Some((left.parse().ok()?, right.parse().ok()?))
}
