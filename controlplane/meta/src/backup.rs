//! The steps by which a backup finds an end for every log, such that no transaction is torn.
//!
//! The backup takes each step on all brokers before the next. While no coordinator decides and every marker is
//! committed, a transaction has either all its markers below the noted ends, or none.

use std::collections::BTreeMap;

use felix_model::{Generation, Incarnation, Offset, ShardIndex, StreamId};
use serde::{Deserialize, Serialize};

use crate::ResourceId;

/// How long a hold lasts unless it is renewed, in milliseconds.
pub const HOLD_MS: u64 = 60_000;

/// The interval of [`Step::Renew`], in milliseconds.
pub const RENEW_MS: u64 = HOLD_MS / 4;

/// The steps between [`Step::Hold`] and [`Step::Confirm`], in order. Kafka's positions come before the records that
/// they point to. Coordinators come last, so they know every `Begin` in the backup.
pub const NOTING: [Step; 4] = [
    Step::Pause,
    Step::NoteGroups,
    Step::NoteShards,
    Step::Resume,
];

/// The order of a backup that notes no ends, because no transaction was ever begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Kafka's positions come first, so none is past the end of its copied topic.
    Groups,
    /// Streams and caches.
    Data,
    /// The coordinators come last. Their copy is refused if they were used meanwhile.
    Transactions,
}

impl Turn {
    /// Every turn, in order.
    pub const ALL: [Self; 3] = [Self::Groups, Self::Data, Self::Transactions];

    /// The turn of a stream or cache.
    #[must_use]
    pub fn of(resource: &ResourceId) -> Self {
        match resource {
            ResourceId::Stream(id) if *id == StreamId::kafka_groups() => Self::Groups,
            ResourceId::Stream(id) if *id == StreamId::transactions() => Self::Transactions,
            ResourceId::Stream(_) | ResourceId::Cache(_) => Self::Data,
        }
    }
}

/// Identifies one attempt at a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupId(pub u64);

/// A request to one broker. The answer is a list of [`ShardEnd`]s of shards that it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Lists the shards of `_transactions` that were ever used. Without any, a backup needs no other step.
    FindTransactions,
    /// Makes compaction and retention wait, and lists the shards that can be copied.
    Hold,
    /// Makes decisions wait, and answers once every marker is committed.
    Pause,
    /// Notes the ends of `_groups`.
    NoteGroups,
    /// Notes the ends of streams and caches.
    NoteShards,
    /// Notes the ends of the coordinators that are still paused, and lets them decide again.
    Resume,
    /// Lists the shards that the broker still leads, once their writes are committed and flushed.
    Confirm,
    /// Extends the hold.
    Renew,
    /// Ends the hold and the pause.
    Release,
}

/// The point up to which one shard is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEnd {
    /// The backup that noted it.
    pub backup: BackupId,
    /// The stream or cache.
    pub resource: ResourceId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The shard.
    pub shard: ShardIndex,
    /// The generation of its leader.
    pub generation: Generation,
    /// Whether it has replicas.
    pub is_replicated: bool,
    /// The oldest offset that readers saw.
    pub start: Offset,
    /// Its data log.
    pub data: LogEnd,
    /// Its group log, if it has one.
    pub groups: Option<LogEnd>,
}

/// The part of one log that is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The copy must hold the log from here on.
    pub needed_from: Offset,
    /// The offset below which the log was compacted.
    pub cleaned_to: Offset,
    /// The first offset that is not copied.
    pub end: Offset,
}

/// Ends by their shards.
pub type Ends = BTreeMap<(ResourceId, Incarnation, ShardIndex), ShardEnd>;

/// The `noted` ends whose leaders answered [`Step::Confirm`] with `later`. Any other may be a deposed leader's, and
/// lack markers.
#[must_use]
pub fn confirmed(noted: Vec<ShardEnd>, later: &[ShardEnd]) -> Ends {
    let key = |it: &ShardEnd| (it.resource.clone(), it.incarnation, it.shard);
    let leader = |it: &ShardEnd| (it.generation, it.is_replicated, it.groups.is_some());
    let leaders: BTreeMap<_, _> = later.iter().map(|it| (key(it), leader(it))).collect();
    let noted = noted.into_iter().map(|end| (key(&end), end));
    noted
        .filter(|(key, end)| leaders.get(key) == Some(&leader(end)))
        .collect()
}
