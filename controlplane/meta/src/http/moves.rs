//! Bodies of the routes that move shards.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AssignmentItem, ProblemItem, ShardKey};
use crate::cluster::{MoveReason, PlacementStatus};

/// The moves in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveList {
    #[serde(flatten)]
    pub status: PlacementStatus,
    pub items: Vec<MoveItem>,
}

/// A move in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveItem {
    #[serde(flatten)]
    pub key: ShardKey,
    pub leader: String,
    pub destination: String,
    /// The broker that gives up its copy. Absent if only leadership moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacing: Option<String>,
    pub step: MoveStep,
    pub reason: MoveReason,
    pub generation: u32,
    /// Whether the destination has joined the replica set.
    pub caught_up: bool,
    pub copied_percent: u8,
    /// The rough size of one copy.
    pub mib: u32,
    /// Why it makes no progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<ProblemItem>,
}

/// How far a move has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// The leader is handing over.
    Fenced,
    /// The destination is getting a copy, and will then lead.
    Staged,
    /// The destination is getting the copy of a lost broker.
    Restoring,
    /// The destination is getting the copy of a live broker.
    Replacing,
    /// A step that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// The body of a request to start a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveSpec {
    pub tenant_id: String,
    pub namespace: String,
    /// The name of the stream or cache.
    pub stream: String,
    /// `stream`, the default, or `cache`.
    pub kind: Option<String>,
    pub shard: u32,
    /// The broker that should lead the shard.
    pub destination: String,
    /// Returns the first step of the move without starting it.
    #[serde(default)]
    pub dry_run: bool,
}

/// The body of a request to move a shard of a stream to other brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReassignmentSpec {
    pub tenant_id: String,
    pub namespace: String,
    pub stream: String,
    pub shard: u32,
    /// One broker for each copy. The first is to lead the shard.
    pub replicas: Vec<String>,
}

/// The first step of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveStarted {
    /// `stage` if the destination needs a copy first, or else `fence`.
    pub step: String,
    /// The shard after that step.
    pub assignment: AssignmentItem,
    pub dry_run: bool,
}

/// A shard whose move was cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveCancelled {
    /// Always `cancel`.
    pub step: String,
    pub assignment: AssignmentItem,
}

/// The moves that would start next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MovePlan {
    pub paused: bool,
    pub items: Vec<PlannedMove>,
}

/// A move that would start next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedMove {
    #[serde(flatten)]
    pub key: ShardKey,
    /// `stage` if the destination needs a copy first, or else `fence`.
    pub action: String,
    pub reason: MoveReason,
    pub destination: String,
    /// The broker that gives up its copy. Absent if only leadership moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacing: Option<String>,
}
