//! Requested changes to the catalogue.

use felix_model::{CacheName, Namespace, StreamName, TenantId, TimeMs};

use crate::audit::AuditRecord;
use crate::certificates::CertificateCommand;
use crate::cluster::ClusterCommand;
use crate::history::HistoryCommand;
use crate::identity::{
    IssuerRecord, PrincipalRecord, QuotaLimits, QuotaScope, RevokedKind, ServiceKey, SessionRecord,
};
use crate::record::{
    CachePatch, CacheSpec, Grouping, NamespaceSpec, Policy, StreamPatch, StreamSpec, TenantRecord,
    VerifyingKey,
};
use crate::stream_restore::RestoreCommand;
use crate::template::TemplateRecord;

/// A requested change that is already authorised. [`crate::Catalogue::decide`] turns it into an event.
#[expect(clippy::large_enum_variant, reason = "few exist at once")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Create a tenant without keys.
    CreateTenant(TenantRecord),
    /// Delete a tenant and everything it owns.
    DeleteTenant(TenantId),
    /// Give a tenant its first key and administrators, creating the tenant if needed.
    InitializeTenant {
        tenant: TenantRecord,
        /// Its first key.
        key: VerifyingKey,
        /// Its first rules.
        policies: Vec<Policy>,
        /// Its first role assignments.
        groupings: Vec<Grouping>,
        /// The first identity providers that it trusts.
        issuers: Vec<IssuerRecord>,
    },
    /// Create a namespace.
    CreateNamespace(TenantId, NamespaceSpec),
    /// Delete a namespace and everything in it.
    DeleteNamespace(TenantId, Namespace),
    /// Create streams and caches atomically.
    CreateResources {
        tenant_id: TenantId,
        namespace: Namespace,
        /// The streams to create.
        streams: Vec<StreamSpec>,
        /// The caches to create.
        caches: Vec<CacheSpec>,
    },
    /// Change a stream.
    UpdateStream(TenantId, Namespace, StreamName, StreamPatch),
    /// Delete a stream.
    DeleteStream(TenantId, Namespace, StreamName),
    /// Change a cache.
    UpdateCache(TenantId, Namespace, CacheName, CachePatch),
    /// Delete a cache.
    DeleteCache(TenantId, Namespace, CacheName),
    /// Create or replace a template.
    SetTemplate(TemplateRecord),
    /// Remove a template. Its rooms stay.
    RemoveTemplate {
        tenant_id: TenantId,
        namespace: Namespace,
        /// The name.
        template: String,
    },
    /// Create a room's missing streams and caches.
    OpenRoom {
        tenant_id: TenantId,
        namespace: Namespace,
        /// The template's name.
        template: String,
        scope: String,
    },
    /// Add a key that verifies tokens but does not sign yet.
    StageKey(TenantId, VerifyingKey),
    /// Make a staged key the signing key.
    ActivateKey(TenantId, String),
    /// Remove a key, so that its tokens no longer verify.
    RetireKey(TenantId, String),
    /// Add a rule.
    AddPolicy(TenantId, Policy),
    /// Remove a rule at the given time, and revoke the tokens that depend on it.
    RemovePolicy(TenantId, Policy, TimeMs),
    /// Assign a role.
    AddGrouping(TenantId, Grouping),
    /// Remove a role assignment at the given time, and revoke the tokens that depend on it.
    RemoveGrouping(TenantId, Grouping, TimeMs),
    /// Replace all keys with one new key, immediately.
    ReplaceKeys(TenantId, VerifyingKey),
    /// Trust an identity provider, or change its settings.
    SetIssuer(TenantId, IssuerRecord),
    /// Trust an identity provider that no tenant uses yet. The command is refused if this tenant already trusts the
    /// provider with different settings. It is also refused if another tenant trusts the provider and this one does
    /// not. In both cases the change would affect existing users.
    AddIssuer(TenantId, IssuerRecord),
    /// Stop trusting an identity provider.
    RemoveIssuer {
        tenant_id: TenantId,
        /// The provider.
        issuer: String,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Record a principal. A known principal is left unchanged.
    RecordPrincipal(TenantId, PrincipalRecord),
    /// Create a service account without keys.
    CreateServiceAccount {
        tenant_id: TenantId,
        name: String,
        display_name: String,
    },
    /// Delete a service account with its rules and role assignments.
    DeleteServiceAccount {
        tenant_id: TenantId,
        name: String,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Disable or enable a service account.
    DisableServiceAccount {
        tenant_id: TenantId,
        name: String,
        /// Whether the account is disabled.
        disabled: bool,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Add a key to a service account.
    AddServiceKey {
        tenant_id: TenantId,
        /// The account.
        name: String,
        /// The key, without its secret.
        key: ServiceKey,
    },
    /// Remove a key from a service account.
    RemoveServiceKey {
        tenant_id: TenantId,
        /// The account.
        name: String,
        key_id: String,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Set or remove a SCRAM credential. Setting one also creates its service account if needed.
    SetScram {
        tenant_id: TenantId,
        /// The account.
        name: String,
        mechanism: String,
        /// The new credential, or `None` to remove it.
        credential: Option<crate::identity::ScramCredential>,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Use up the nonce of a SCRAM login whose proof is correct.
    UseScramNonce {
        tenant_id: TenantId,
        /// The account.
        name: String,
        /// The server's part of the nonce.
        nonce: String,
        /// When the nonce expires.
        expires_at_ms: TimeMs,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Open a session. Its `created_at_ms` serves as the current time.
    OpenSession {
        tenant_id: TenantId,
        /// The session, whose id must be new.
        session: SessionRecord,
        /// The principal, which is recorded if it is new.
        principal: Option<PrincipalRecord>,
    },
    /// End a session.
    EndSession {
        tenant_id: TenantId,
        session_id: String,
        /// A human-readable reason.
        reason: String,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Forget sessions that have expired.
    ExpireSessions {
        /// The sessions to consider, or none for all.
        only: Vec<String>,
        tenant_id: TenantId,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Revoke tokens explicitly.
    Revoke {
        tenant_id: TenantId,
        /// The kind of revocation.
        kind: RevokedKind,
        /// The id to revoke. For the kind `tenant`, this is the tenant's own name.
        id: String,
        /// Tokens minted at or before this time become invalid.
        not_before_ms: TimeMs,
        /// A human-readable reason.
        reason: String,
        /// The current time.
        now_ms: TimeMs,
    },
    /// Create or replace the quota of a scope.
    SetQuota {
        tenant_id: TenantId,
        scope: QuotaScope,
        limits: QuotaLimits,
    },
    /// Set the tenant-wide quota, unless that would loosen it.
    TightenQuota {
        tenant_id: TenantId,
        limits: QuotaLimits,
    },
    /// Remove a quota.
    RemoveQuota {
        tenant_id: TenantId,
        scope: QuotaScope,
    },
    /// Change brokers or assignments.
    Cluster(ClusterCommand),
    /// Change the hosts' certificates.
    Certificates(CertificateCommand),
    /// Change the history store.
    History(HistoryCommand),
    /// Hold retention by age until a time, or end the hold.
    HoldRetention(Option<TimeMs>),
    /// Change the audit log's retention, or expire rows.
    RetainAudit(crate::audit::RetentionCommand),
    /// Restore one stream or cache, or change what a restore left on a stream.
    Restore(RestoreCommand),
    /// Take a step in the migration of a tenant's rules.
    MigrateRules(TenantId, crate::RuleMigration),
    /// Record audited actions that did not change the catalogue.
    Audited {
        /// The tenant, or `None` for the whole cluster.
        tenant_id: Option<TenantId>,
        /// At most [`crate::limits::AUDITED_RECORDS_MAX`] records.
        records: Vec<AuditRecord>,
    },
}

impl Command {
    /// Moves the time of the command's revocations forward to `now`. Call this just before deciding the command,
    /// because tokens may have been minted while it waited.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other commands need no later time"
    )]
    pub fn date(&mut self, now: TimeMs) {
        match self {
            Self::RemovePolicy(_, _, now_ms)
            | Self::RemoveGrouping(_, _, now_ms)
            | Self::RemoveIssuer { now_ms, .. }
            | Self::DeleteServiceAccount { now_ms, .. }
            | Self::DisableServiceAccount { now_ms, .. }
            | Self::RemoveServiceKey { now_ms, .. }
            | Self::SetScram { now_ms, .. }
            | Self::UseScramNonce { now_ms, .. }
            | Self::EndSession { now_ms, .. } => *now_ms = now.max(*now_ms),
            Self::Revoke {
                not_before_ms,
                now_ms,
                ..
            } => {
                let outright = *not_before_ms == *now_ms;
                *now_ms = now.max(*now_ms);
                if outright {
                    *not_before_ms = *now_ms;
                }
            }
            _ => {}
        }
    }
}
