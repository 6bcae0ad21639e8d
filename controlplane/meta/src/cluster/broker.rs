//! A broker's registration and state.

use std::collections::BTreeSet;
use std::fmt;

use felix_model::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Identifies the combination of a broker name and a disk. Ids start at 1. The same name with another disk or key gets
/// another id, so an empty disk never counts as the replica it replaced.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(transparent)]
pub struct BrokerId(pub u32);

impl fmt::Display for BrokerId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The body that registers a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerSpec {
    /// The broker's name.
    #[schema(value_type = String)]
    pub node_id: NodeId,
    /// The `host:port` that clients connect to.
    pub client_addr: String,
    /// The `host:port` that other brokers connect to.
    #[serde(rename = "advertise_addr")]
    pub peer_addr: String,
    /// The `host:port` of the broker's Kafka listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka_addr: Option<String>,
    /// Its failure domain. The replicas of a shard are spread over zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// A random id, created with the data directory.
    pub disk_id: String,
    /// SHA-256 of the certificate it shows other brokers, in lower-case hex. No two brokers share one.
    pub fingerprint: String,
    /// Whether its data directory holds a stream or a cache.
    #[serde(default)]
    pub standalone_data: bool,
    /// The share of a divided backup that was restored into its data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_share: Option<super::Share>,
}

/// A broker's request to register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Registration {
    /// Its name, addresses and disk.
    #[serde(flatten)]
    pub spec: BrokerSpec,
    /// The [features](super::features()) of its release.
    #[serde(default)]
    pub features: BTreeSet<String>,
    /// The id that the broker had before. If the ledger was restored from a backup made before the broker joined, the
    /// broker gets this id back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker_id: Option<BrokerId>,
}

impl From<BrokerSpec> for Registration {
    fn from(spec: BrokerSpec) -> Self {
        Self {
            spec,
            features: super::features(),
            broker_id: None,
        }
    }
}

/// The mode that the operator has set for a broker. It survives restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BrokerMode {
    /// It takes its share of the shards.
    #[default]
    Active,
    /// Its shards move to other brokers.
    Draining,
    /// It leaves every replica set, and cannot register again with this disk.
    Removed,
}

/// A broker's state, as the control plane sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    /// It sends heartbeats.
    Live,
    /// Its heartbeats stopped. It keeps its place in replica sets.
    Down,
    /// Another disk has registered under its name. Its replicas are rebuilt elsewhere.
    Replaced,
    /// It has been down for so long that spare brokers take over its replicas.
    Lost,
}

/// How many shards a broker is assigned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Load {
    /// Shards it leads.
    pub leaders: u32,
    /// Shards it holds or is joining, including those it leads.
    pub replicas: u32,
    /// The rough size of those shards.
    #[serde(default)]
    pub mib: u64,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    /// The id that assignments use.
    pub id: BrokerId,
    /// Its latest registration.
    pub spec: BrokerSpec,
    /// Whether it is alive.
    pub state: BrokerState,
    /// Whether it is being emptied.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub mode: BrokerMode,
    /// The features of its release.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub features: BTreeSet<String>,
}

impl BrokerRecord {
    /// Whether it may be named a leader.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.state == BrokerState::Live
    }

    /// Whether shards may be moved to it.
    #[must_use]
    pub fn is_eligible(&self) -> bool {
        self.is_live() && self.mode == BrokerMode::Active
    }
}
