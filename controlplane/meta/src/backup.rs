//! The steps that a backup uses to choose an end offset for every log without splitting a transaction.
//!
//! The backup completes each step on all brokers before it starts the next. It records the end offsets while the
//! transaction coordinators are paused and all their commit and abort markers are committed. So either all of a
//! transaction's markers lie below those offsets, or none do.
//!
//! It also has the requests and files that brokers, backups and restored control planes exchange.

use std::collections::BTreeMap;

use felix_model::{Generation, Incarnation, Offset, ShardIndex, StreamId};
use serde::{Deserialize, Serialize};

use crate::{
    Catalogue, ClusterCommand, Command, HistoryCommand, HistoryStore, ResourceId, RestoreCommand,
    Shares,
};

/// The ALPN name with which a backup connects to a broker's TCP port for clients. The broker then speaks HTTP/1.1.
pub const ALPN: &[u8] = b"felix-backup/1";

/// The name of the file with a [`HistoryList`].
pub const HISTORY_LIST: &str = "backup-history.json";

/// The name of the file with a [`RestorePlan`].
pub const RESTORE_PLAN: &str = "restore.json";

/// How long [`Step::Hold`] suspends compaction and retention unless it is renewed, in milliseconds.
pub const HOLD_MS: u64 = 60_000;

/// The interval of [`Step::Renew`], in milliseconds.
pub const RENEW_MS: u64 = HOLD_MS / 4;

/// How long [`Step::Pause`] may hold back decisions, in milliseconds. A backup that needs longer doubles it with each
/// attempt, up to [`PAUSE_MS_MAX`].
pub const PAUSE_MS_FIRST: u64 = 2_000;

/// The longest pause that a backup may ask for.
pub const PAUSE_MS_MAX: u64 = 16_000;

/// The steps between [`Step::Hold`] and [`Step::Confirm`], in order. The log of Kafka's committed offsets is handled
/// before the logs that those offsets point into. The transaction coordinators' logs come last, so that they know of
/// every `Begin` in the backup.
pub const NOTING: [Step; 4] = [
    Step::Pause,
    Step::NoteGroups,
    Step::NoteShards,
    Step::Resume,
];

/// The order in which a backup copies logs if no transaction was ever begun. Such a backup records no end offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Kafka's committed offsets. They are copied first, so that none points past the end of its copied topic.
    Groups,
    /// Streams and caches.
    Data,
    /// The transaction coordinators' logs. They are copied last, and the copy is refused if a coordinator was used
    /// during the backup.
    Transactions,
}

impl Turn {
    /// Every turn, in order.
    pub const ALL: [Self; 3] = [Self::Groups, Self::Data, Self::Transactions];

    /// Returns the turn in which a stream or cache is copied.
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

/// A backup's request to one broker. The broker answers with a list of [`ShardEnd`]s for shards that it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Lists the shards of `_transactions` that were ever used. If there are none, the backup skips the other steps.
    FindTransactions,
    /// Suspends compaction and retention, and lists the shards that can be copied.
    Hold,
    /// Stops the coordinators from committing or aborting transactions. The broker answers once the markers of all
    /// earlier decisions are committed.
    Pause,
    /// Records the end offsets of the `_groups` shards.
    NoteGroups,
    /// Records the end offsets of streams and caches.
    NoteShards,
    /// Records the end offsets of the coordinators that are still paused, then resumes those coordinators.
    Resume,
    /// Lists the shards that the broker still leads, once their writes are committed and flushed.
    Confirm,
    /// Keeps compaction and retention suspended for another [`HOLD_MS`].
    Renew,
    /// Resumes compaction, retention and any paused coordinators.
    Release,
}

/// The point up to which one shard is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEnd {
    /// The backup that recorded this end.
    pub backup: BackupId,
    /// The stream or cache.
    pub resource: ResourceId,
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
    /// The generation of its leader.
    pub generation: Generation,
    /// Whether it has replicas.
    pub is_replicated: bool,
    /// The shard's oldest readable offset when the end was recorded.
    pub start: Offset,
    /// Its data log.
    pub data: LogEnd,
    /// Its group log, if it has one.
    pub groups: Option<LogEnd>,
}

/// The part of one log that is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The first offset that the copy must contain.
    pub needed_from: Offset,
    /// The offset below which the log was compacted.
    pub cleaned_to: Offset,
    /// The first offset that is not copied.
    pub end: Offset,
}

/// The recorded ends, keyed by shard.
pub type Ends = BTreeMap<(ResourceId, Incarnation, ShardIndex), ShardEnd>;

