//! The report that a broker sends about the shards it leads.

use std::collections::BTreeSet;

use felix_model::ShardIndex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::HostProblem;
use crate::StorageReport;
use crate::cluster::{BrokerId, Position, ResourceId, is_default};
use crate::installation::TCP_PORTS;
use crate::limits::{
    BROKERS_MAX, NAMESPACES_REPORTED_MAX, REPLICATION_FACTOR_MAX, SHARDS_REPORTED_MAX,
    TRANSACTIONS_REPORTED_MAX,
};

/// A broker's report on the shards it leads. It lists only shards with problems. Every other shard that the broker led
/// at the position `seen` is being served, and its reachable copies are up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerReport {
    /// The disk that the broker registered with.
    pub disk_id: String,
    /// Rises by one with each report, and jumps when the broker restarts.
    pub sequence: u64,
    /// The `epoch` and `revision` of the broker's catalogue.
    #[schema(value_type = Object)]
    pub seen: Position,
    /// The broker's progress counter, as in its heartbeats.
    #[serde(default)]
    pub progress: u64,
    /// Whether the broker's disk takes no new records.
    #[serde(default)]
    pub is_full: bool,
    /// The brokers to which it has no connection.
    #[serde(default)]
    pub unreachable: Vec<BrokerId>,
    /// The brokers that connect to it, but do not accept its connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<BrokerId>,
    /// The results of connecting to a few other brokers. Each has `broker`, `open`, `closed` and `is_slow`, and may have `unused`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub links: Vec<LinkReport>,
    /// Whether no interface of its machine has its peer address, as after a change of address or behind NAT.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lacks_address: bool,
    /// Its disk's `flush_micros` and `stalled_seconds`.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub disk: DiskSpeed,
    /// The problem with its clock, if any. `reason` names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub clock: Option<HostProblem>,
    /// Its time in Unix milliseconds, if a majority of the brokers agreed on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreed_time_ms: Option<u64>,
    /// Directories in which the broker saved records that it truncated from a log.
    #[serde(default)]
    pub set_aside: Vec<String>,
    /// The first lines of the broker's `losses.txt`, which lists acknowledged data that no copy has any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<String>,
    /// Streams whose retention limits are not applied, because they have commits from an older release. The list may be
    /// incomplete.
    #[serde(default)]
    pub retention_suspended: Vec<String>,
    /// The shards with problems. Each has `resource` and `shard`, and may have `fault`, `detail` and `copies`.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    pub shards: Vec<ShardReport>,
    /// Whether some shards with problems did not fit in the report. The state of unlisted shards is then unknown.
    #[serde(default)]
    pub is_partial: bool,
    /// The broker's release. Older releases do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// What it holds for each tenant.  
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageReport>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub stuck: StuckWork,
}

/// What keeps a broker from freeing space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct StuckWork {
    /// The transactions that have long been open on streams of which it is the confirmed leader, oldest first.
    pub transactions: Vec<StuckTransaction>,
    /// Why it cannot delete objects from the history store.
    pub deletion_error: Option<String>,
}

/// A transaction that holds back a shard's readers and its retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckTransaction {
    /// `TENANT/NAMESPACE/STREAM`.
    pub stream: String,
    pub shard: u32,
    /// The producer's id, as text because JSON parsers round integers this large.
    pub producer: String,
    pub open_seconds: u64,
    /// The size of the records from its beginning on, none of which can be removed.
    pub pinned_bytes: u64,
    /// Whether no coordinator will end it.
    pub is_hanging: bool,
}

impl BrokerReport {
    /// Whether the report's lists are within the size limits that brokers apply.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        // A shard has at most two replica sets, the current and the next. Each may have one extra member during a move.
        let copies_max = 2 * (REPLICATION_FACTOR_MAX as usize + 1);
        self.unreachable.len() <= BROKERS_MAX
            && self.blocked.len() <= BROKERS_MAX
            && self.links.len() <= BROKERS_MAX
            && self.links.iter().all(|it| {
                it.open.len() + it.closed.len() <= TCP_PORTS.len() && it.unused.is_subset(&it.open)
            })
            && self.version.as_ref().is_none_or(|it| it.len() <= 64)
            && self.stuck.transactions.len() <= TRANSACTIONS_REPORTED_MAX
            && (self.storage.iter()).all(|it| it.entries().count() <= 2 * NAMESPACES_REPORTED_MAX)
            && self.set_aside.len() <= SHARDS_REPORTED_MAX
            && self.losses.len() <= SHARDS_REPORTED_MAX
            && self.shards.len() <= SHARDS_REPORTED_MAX
            && self.shards.iter().all(|it| it.copies.len() <= copies_max)
    }
}

/// The result of one broker's recent attempts to connect to another. Ports have their default numbers here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The other broker.
    pub broker: BrokerId,
    /// The ports that answered the last attempt.
    pub open: BTreeSet<u16>,
    /// The open ports that have only ever refused. A firewall at either end may do that too.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unused: BTreeSet<u16>,
    /// The ports that have not answered for seconds, although the broker is live.
    pub closed: BTreeSet<u16>,
    /// Whether many answers were late.
    pub is_slow: bool,
}

/// How fast a broker's disk is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpeed {
    /// The usual time of a recent flush, or 0 if the disk is idle.
    pub flush_micros: u64,
    /// For how long calls have waited without any returning.
    pub stalled_seconds: u64,
}

/// A shard that is not fully served, or has a copy that is not current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    /// The stream or cache.
    pub resource: ResourceId,
    pub shard: ShardIndex,
    /// Why it is not fully served.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fault: Option<Fault>,
    /// A human-readable description of the error behind the fault.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detail: String,
    /// The copies that are not current.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copies: Vec<CopyReport>,
}

/// Why a leader does not fully serve a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The leader has not finished taking over the shard.
    TakingOver,
    /// The leader cannot take over the shard, because too many copies may have lost records.
    Untrusted,
    /// A log is damaged.
    Damaged,
    /// It serves reads, and refuses new records for lack of space.
    Full,
    /// Anything else, such as a failing disk or a fault that only a newer release knows.
    #[serde(other)]
    Failed,
}

/// One copy of a shard, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The broker that holds it.
    pub broker: BrokerId,
    pub state: CopyState,
    /// How many committed records the copy may be missing.
    pub lag_records: u64,
}

/// The state of a copy, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// The copy holds every record that was committed more than a second ago.
    Current,
    /// It is catching up.
    Behind,
    /// It does not answer the leader.
    Silent,
    /// Its broker is down.
    Down,
    /// Its records are damaged or differ from the leader's.
    Diverged,
    /// The leader has not reported on it.
    #[serde(other)]
    Unknown,
}

impl CopyState {
    /// Its name in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Behind => "behind",
            Self::Silent => "silent",
            Self::Down => "down",
            Self::Diverged => "diverged",
            Self::Unknown => "unknown",
        }
    }
}

/// The copies on live brokers that do not count as in sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LaggingCopies {
    /// The affected shards. Each has `resource`, `shard` and `brokers`.
    #[schema(value_type = Vec<Object>)]
    pub items: Vec<LaggingShard>,
}

/// One shard of [`LaggingCopies`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingShard {
    /// The stream or cache.
    pub resource: ResourceId,
    pub shard: ShardIndex,
    /// The brokers whose copies are not current.
    pub brokers: Vec<BrokerId>,
}
