//! The options and results of group calls.

use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests as wire;

use crate::keyed::headers;

/// The options of a poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PollOptions {
    /// At most this many records.
    pub max_records: u32,
    /// How long to wait for the first record.
    pub wait: Duration,
    /// How long the claims last; zero for the broker's default.
    pub visibility: Duration,
    /// The consumer's name. Its claims must be settled under the same name.
    pub consumer: Option<String>,
    /// Whether to first return the claims that this consumer held on an older connection.
    pub reclaim: bool,
}

impl Default for PollOptions {
    fn default() -> Self {
        Self {
            max_records: 32,
            wait: Duration::ZERO,
            visibility: Duration::ZERO,
            consumer: None,
            reclaim: false,
        }
    }
}

/// A record that a group delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRecord {
    /// The shard.
    pub shard: u32,
    /// The record's offset in its shard.
    pub offset: u64,
    /// The delivery attempt, starting at 1.
    pub attempts: u32,
    /// The number of offsets directly before this one that hold no deliverable record.
    pub skipped_before: u64,
    /// When the record was appended, in Unix milliseconds; 0 if the broker does not report it.
    pub timestamp_ms: i64,
    /// The record's key. Always `None` from a broker that speaks only the published protocol.
    pub key: Option<Bytes>,
    /// The record's headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The record's value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// The group and stream that delivered the record.
    pub origin: Origin,
}

/// Identifies the group and stream that delivered a record. An offset and attempt number alone are ambiguous: the same
/// pair can occur in another group, or in a stream that was deleted and created again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// A hash of the names of the group and its stream.
    pub group: u32,
    /// The stream's incarnation, which changes when the stream is deleted and created again; 0 if the broker does not
    /// report it.
    pub incarnation: u64,
}

impl Origin {
    pub(crate) fn known_incarnation(self) -> Option<u64> {
        Some(self.incarnation).filter(|it| *it != 0)
    }
}

/// Identifies one delivery of one record, for acknowledging or otherwise settling it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The record's offset.
    pub offset: u64,
    /// The delivery attempt, or 0 for the current one.
    pub attempts: u32,
}

/// A delivery that the broker refused to settle, for example because its claim had expired.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unsettled {
    /// The claim from the request.
    pub claim: Claim,
    /// The broker's code, for example `stale_claim`.
    pub code: String,
}

/// A record that the group no longer delivers, because it failed too often or a worker set it aside.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The record's offset.
    pub offset: u64,
    /// How many times the record was delivered; 0 if the broker does not report it.
    pub attempts: u32,
    /// Why the record became a dead letter.
    pub reason: String,
    /// When the record became a dead letter, in Unix milliseconds.
    pub set_aside_at_ms: i64,
    /// When the record was appended, in Unix milliseconds.
    pub timestamp_ms: i64,
    /// The record's key.
    pub key: Option<Bytes>,
    /// The record's headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The record's value.
    pub value: Option<Bytes>,
}

/// The result of redriving or discarding dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LettersMoved {
    /// How many dead letters were redriven or discarded.
    pub count: u64,
    /// The requested offsets that are not dead letters of the group.
    pub missing: Vec<u64>,
}

/// A group's position and backlog on one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStanding {
    /// All records below this offset are finished. `None` until the group has a position.
    pub committed: Option<u64>,
    /// The shard's next offset (exclusive end).
    pub tail: u64,
    /// The number of records that have never been delivered.
    pub lag: u64,
    /// The number of records that are currently claimed.
    pub in_flight: u64,
    /// The number of records waiting for redelivery.
    pub owed: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
}

/// A group's position after a seek.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// All records below this offset are finished.
    pub offset: u64,
    /// Whether the seek changed the position.
    pub moved: bool,
}

impl From<wire::DeadLetter> for DeadLetter {
    fn from(letter: wire::DeadLetter) -> Self {
        Self {
            offset: letter.offset,
            attempts: letter.attempts,
            reason: letter.reason.to_string(),
            set_aside_at_ms: letter.set_aside_at_ms,
            timestamp_ms: letter.timestamp_ms,
            key: letter.key,
            headers: headers(&letter.headers),
            value: letter.value,
        }
    }
}

impl From<wire::LettersMoved> for LettersMoved {
    fn from(moved: wire::LettersMoved) -> Self {
        Self {
            count: moved.count,
            missing: moved.missing.iter().collect(),
        }
    }
}

impl From<wire::GroupStanding> for GroupStanding {
    fn from(standing: wire::GroupStanding) -> Self {
        Self {
            committed: standing.committed,
            tail: standing.tail,
            lag: standing.lag,
            in_flight: standing.in_flight,
            owed: standing.owed,
            dead_letters: standing.dead_letters,
        }
    }
}