/// Returns the ends in `noted` that are confirmed. An end is confirmed if the same leader lists its shard again in
/// `later`, which holds the answers to [`Step::Confirm`]. An unconfirmed end may come from a deposed leader, whose log
/// may lack transaction markers.
#[must_use]
pub fn confirmed(noted: Vec<ShardEnd>, later: &[ShardEnd]) -> Ends {
    let key = |end: &ShardEnd| (end.resource.clone(), end.incarnation, end.shard);
    let leader = |end: &ShardEnd| (end.generation, end.is_replicated, end.groups.is_some());
    let leaders: BTreeMap<_, _> = later.iter().map(|it| (key(it), leader(it))).collect();
    let noted = noted.into_iter().map(|end| (key(&end), end));
    noted
        .filter(|(key, end)| leaders.get(key) == Some(&leader(end)))
        .collect()
}

/// A request for the archive of one shard.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardWanted {
    /// The stream or cache.
    pub resource: ResourceId,
    pub shard: ShardIndex,
    /// The end of the log that the backup recorded earlier. If `None`, the shard is copied up to its current end.
    pub until: Option<ShardEnd>,
}

/// The query of a request that uploads one part of a stream or cache that is being restored. The body is the archive of
/// one of its shards, one object of that shard's history, or the archive of a shard of `_groups`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardUpload {
    /// The stream or cache to fill.
    pub resource: ResourceId,
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
    /// Its name in the archive.
    pub source: ResourceId,
    /// Its incarnation in the archive.
    pub source_incarnation: Incarnation,
    /// The size of the body.
    pub bytes: u64,
    /// For an object of history, its name in the backup.
    #[serde(default)]
    pub object: Option<String>,
    /// For a shard whose oldest history is lost, the offset at which it now starts.
    #[serde(default)]
    pub start: Option<Offset>,
}

/// The answer to the upload of a shard of `_groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredGroups {
    /// The names of the Kafka groups that have their positions in the stream again.
    pub restored: Vec<String>,
    /// The others that had read it, each with the reason why it is left out.
    pub refused: BTreeMap<String, String>,
}

/// A request to take one step.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepWanted {
    pub backup: BackupId,
    pub step: Step,
    /// The limit of a pause, if it is not [`PAUSE_MS_FIRST`].
    #[serde(default)]
    pub pause_ms: Option<u64>,
}

/// The objects that a copied log needs from the history store. A broker writes this into the copy of the shard's
/// directory, as [`HISTORY_LIST`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryList {
    /// The shard's oldest readable offset.
    pub start: Offset,
    /// The log's manifest and sections, and then its pieces, oldest first.
    pub objects: Vec<HistoryObject>,
}

/// One object in the history store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryObject {
    /// Its name below the store's prefix.
    pub name: String,
    /// For a piece that lies wholly before the copied log, the offset after its last record. A backup may leave out
    /// only these objects.
    pub remote_end: Option<Offset>,
}

/// The changes that a restored catalogue needs before any broker follows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    /// Whether the backup is that of a cluster, whose brokers are now gone.
    pub is_cluster: bool,
    /// How the backup was divided among brokers, if it was.
    pub shares: Option<Shares>,
    /// The URL and the owner of the new history store.
    pub history: Option<(String, String)>,
    /// Whether this is a rehearsal, in which every stream's schedules wait for an operator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pauses_schedules: bool,
}

impl RestorePlan {
    /// The commands to submit, in order. Submitting them again changes nothing, as long as no broker has registered.
    #[must_use]
    pub fn commands(self, catalogue: &Catalogue) -> Vec<Command> {
        let restore = self.is_cluster.then_some(ClusterCommand::Restore);
        let shares = self.shares.map(ClusterCommand::AwaitShares);
        // An older release's backup can name a store without copying it. That store belongs to the old cluster, so the
        // restored one must not pass for its owner.
        let disowned = catalogue
            .history_store()
            .map(|old| (old.url.clone(), "none".to_owned()));
        let history = self.history.or(disowned).map(|(url, owner)| {
            let keys = catalogue.history_store().map(|old| old.keys.clone());
            let keys = keys.unwrap_or_default();
            Command::History(HistoryCommand::Replace(HistoryStore { url, owner, keys }))
        });
        let cluster = restore.into_iter().chain(shares).map(Command::Cluster);
        let streams = catalogue.streams();
        let paused = streams.filter(|stream| self.pauses_schedules && stream.durable);
        let pauses = paused.map(|it| Command::Restore(RestoreCommand::PauseSchedules(it.id())));
        cluster.chain(history).chain(pauses).collect()
    }
}
