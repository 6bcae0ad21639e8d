//! Bodies of the routes for brokers and shard assignments.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalogue::Revision;
use crate::cluster::{BrokerId, BrokerState, Position, ShardRequest};

/// The answer to a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Registered {
    /// The broker's id in assignments.
    pub broker_id: BrokerId,
    /// A revision that includes the registration.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The highest `progress` that the broker has sent with this disk, or 0. If the disk's own counter is lower, the
    /// disk was restored from a backup.
    #[serde(default)]
    pub progress: u64,
}

/// A broker's heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Heartbeat {
    /// The disk it registered with.
    pub disk_id: String,
    /// The latest `epoch` and `revision` that the broker has seen. If the ledger is behind them, it was restored from a
    /// backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub seen: Option<Position>,
    /// The space on its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpace>,
    /// A counter that rises as the broker's logs change, or 0. It is used to detect a disk that was restored from a
    /// backup.
    #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
    pub progress: u64,
}

/// The space on the file system that holds a broker's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskSpace {
    /// The bytes that the broker can still use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// The answer to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeartbeatAnswer {
    /// Unless this is `live`, the broker must register again.
    pub lifecycle: BrokerState,
    /// This instance cannot pass heartbeats on to the others, so the broker should use another.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub try_another: bool,
}

/// A leader's requests about its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardRequests {
    /// The leader.
    pub broker_id: BrokerId,
    /// The requests. Each has `resource`, `incarnation`, `shard`, `generation` and `change`.
    #[schema(value_type = Vec<Object>)]
    pub requests: Vec<ShardRequest>,
}

/// The answer to a change of assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardsAnswer {
    /// A catalogue revision that includes the result of the requests.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The hold on retention by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionHold {
    /// When it ends, in Unix milliseconds, or null if retention is not held.
    pub until_ms: Option<u64>,
}

/// The body that changes the hold on retention by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RetentionHoldSpec {
    /// How long the hold lasts from now. 0 ends it.
    pub seconds: u32,
}
