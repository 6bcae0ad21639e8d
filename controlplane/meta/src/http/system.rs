//! Bodies of the routes about the control plane itself. Older releases do not send the optional fields.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A control plane's region, API version, features and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SystemInfo {
    pub region_id: String,
    pub api_version: String,
    pub features: SystemFeatures,
    /// The number of copies that suits a new durable stream or cache in this cluster.
    pub default_replication_factor: Option<u32>,
    /// Its time, in Unix milliseconds.
    pub time_ms: Option<u64>,
}

/// The features that an installation offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SystemFeatures {
    pub durable_storage: bool,
    /// Whether a history store is named.
    pub tiered_storage: bool,
    pub bridges: bool,
}

/// The answer to a probe that passes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbeAnswer {
    /// Always `ok`.
    pub status: String,
}

impl ProbeAnswer {
    #[must_use]
    pub fn ok() -> Self {
        let status = "ok".to_owned();
        Self { status }
    }
}

/// A copy of the ledger in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LedgerCopied {
    /// The version of this answer.
    pub version: u32,
    #[schema(value_type = String)]
    pub directory: PathBuf,
    /// The last revision in the copy.
    pub revision: u64,
    pub bytes: u64,
    /// The id in the `owner` object of the history store, if one is named.
    pub history_owner: Option<String>,
}

/// The members of the control plane's Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberList {
    pub items: Vec<MemberItem>,
    /// Always null, because all members fit in one page.
    pub next_cursor: Option<String>,
}

/// A member of the control plane's Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberItem {
    /// Its number.
    pub member: u64,
    /// Its peer address, or empty for a single voter.
    pub address: String,
    /// The id of its disk, or null for an expected member that has not answered yet.
    pub storage: Option<String>,
    /// `voter`, `learner`, or `expected`.
    pub role: String,
    /// Whether it is the leader, as far as the member that made the listing knows.
    pub leads: bool,
    /// The number of Raft log entries that it holds. Only the leader knows this.
    pub holds: Option<u64>,
    /// Whether it answered, if the request asked for a probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
}

impl MemberItem {
    #[must_use]
    pub fn votes(&self) -> bool {
        self.role == "voter"
    }
}

/// A member to add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberSpec {
    /// The member's number, starting at 1.
    pub member: u64,
    /// The address at which other members reach this one, as `host:port`.
    pub address: String,
}

impl SystemInfo {
    /// The number of copies that a request for a durable stream or cache states if its user chose none. With fewer than
    /// three brokers it states none, so that the number rises as brokers join. Otherwise it states three, because a
    /// control plane that is not yet upgraded takes a missing number for 1.
    #[must_use]
    pub fn copies_to_state(&self) -> Option<u32> {
        self.default_replication_factor
            .filter(|copies| *copies >= crate::limits::REPLICATION_FACTOR_DEFAULT)
    }
}
