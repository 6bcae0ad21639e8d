//! The bodies of the routes that restore one stream or cache.

use felix_model::{Incarnation, TimeMs};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ResourceId, ResourceRecord};

/// The state that a restore has left on a stream or cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestoreItem {
    /// The stream or cache, as in `stream:tenant/namespace/name`.
    #[schema(value_type = String)]
    pub resource: ResourceId,
    /// Whether its restore has not finished.
    pub restoring: bool,
    /// When its own hold on retention by age ends, in Unix milliseconds, or null if it has none.
    pub retention_held_until_ms: Option<u64>,
    /// Whether its scheduled records wait for an operator.
    pub schedules_paused: bool,
}

impl RestoreItem {
    /// Describes a stream or cache, without a hold that has ended by `now`.
    #[must_use]
    pub fn of(record: &ResourceRecord, now: TimeMs) -> Self {
        let (held_until, schedules_paused) = match record {
            ResourceRecord::Stream(it) => (it.retention_held_until_ms, it.schedules_paused),
            ResourceRecord::Cache(_) => (None, false),
        };
        Self {
            resource: record.id(),
            restoring: record.is_restoring(),
            retention_held_until_ms: held_until.filter(|it| *it > now).map(|it| it.0),
            schedules_paused,
        }
    }
}

/// The streams and caches that are being restored, hold their retention, or have paused schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestoreList {
    /// One item for each.
    pub items: Vec<RestoreItem>,
}

/// The body that ends a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreEnd {
    /// The stream or cache, as in `stream:tenant/namespace/name`.
    #[schema(value_type = String)]
    pub resource: ResourceId,
    /// The incarnation that the restore created.
    #[schema(value_type = u64)]
    pub incarnation: Incarnation,
    /// The copies that each shard should get. An abandoned restore ignores it.
    pub replication_factor: u32,
}

/// A change to the state that a restore has left on a stream. Omitted fields change nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestorePatch {
    /// The stream, as in `stream:tenant/namespace/name`.
    #[schema(value_type = String)]
    pub resource: ResourceId,
    /// How long its hold on retention by age lasts from now. 0 ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_seconds: Option<u32>,
    /// Whether to resume its schedules.
    #[serde(default)]
    pub resume_schedules: bool,
}
