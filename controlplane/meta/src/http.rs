//! Request and response bodies of the API that are never stored.

mod brokers;
mod cluster;
mod feeds;
mod history;
mod hosts;
mod moves;
mod restores;
mod scram;
mod shards;
mod system;
mod tokens;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::audit::{AuditItem, ChainHead};
use crate::catalogue::{Catalogue, Revision};
use crate::event::Entry;
use crate::identity::{IssuerRecord, QuotaLimits, RevokedKind, kind_schema};
use crate::record::{CacheRecord, CacheSpec, Grouping, Policy, StreamRecord, StreamSpec};

pub use brokers::{
    BrokerItem, BrokerNode, BrokerPatch, BrokerPlacement, BrokerStatus, FeatureFinalized,
    Finalized, FleetFeatures, Ineligible, Lifecycle, StopCheck,
};
pub use cluster::{
    DiskSpace, Heartbeat, HeartbeatAnswer, Registered, RetentionHold, RetentionHoldSpec,
    ShardRequests, ShardsAnswer,
};
pub use feeds::{FeedChange, FeedKey, FeedPage, FeedSubject};
pub use history::{HistoryOverview, HistoryReport, HistoryStoreSpec};
pub use hosts::{
    BrokerLogs, CertificateChange, CertificateStatus, HostStatus, InvitationAnswer, LogItem,
    LogProblem, LogState,
};
pub use moves::{
    MoveCancelled, MoveItem, MoveList, MovePlan, MoveSpec, MoveStarted, MoveStep, PlannedMove,
    ReassignmentSpec,
};
pub use restores::{RestoreEnd, RestoreItem, RestoreList, RestorePatch};
pub use scram::{
    ScramChallenge, ScramChallengeSpec, ScramItem, ScramLogin, ScramLoginSpec, ScramSpec,
};
pub use shards::{
    AssignmentItem, CopyItem, HealthItem, ObstacleItem, ProblemItem, Promotion, ReplicationItem,
    ReplicationList, ShardKey,
};
pub use system::{
    LedgerCopied, MemberItem, MemberList, MemberSpec, ProbeAnswer, SystemFeatures, SystemInfo,
};
pub use tokens::{
    DelegateAnswer, DelegateSpec, ExchangeSpec, GRANT_TYPE_EXCHANGE, Hidden, Issuers,
    NO_SESSION_HEADER, RefreshSpec, RevokeTokenSpec, ServiceAccountItem, ServiceAccountPatch,
    ServiceAccountSpec, ServiceKeyAnswer, ServiceKeyItem, ServiceKeySpec, ServiceKeys, SessionItem,
    TOKEN_TYPE_JWT,
};

/// The reason of a refusal when a known principal has none of the permissions that it asked for.
pub const NO_PERMISSIONS: &str = "no_permissions";

/// Replaces [`NO_PERMISSIONS`] when the identity provider left the user's groups out of its token.
pub const GROUPS_OMITTED: &str = "groups_omitted";

/// Whether a refusal with this reason accepted the credential, and found only that it gives no permissions.
#[must_use]
pub fn lacks_permissions(reason: &str) -> bool {
    matches!(reason, NO_PERMISSIONS | GROUPS_OMITTED)
}

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// The machine-readable error code. A code never changes its meaning.
    pub code: String,
    /// A more specific cause, for programs: `no_permissions` or `groups_omitted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable description of the error.
    pub message: String,
    /// The request id, as it appears in the log and the audit log. Null if the server assigned none.
    pub request_id: Option<String>,
    /// When a token is refused for lack of permissions: the principal that needs a role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal_id: Option<String>,
}

/// The addresses of a cluster's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterAddresses {
    /// The URLs of the control plane's members. Empty unless the ledger is kept by raft.
    pub controlplane: Vec<String>,
    /// Each broker's `host:port` for clients. Empty if the only broker has a loopback address.
    pub brokers: Vec<String>,
    /// The `host:port` of each broker's Kafka listener.
    pub kafka: Vec<String>,
    /// The certificates of the authorities that the hosts trust, as PEM. Empty unless the cluster is run by
    /// `felix-host`.
    #[serde(default)]
    pub authorities: Vec<String>,
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Page<T> {
    /// The items, in order of their names.
    pub items: Vec<T>,
    /// The cursor of the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A page of an audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditPage {
    /// The items, oldest first.
    pub items: Vec<AuditItem>,
    /// The sequence number after which the next page starts. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_after: Option<u64>,
    /// The current head of the chain.
    pub head: ChainHead,
    /// The sequence number of the last item that has passed the retention. Present only if the request asked for such
    /// items. The page then starts after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expired: Option<u64>,
}

/// How long the audit log keeps its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditRetention {
    /// The age at which an item is deleted, or null if items are kept for ever.
    pub seconds: Option<u32>,
}

