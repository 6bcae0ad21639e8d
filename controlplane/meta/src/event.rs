//! The events that change the catalogue.

mod entry;
mod scope;
mod withhold;

use std::sync::Arc;

use felix_model::{
    CacheName, Incarnation, Namespace, NodeId, ShardIndex, StreamId, StreamName, TenantId, TimeMs,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::entry::VERSION_WITHOUT_BROKERS;
pub use self::entry::{ENTRY_VERSION, Entry, EntryRefused};
use crate::audit::AuditRecord;
use crate::catalogue::Revision;
use crate::certificates::Certificates;
use crate::cluster::{Assigned, BrokerRecord, PlacementStatus, ResourceId};
use crate::history::HistoryStore;
use crate::identity::{
    IssuerRecord, PrincipalRecord, QuotaLimits, QuotaScope, RevocationRecord, ServiceAccountRecord,
    ServiceKey, SessionRecord,
};
use crate::record::{
    CacheRecord, Grouping, NamespaceRecord, Policy, StreamRecord, TenantRecord, VerifyingKey,
};
use crate::template::TemplateRecord;

/// An accepted change. It states the result, not the request, and carries no secret.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant opens a session, which is the most common change"
)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Event {
    /// A tenant was created, without keys.
    TenantCreated { tenant: TenantRecord },
    /// A tenant was deleted with everything it owned.
    TenantDeleted { tenant_id: TenantId },
    /// A tenant got its first key and administrators. This also creates the tenant if it did not exist.
    TenantInitialized {
        tenant: TenantRecord,
        /// Its first key.
        key: VerifyingKey,
        /// Its first rules.
        policies: Vec<Policy>,
        /// Its first role assignments.
        groupings: Vec<Grouping>,
        /// The first identity providers that it trusts. Entries of version 1 have none.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        issuers: Vec<IssuerRecord>,
    },
    /// A namespace was created.
    NamespaceCreated { namespace: NamespaceRecord },
    /// A namespace was deleted with everything in it.
    NamespaceDeleted {
        tenant_id: TenantId,
        namespace: Namespace,
    },
    /// Streams and caches were created in one namespace.
    ResourcesCreated {
        /// The new streams.
        streams: Vec<Arc<StreamRecord>>,
        /// The new caches.
        caches: Vec<Arc<CacheRecord>>,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// A stream's settings changed.
    StreamUpdated {
        /// The stream as it is now.
        stream: Arc<StreamRecord>,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// A stream was deleted with its records.
    StreamDeleted {
        tenant_id: TenantId,
        namespace: Namespace,
        stream: StreamName,
        /// The deleted incarnation. Data of other incarnations is not affected.
        incarnation: Incarnation,
    },
    /// A cache's settings changed.
    CacheUpdated {
        /// The cache as it is now.
        cache: Arc<CacheRecord>,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// A cache was deleted with its entries.
    CacheDeleted {
        tenant_id: TenantId,
        namespace: Namespace,
        cache: CacheName,
        incarnation: Incarnation,
    },
    /// A template was created or replaced.
    TemplateSet { template: TemplateRecord },
    /// A template was removed. Its rooms stay.
    TemplateRemoved {
        tenant_id: TenantId,
        namespace: Namespace,
        /// The name.
        template: String,
    },
    /// A room's missing streams and caches were created.
    RoomOpened {
        tenant_id: TenantId,
        namespace: Namespace,
        /// The template's name.
        template: String,
        scope: String,
        /// The new streams.
        streams: Vec<Arc<StreamRecord>>,
        /// The new caches.
        caches: Vec<Arc<CacheRecord>>,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// A key was added that verifies tokens but does not sign them yet.
    KeyStaged {
        tenant_id: TenantId,
        key: VerifyingKey,
    },
    /// A key became the one that signs new tokens.
    KeyActivated {
        tenant_id: TenantId,
        /// The id.
        kid: String,
    },
    /// A key no longer verifies tokens.
    KeyRetired {
        tenant_id: TenantId,
        /// The id.
        kid: String,
    },
    /// A rule was added.
    PolicyAdded {
        tenant_id: TenantId,
        /// The rule.
        policy: Policy,
    },
    /// A rule was removed.
    PolicyRemoved {
        tenant_id: TenantId,
        /// The rule.
        policy: Policy,
        /// The revocations that this change causes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// A role was assigned.
    GroupingAdded {
        tenant_id: TenantId,
        /// The role and its holder.
        grouping: Grouping,
    },
    /// A role assignment was removed.
    GroupingRemoved {
        tenant_id: TenantId,
        /// The role and its former holder.
        grouping: Grouping,
        /// The revocations that this change causes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// One new key replaced all others.
    KeyReplaced {
        tenant_id: TenantId,
        /// The only key from now on.
        key: VerifyingKey,
    },
    /// An identity provider was added, or its settings changed.
    IssuerSet {
        tenant_id: TenantId,
        /// The provider.
        issuer: IssuerRecord,
    },
    /// An identity provider was removed, which ends the sessions that it authenticated.
    IssuerRemoved {
        tenant_id: TenantId,
        /// The provider.
        issuer: String,
        /// The revocations that this change causes.
        revocations: Vec<RevocationRecord>,
    },
    /// A principal signed in for the first time.
    PrincipalRecorded {
        tenant_id: TenantId,
        principal: PrincipalRecord,
    },
    /// A service account was created.
    ServiceAccountCreated {
        tenant_id: TenantId,
        account: ServiceAccountRecord,
    },
    /// A service account was deleted with its keys, sessions, rules and role assignments.
    ServiceAccountDeleted {
        tenant_id: TenantId,
        name: String,
        /// The revocations that this change causes.
        revocations: Vec<RevocationRecord>,
    },
    /// A service account was disabled or enabled. Disabling it ends its sessions.
    ServiceAccountDisabled {
        tenant_id: TenantId,
        name: String,
        /// Whether the account is now disabled.
        disabled: bool,
        /// The revocations that this change causes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// A key was added to a service account.
    ServiceKeyAdded {
        tenant_id: TenantId,
        /// The account.
        name: String,
        /// The key, without its secret.
        key: ServiceKey,
    },
    /// A key was removed from a service account, which ends the account's sessions.
    ServiceKeyRemoved {
        tenant_id: TenantId,
        /// The account.
        name: String,
        key_id: String,
        /// The revocations that this change causes.
        revocations: Vec<RevocationRecord>,
    },
    /// A SCRAM credential was set or removed. Setting one also creates its service account if needed.
    ScramChanged {
        tenant_id: TenantId,
        /// The account.
        name: String,
        mechanism: String,
        /// The new credential, or `None` if it was removed.
        credential: Option<crate::identity::ScramCredential>,
        /// The revocations that this change causes.
        revocations: Vec<RevocationRecord>,
    },
    /// A service account logged in with SCRAM, which uses up a nonce.
    ScramLoggedIn {
        tenant_id: TenantId,
        /// The account.
        name: String,
        /// The server's part of the nonce.
        nonce: String,
        /// When the nonce expires.
        expires_at_ms: TimeMs,
        /// The time of the login.
        at_ms: TimeMs,
    },
    /// A principal signed in.
    SessionOpened {
        tenant_id: TenantId,
        session: SessionRecord,
        /// The principal, if this is its first sign-in.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        principal: Option<PrincipalRecord>,
        /// The sessions that were ended to stay within the principal's or the tenant's limit.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ended: Vec<String>,
        /// The revocations of the ended sessions.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// A session got a new refresh token.
    SessionRefreshed {
        tenant_id: TenantId,
        session_id: String,
        /// How many times the session has been refreshed.
        generation: u64,
        /// The hash of the new refresh token's secret.
        secret_sha256: String,
        /// The time of the refresh.
        refreshed_at_ms: TimeMs,
        /// When the new refresh token expires.
        expires_at_ms: TimeMs,
    },
    /// A session was ended.
    SessionEnded {
        tenant_id: TenantId,
        session_id: String,
        /// A human-readable reason.
        reason: String,
        /// The revocations that this change causes.
        revocations: Vec<RevocationRecord>,
    },
    /// Expired sessions were removed.
    SessionsExpired {
        tenant_id: TenantId,
        /// Sessions that expired at or before this time are removed.
        before_ms: TimeMs,
        /// Unless this is empty, other sessions stay. They may have been refreshed without an event.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        only: Vec<String>,
    },
    /// Tokens were revoked explicitly. This also ends the matching sessions.
    Revoked {
        tenant_id: TenantId,
        /// The requested revocation.
        revocation: RevocationRecord,
        /// How many sessions it ended.
        ended_sessions: u64,
        /// A tenant-wide revocation, if the tenant has reached its limit on revocations.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// A quota was set.
    QuotaSet {
        tenant_id: TenantId,
        scope: QuotaScope,
        limits: QuotaLimits,
    },
    /// A quota was removed.
    QuotaRemoved {
        tenant_id: TenantId,
        scope: QuotaScope,
    },
    /// Records actions that changed nothing, such as calls and refused sign-ins.
    Audited {
        /// The tenant, or `None` for the whole cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tenant_id: Option<TenantId>,
        /// The audited actions.
        records: Vec<AuditRecord>,
    },
    /// Stands in for an event that nodes must not see, and carries only that event's revocations.
    Withheld {
        /// The affected tenant.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tenant_id: Option<TenantId>,
        /// The revocations that this change causes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        revocations: Vec<RevocationRecord>,
    },
    /// A broker joined or came back. If a broker of the same name has a different disk, that broker is replaced.
    BrokerRegistered {
        broker: BrokerRecord,
        /// Whether it forms the cluster and gets every stream and cache created so far.
        founder: bool,
        /// The cluster's id, if this broker founds a new cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cluster_id: Option<String>,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// A broker's heartbeats stopped.
    BrokerDown {
        node_id: NodeId,
        /// The highest progress counter in the broker's heartbeats, or 0 to keep the stored counter.
        #[serde(default, skip_serializing_if = "crate::cluster::is_default")]
        progress: u64,
        /// The shard assignments that this event changes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        assigned: Vec<Assigned>,
    },
    /// An operator gave up replicas of a shard, accepting the loss of records.
    PromotedWithLoss {
        /// The stream or cache.
        resource: ResourceId,
        shard: ShardIndex,
        /// The brokers whose replicas no longer count.
        lost: Vec<NodeId>,
        /// The shard's new assignment.
        assigned: Vec<Assigned>,
    },
    /// Shards got new generations, leaders or replica sets.
    ShardsAssigned {
        /// The new assignments.
        assigned: Vec<Assigned>,
    },
    /// A broker was drained, put back into service, removed, or given up as lost.
    BrokerChanged {
        /// The broker as it is now.
        broker: BrokerRecord,
    },
    /// Moves were paused or resumed, or a rebalance or a recovery began or ended.
    PlacementChanged {
        /// The new status.
        status: PlacementStatus,
    },
    /// Every broker must have these features from now on.
    FeaturesEnabled {
        /// Their names.
        features: Vec<String>,
    },
    /// The ledger was restored from a backup: it is older than what brokers have seen.
    LedgerRestored {
        /// The new epoch.
        epoch: u64,
    },
    /// The whole cluster was restored from a backup. The ledger's brokers and assignments no longer count.
    ClusterRestored,
    /// The backup was restored in shares. No shard is assigned until each share's broker has registered.
    SharesAwaited {
        /// How the backup was divided.
        shares: crate::Shares,
    },
    /// The hosts' authority, names or reports changed.
    CertificatesChanged {
        /// The state after the change.
        certificates: Certificates,
    },
    /// The history store was named, or its owner or keys changed.
    HistoryStoreSet {
        /// The store as it is now.
        store: HistoryStore,
    },
    /// The hold on retention by age was started, moved or ended.
    RetentionHeld {
        /// When the hold ends, or `None` if it was ended.
        until_ms: Option<TimeMs>,
    },
    /// The audit log's retention was changed.
    AuditRetentionSet {
        /// The age at which a row expires, or `None` if rows are kept for ever.
        seconds: Option<u32>,
    },
    /// Audit rows have passed their retention.
    AuditExpired {
        /// The revision of the last of them.
        through: Revision,
    },
    /// A deleted stream has no objects left in the history store.
    HistoryEmptied {
        stream: StreamId,
        /// The deleted incarnation.
        incarnation: Incarnation,
    },
}
