//! Bodies of `felix-host` and of a broker's admin listener. Older releases do not send the optional fields.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::RotationStep;
use crate::health::{HostProblem, StuckWork};

/// The state of a `felix-host`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostStatus {
    pub name: String,
    /// Its number in the control plane, if it is a member.
    pub member: Option<u64>,
    /// Its release.
    pub version: String,
    /// The time by its clock, in Unix milliseconds.
    pub now_ms: u64,
    pub certificate_days_left: u64,
    pub disk_free_bytes: u64,
    pub disk_bytes: u64,
    #[serde(default)]
    pub problems: Vec<HostProblem>,
    /// Whether the hosts' accounts are in a tenant of their own. Only members know this.
    pub installation_is_separate: Option<bool>,
    /// Whether the certificate authority is being replaced. Only members know this.
    pub authority_is_rotating: Option<bool>,
}

/// An invitation for a new host. `Debug` hides the command, which holds a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationAnswer {
    /// The command to run on the new host.
    pub command: String,
    /// `member` or `broker`.
    pub role: Option<String>,
}

impl std::fmt::Debug for InvitationAnswer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("InvitationAnswer")
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

/// The shared names and the authority of the hosts' certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The names in every host's certificate.
    pub names: BTreeSet<String>,
    /// The fingerprint of the authority that signs.
    pub authority: String,
    pub rotation: Option<RotationStep>,
    /// The certificate of the authority that a rotation brings in.
    pub next_authority_pem: Option<String>,
    /// The hosts that have yet to act on the last change.
    pub waiting_for: Vec<String>,
}

/// An operator's request to change the shared names or rotate the authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change", deny_unknown_fields)]
pub enum CertificateChange {
    Names {
        add: Vec<String>,
        remove: Vec<String>,
    },
    BeginRotation {},
    FinishRotation {},
    CancelRotation {},
}

impl CertificateChange {
    /// Describes the request for its audit record. The details are in the record of the resulting change.
    #[must_use]
    pub const fn text(&self) -> &'static str {
        match self {
            Self::Names { .. } => "change the shared names",
            Self::BeginRotation {} => "begin a rotation",
            Self::FinishRotation {} => "finish the rotation",
            Self::CancelRotation {} => "cancel the rotation",
        }
    }
}

/// The shards that one broker has on disk or in service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerLogs {
    /// The version of this answer.
    pub version: u32,
    pub node_id: String,
    pub shards: Vec<LogItem>,
    /// Whether its disk takes no new records.
    #[serde(default)]
    pub disk_full: bool,
    /// The first lines of its `losses.txt`.
    #[serde(default)]
    pub losses: Vec<String>,
    #[serde(default)]
    pub problems: Vec<HostProblem>,
    /// What keeps it from freeing space.
    #[serde(default)]
    pub stuck: StuckWork,
}

/// One broker's log of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogItem {
    pub stream: String,
    pub incarnation: u64,
    pub shard: u32,
    pub state: LogState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// Only an open log has offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
    /// The kind of problem, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<LogProblem>,
    /// A human-readable description of the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// Whether a log is in service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogState {
    Open,
    /// It is opened when it is first used.
    #[default]
    Idle,
    Corrupt,
    /// Its stream or cache is not in the catalogue.
    Orphan,
    /// A state that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// A problem with one broker's log of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogProblem {
    /// Its records are damaged.
    Damaged,
    /// The log of its groups is damaged.
    GroupLogDamaged,
    /// Its retention limits are not applied, because it has commits from an older release.
    RetentionSuspended,
    /// A problem that only a newer release knows.
    #[serde(other)]
    Unknown,
}