/// A batch of streams and caches to create atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResourcesSpec {
    /// The streams to create.
    #[serde(default)]
    pub streams: Vec<StreamSpec>,
    /// The caches to create.
    #[serde(default)]
    pub caches: Vec<CacheSpec>,
}

/// The outcome for one item of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ItemStatus {
    /// The item was created.
    Created,
    /// The item already existed with these settings.
    Unchanged,
}

/// A stream of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StreamItem {
    /// Whether it was created or already existed.
    pub status: ItemStatus,
    /// The stream as it is now.
    #[schema(value_type = StreamRecord)]
    pub stream: Arc<StreamRecord>,
}

/// A cache of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheItem {
    /// Whether it was created or already existed.
    pub status: ItemStatus,
    /// The cache as it is now.
    #[schema(value_type = CacheRecord)]
    pub cache: Arc<CacheRecord>,
}

/// The answer to a batch, in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ResourcesAnswer {
    /// Its streams.
    pub streams: Vec<StreamItem>,
    /// Its caches.
    pub caches: Vec<CacheItem>,
}

/// The ids of a tenant's signing keys. Every route for signing keys returns this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SigningKeys {
    /// The key that signs new tokens.
    pub current: String,
    /// All keys that can verify tokens.
    pub verifying: Vec<String>,
}

/// A quota and its scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuotaItem {
    /// `tenant`, `namespace` or `principal`.
    pub scope: String,
    /// The name of the tenant, namespace or principal.
    pub name: String,
    /// The quota's limits.
    pub limits: QuotaLimits,
}

/// The request to revoke tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevocationSpec {
    /// The kind of revocation.
    #[schema(schema_with = kind_schema)]
    pub kind: RevokedKind,
    /// The id to revoke. For the kind `tenant`, this is the tenant's own name.
    pub id: String,
    /// A human-readable reason.
    #[serde(default)]
    pub reason: String,
}

/// The request to end a principal's sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeSpec {
    /// The principal.
    pub principal_id: String,
}

/// How many sessions were ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevokeAnswer {
    /// The number of refresh tokens that were revoked.
    pub revoked: u64,
}

/// The request that gives a tenant its first key and administrators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InitializeSpec {
    /// The tenant's display name.
    #[serde(default)]
    pub display_name: String,
    /// Identity providers whose tokens the tenant trusts.
    #[serde(default)]
    pub idp_issuers: Vec<IssuerRecord>,
    /// The principals of the tenant's first administrators.
    #[serde(default)]
    pub initial_admin_principals: Vec<String>,
    /// Additional rules. Rules on the cluster and its nodes can be written only here.
    #[serde(default)]
    pub policies: Vec<Policy>,
    /// Additional role assignments.
    #[serde(default)]
    pub groupings: Vec<Grouping>,
}

/// The answer to the first initialisation of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InitializeAnswer {
    /// The tenant.
    pub tenant_id: String,
    /// The id of its first key.
    pub kid: String,
    /// The URL of its public keys.
    pub jwks_url: String,
    /// Always `initialized`.
    pub status: String,
}

/// The request for a token without an identity provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DevTokenSpec {
    /// The token's principal.
    pub principal: String,
    /// Keep only these actions; empty keeps all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requested: Vec<String>,
    /// Narrow to these objects; empty keeps all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Narrow to these `action:object` pairs; empty keeps all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permissions: Vec<String>,
    /// `felix-broker`, the default, or `felix-controlplane`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// The token's lifetime: 900 seconds by default, and at most 30 days. A token that lives longer than an hour is
    /// accepted only on connections from the same machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
}

/// A minted token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenAnswer {
    /// The token.
    pub felix_token: String,
    /// The token's lifetime in seconds.
    pub expires_in: u64,
    /// Always `Bearer`.
    pub token_type: String,
    /// A single-use token that refreshes the session. Absent if the token has no session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<String>,
    /// The refresh token's lifetime in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_expires_in: Option<u64>,
}

impl std::fmt::Debug for TokenAnswer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("TokenAnswer")
            .field("expires_in", &self.expires_in)
            .finish_non_exhaustive()
    }
}

/// The whole catalogue, from which a follower starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CatalogueSnapshot {
    /// The format version, numbered like that of an entry.
    pub version: u16,
    /// In the ledger's own format, which `version` names.
    #[schema(value_type = Object)]
    pub catalogue: Catalogue,
}

/// The ledger entries after a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CatalogueChanges {
    /// The entries, with consecutive revisions. Empty if nothing changed or `resync` is set.
    #[schema(value_type = Vec<Object>)]
    pub entries: Vec<Entry>,
    /// The newest revision. When it is past the last entry, there is more to fetch.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The requested revision is too old or too new for the feed, so the follower must fetch a snapshot.
    #[serde(default)]
    pub resync: bool,
}
