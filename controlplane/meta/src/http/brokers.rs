//! Bodies of the routes that show and drain brokers. Older releases do not send the fields that have a default.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{DiskSpace, ObstacleItem};
use crate::cluster::{BrokerId, BrokerSpec, Load};
use crate::health::{HostProblem, StuckWork};

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerItem {
    pub node: BrokerNode,
    pub placement: BrokerPlacement,
}

impl BrokerItem {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.node.node_id
    }

    /// Whether it was removed from the cluster, but still runs.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.node.status.lifecycle == Lifecycle::Left
    }
}

/// A broker's identity, addresses and status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerNode {
    pub node_id: String,
    pub broker_id: BrokerId,
    pub spec: BrokerSpec,
    pub status: BrokerStatus,
}

/// A broker's status. The fields that come from its reports are null while it sends none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerStatus {
    pub lifecycle: Lifecycle,
    /// When it was marked down, in Unix milliseconds, if this instance knows that.
    pub down_since_ms: Option<u64>,
    /// Its release.
    pub version: Option<String>,
    /// The features of its release.
    pub features: BTreeSet<String>,
    /// The problems of its machine.
    #[serde(default)]
    pub problems: Vec<HostProblem>,
    pub disk: Option<DiskSpace>,
    /// Whether its disk takes no new records.
    pub disk_full: Option<bool>,
    /// Directories in which it saved records that it truncated from a log.
    pub set_aside: Option<Vec<String>>,
    /// The first lines of its `losses.txt`.
    pub losses: Option<Vec<String>>,
    /// Streams whose retention limits are not applied.
    pub retention_suspended: Option<Vec<String>>,
    /// What keeps it from freeing space.
    #[serde(default)]
    pub stuck: StuckWork,
}

/// Whether a broker runs, and whether it is being emptied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    #[default]
    Live,
    Draining,
    Left,
    Down,
    /// A state that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// The shards that a broker has, and whether it may get more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerPlacement {
    /// Whether it may be assigned shards.
    pub eligible: bool,
    /// Whether clients can be sent to it.
    pub routable: bool,
    /// Why it is not eligible.
    pub reasons: Vec<Ineligible>,
    /// The shares of a restored backup that have not joined yet.
    #[serde(default)]
    pub missing_shares: Vec<u32>,
    pub load: Load,
    /// The moves that its drain still needs.
    pub moves_left: usize,
    /// Why its drain makes no progress.
    #[serde(default)]
    pub stuck: Vec<ObstacleItem>,
}

/// Why a broker is assigned no shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Ineligible {
    Down,
    Lost,
    Draining,
    Removed,
    /// The broker that holds the streams from before the cluster has not joined.
    WaitingForData,
    /// A share of a restored backup has not joined.
    WaitingForShares,
    /// A reason that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// The body of a request to change a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BrokerPatch {
    /// `draining`, or `live` to end a drain.
    #[schema(value_type = String)]
    pub lifecycle: Lifecycle,
}

/// Whether every durable shard would still be served without a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopCheck {
    pub node_id: String,
    pub can_stop: bool,
    pub obstacles: Vec<ObstacleItem>,
}

/// The features of the brokers' releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetFeatures {
    /// The features that every broker has.
    pub supported: BTreeSet<String>,
    pub enabled: BTreeSet<String>,
    /// The number of live brokers.
    pub serving_nodes: usize,
}

/// The result of enabling every feature that all brokers support.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finalized {
    pub dry_run: bool,
    pub enabled: BTreeSet<String>,
    /// The features that this request enabled, or would enable.
    pub newly_enabled: BTreeSet<String>,
    /// The brokers that do not support some feature yet.
    pub lacking: Vec<String>,
}

/// The result of enabling one feature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FeatureFinalized {
    pub feature: String,
    pub dry_run: bool,
    pub enabled: bool,
    /// Whether every broker supports it.
    pub would_enable: bool,
    /// The brokers that do not support it.
    pub lacking: Vec<String>,
    /// The number of live brokers.
    pub serving_nodes: usize,
}
