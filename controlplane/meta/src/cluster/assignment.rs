//! Which brokers hold a shard, and the changes that its leader may ask for.

use std::fmt;

use felix_model::{CacheId, Generation, Incarnation, ShardIndex, StreamId, TimeMs};
use serde::{Deserialize, Serialize};

use super::{BrokerId, Move};

/// A stream or a cache, written `stream:tenant/namespace/name` or `cache:tenant/namespace/name`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum ResourceId {
    /// A stream, which may be [internal](StreamId::is_internal).
    Stream(StreamId),
    /// A cache.
    Cache(CacheId),
}

impl ResourceId {
    /// Whether this is `_groups` or `_transactions`.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        matches!(self, Self::Stream(id) if id.is_internal())
    }

    /// Its kind (`stream` or `cache`), tenant, namespace and name.
    #[must_use]
    pub fn parts(&self) -> [&str; 4] {
        let (kind, tenant, namespace, name) = match self {
            Self::Stream(id) => ("stream", &id.tenant, &id.namespace, id.stream.as_str()),
            Self::Cache(id) => ("cache", &id.tenant, &id.namespace, id.cache.as_str()),
        };
        [kind, tenant.as_str(), namespace.as_str(), name]
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kind, tenant, namespace, name] = self.parts();
        write!(out, "{kind}:{tenant}/{namespace}/{name}")
    }
}

impl From<ResourceId> for String {
    fn from(id: ResourceId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ResourceId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (kind, path) = text.split_once(':').unwrap_or_default();
        let path: Vec<&str> = path.splitn(3, '/').collect();
        let id = match (kind, path.as_slice()) {
            ("stream", [tenant, space, name]) => {
                StreamId::on_disk(tenant, space, name).map(Self::Stream)
            }
            ("cache", [tenant, space, name]) => CacheId::new(tenant, space, name).map(Self::Cache),
            _ => return Err("expected `stream:` or `cache:`, then tenant/namespace/name".into()),
        };
        id.map_err(|error| error.to_string())
    }
}

/// The brokers that hold one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Starts at 1 and rises whenever `leader`, `replicas` or `joining` changes, except through
    /// [`ShardChange::Seated`].
    pub generation: Generation,
    /// The only broker that may lead in this generation. It is in `replicas`, and also in `joining` unless that is
    /// empty.
    pub leader: BrokerId,
    /// The replica set, sorted.
    pub replicas: Vec<BrokerId>,
    /// The complete next replica set, sorted, while the replica set is being changed. Otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joining: Vec<BrokerId>,
    /// The replica that the leader should hand over to, once that replica has caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<BrokerId>,
    /// The generation that began when an operator last promoted a replica and accepted the loss of records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_generation: Option<Generation>,
    /// How many times an operator has accepted the loss of records on this shard.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub losses: u32,
    /// When an operator last accepted the loss of records. It is recorded only if the cluster has enabled transactions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_at_ms: Option<TimeMs>,
    /// The move in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<Move>,
    /// The replica set that an operator asked for, leader first, until moves have reached it. Otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<BrokerId>,
    /// The approximate size of one copy in MiB, as the shard's leader last reported it.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub mib: u32,
}

impl Assignment {
    /// The first assignment of a shard with one copy.
    #[must_use]
    pub fn alone(leader: BrokerId) -> Self {
        Self {
            generation: Generation(1),
            leader,
            replicas: vec![leader],
            joining: Vec::new(),
            successor: None,
            loss_generation: None,
            losses: 0,
            loss_at_ms: None,
            moving: None,
            target: Vec::new(),
            mib: 0,
        }
    }

    /// Changes the leader. Cancels a pending change of the replica set if the next set excludes the new leader.
    pub(super) fn set_leader(&mut self, leader: BrokerId) {
        self.leader = leader;
        self.successor = None;
        if !self.joining.contains(&leader) {
            self.joining.clear();
        }
    }

    /// Prepares this assignment to replace `current`, raising the generation if the leader or a replica set differs.
    /// Returns `None` if nothing changed.
    pub(super) fn after(mut self, current: &Self) -> Option<Self> {
        if (self.leader, &self.replicas, &self.joining)
            != (current.leader, &current.replicas, &current.joining)
        {
            self.generation = current.generation.next()?;
        }
        (self != *current).then_some(self)
    }

    /// The brokers in `replicas` or `joining`, without duplicates.
    pub fn members(&self) -> impl Iterator<Item = BrokerId> {
        let newcomers = self.joining.iter().filter(|id| !self.replicas.contains(id));
        self.replicas.iter().chain(newcomers).copied()
    }
}

/// The assignments of all shards of a stream or cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Distinguishes it from earlier streams or caches of the same name.
    pub incarnation: Incarnation,
    /// The assignments, by shard index.
    pub shards: Vec<Assignment>,
}

impl Placement {
    /// The shards whose assignments differ from an earlier state's.
    #[must_use]
    pub fn changed_since(&self, before: Option<&Self>) -> Vec<ShardIndex> {
        let before = before.filter(|before| before.incarnation == self.incarnation);
        let before = before.map_or(&[][..], |before| &before.shards);
        let shards = (0..).map(ShardIndex).zip(&self.shards);
        let changed = shards.filter(|(index, shard)| before.get(index.0 as usize) != Some(shard));
        changed.map(|(index, _)| index).collect()
    }
}

/// The assignments of one stream or cache that an event changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assigned {
    /// The stream or cache.
    pub resource: ResourceId,
    pub incarnation: Incarnation,
    /// The changed shards. The first event for a resource lists all of them, in order.
    pub shards: Vec<(ShardIndex, Assignment)>,
}

/// A broker's request about one shard. Except for [`ShardChange::Recall`], it is ignored unless the broker still leads
/// the shard in `generation`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRequest {
    /// The stream or cache.
    pub resource: ResourceId,
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
    /// The generation of the assignment that the leader saw.
    pub generation: Generation,
    /// The requested change.
    pub change: ShardChange,
}

/// A change to a shard that a broker may request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardChange {
    /// Raises the generation, and keeps the leader and the replica sets.
    NewGeneration {
        /// The highest generation that any replica has promised, as far as the leader knows. The new generation must be
        /// higher.
        above: Generation,
    },
    /// Makes `joining` the replica set. The leader sends this once majorities of both the old and the new set hold this
    /// generation's start.
    Seated,
    /// The leader cannot serve. The next live replica leads, if there is one.
    Resign,
    /// Hands leadership to a replica that has caught up. Ignored unless that replica is live.
    HandOver {
        /// The next leader.
        to: BrokerId,
    },
    /// Reinstates an assignment that was lost when the ledger was restored from a backup. The broker sends the
    /// assignment as it saw it in `generation`. The request is refused if the ledger was never restored, and ignored
    /// unless the broker held the shard.
    Recall {
        leader: BrokerId,
        /// The replica set.
        replicas: Vec<BrokerId>,
        /// The next replica set, if a change of replicas was in progress.
        joining: Vec<BrokerId>,
    },
    /// Reports how much of a moving shard has been copied.
    Copied {
        /// From 0 to 100.
        percent: u8,
    },
    /// The shard's size has changed.
    Measured {
        /// The size of one copy.
        mib: u32,
    },
}
