//! Lists HTTP routes, with the types of their bodies and answers.
//!
//! [`crate::Api`] and `felixctl` both send these. Names are strings and some bodies are `impl Serialize`, so that
//! `felixctl` can pass on the user's input for the server to validate.
//!
//! The routes that return `Value` were released that way. [`cluster`] has most of them with their types.

use felix_meta::health::{BrokerReport, LaggingCopies, SelfCheck};
use felix_meta::http::{
    AuditPage, AuditRetention, CatalogueSnapshot, ClusterAddresses, DelegateAnswer, DelegateSpec,
    DevTokenSpec, ExchangeSpec, Heartbeat, HeartbeatAnswer, HistoryOverview, HistoryReport,
    HistoryStoreSpec, InitializeAnswer, InitializeSpec, Issuers, Page, QuotaItem, RefreshSpec,
    Registered, ResourcesAnswer, ResourcesSpec, RestoreEnd, RestoreItem, RestoreList, RestorePatch,
    RetentionHold, RetentionHoldSpec, RevocationSpec, RevokeTokenSpec, ScramChallenge,
    ScramChallengeSpec, ScramLogin, ScramLoginSpec, ScramSpec, ServiceAccountItem,
    ServiceAccountPatch, ServiceAccountSpec, ServiceKeyAnswer, ServiceKeySpec, SessionItem,
    ShardRequests, ShardsAnswer, SigningKeys, TokenAnswer,
};
use felix_meta::{
    CacheRecord, Grouping, IssuerRecord, NamespaceRecord, PlacementStatus, Policy, Registration,
    ResourceRecord, RevocationRecord, StorageItem, StorageReport, StreamRecord, TemplateRecord,
    TemplateSpec, TenantRecord,
};
use reqwest::Method;
use serde::Serialize;
use serde_json::Value;

pub use crate::route::{Request, Route, quote};

/// Generates a function for each route in the table. The function's arguments are percent-encoded into the path. If the
/// function takes `&self`, the path starts with the prefix that `self` holds.
macro_rules! table {
    ($(
        $name:ident($(&$this:ident $(,)?)? $($part:ident),*):
        $method:ident $path:literal $(with $body:ident: $spec:ty)? => $answer:ty;
    )*) => {$(
        #[doc = concat!("`", stringify!($method), " ", $path, "`")]
        #[must_use]
        pub fn $name($(&$this,)? $($part: &(impl ToString + ?Sized),)* $($body: &$spec)?) -> Route<$answer> {
            let target = format!($path $(, $part = quote(&$part.to_string()))*);
            $(let target = format!("{}{target}", $this.0);)?
            Route::new(Method::$method, target)$(.body($body))?
        }
    )*};
}

table! {
    ready(): GET "/v1/system/ready" => Value;
    addresses(): GET "/v1/addresses" => ClusterAddresses;
    system_info(): GET "/v1/system/info" => Value;
    authorize_host(): POST "/v1/hosts/authorize" with request: Value => Value;
    audit(after, limit): GET "/v1/audit?after={after}&limit={limit}" => AuditPage;
    audit_retention(): GET "/v1/audit/retention" => AuditRetention;
    set_audit_retention(): PUT "/v1/audit/retention" with retention: AuditRetention => AuditRetention;
    catalogue(): GET "/v1/catalogue/snapshot" => CatalogueSnapshot;
    changes(since): GET "/v1/catalogue/changes?since={since}" => Value;
    tenants(): GET "/v1/tenants" => Page<TenantRecord>;
    create_tenant(): POST "/v1/tenants" with record: impl Serialize => TenantRecord;
    delete_tenant(tenant): DELETE "/v1/tenants/{tenant}" => ();
    scram_challenge(): POST "/v1/scram/challenge" with spec: ScramChallengeSpec => ScramChallenge;
    scram_login(): POST "/v1/scram/login" with spec: ScramLoginSpec => ScramLogin;
    members(): GET "/v1/controlplane/members" => Value;
    add_member(): POST "/v1/controlplane/members" with spec: Value => Value;
    remove_member(member): DELETE "/v1/controlplane/members/{member}" => ();
    finalize(dry_run): POST "/v1/fleet/finalize?dry_run={dry_run}" => Value;
    retention_hold(): GET "/v1/retention-hold" => RetentionHold;
    set_retention_hold(): PUT "/v1/retention-hold" with spec: RetentionHoldSpec => RetentionHold;
    restores(): GET "/v1/restores" => RestoreList;
    begin_restore(): POST "/v1/restores" with wanted: ResourceRecord => ResourceRecord;
    finish_restore(): POST "/v1/restores/finish" with end: RestoreEnd => ResourceRecord;
    abandon_restore(): POST "/v1/restores/abandon" with end: RestoreEnd => ();
    update_restore(): PATCH "/v1/restores" with patch: RestorePatch => RestoreItem;
    history(): GET "/v1/history" => HistoryOverview;
    set_history(): PUT "/v1/history" with spec: HistoryStoreSpec => HistoryOverview;
    forget_history_key(key): DELETE "/v1/history/keys/{key}" => ();

    brokers(): GET "/v1/nodes" => Page<Value>;
    broker(node): GET "/v1/nodes/{node}" => Value;
    register_broker(): POST "/v1/nodes" with registration: Registration => Registered;
    update_broker(node): PATCH "/v1/nodes/{node}" with patch: Value => Value;
    remove_broker(node): DELETE "/v1/nodes/{node}" => ();
    drain_broker(node): POST "/v1/nodes/{node}/drain" => Value;
    adopt_broker(node): POST "/v1/nodes/{node}/adopt" => ShardsAnswer;
    node_credential(node): POST "/v1/nodes/{node}/credential" => TokenAnswer;
    heartbeat(node): POST "/v1/nodes/{node}/heartbeat" with beat: Heartbeat => HeartbeatAnswer;
    report_shards(node): POST "/v1/nodes/{node}/report" with report: BrokerReport => ();
    storage_elsewhere(node): GET "/v1/nodes/{node}/storage-elsewhere" => StorageReport;
    report_history(node): POST "/v1/nodes/{node}/history" with report: HistoryReport => ();
    can_stop(node): GET "/v1/nodes/{node}/can-stop" => Value;
    change_shards(node): POST "/v1/nodes/{node}/shards" with requests: ShardRequests => ShardsAnswer;

    assignments(): GET "/v1/shard-assignments" => Page<Value>;
    assignments_of(resource, limit): GET "/v1/shard-assignments?resource={resource}&limit={limit}" => Page<Value>;
    moves(): GET "/v1/shard-moves" => Value;
    start_move(): POST "/v1/shard-moves" with spec: Value => Value;
    cancel_move(kind, tenant, namespace, name, shard):
        DELETE "/v1/shard-moves/{tenant}/{namespace}/{name}/{shard}?kind={kind}" => Value;
    placement_plan(): GET "/v1/placement/plan" => Value;
    lagging_copies(): GET "/v1/placement/lagging" => LaggingCopies;
    pause_moves(): POST "/v1/placement/pause" => PlacementStatus;
    resume_moves(): POST "/v1/placement/resume" => PlacementStatus;
    rebalance(): POST "/v1/placement/rebalance" => PlacementStatus;
    promote(): POST "/v1/placement/promote" with promotion: Value => ShardsAnswer;

    // The bootstrap listener, `felix-host` and a broker's admin listener serve these.
    initialize(tenant): POST "/internal/bootstrap/tenants/{tenant}/initialize" with spec: InitializeSpec => InitializeAnswer;
    dev_token(tenant): POST "/internal/bootstrap/tenants/{tenant}/dev-token" with spec: DevTokenSpec => TokenAnswer;
    host_status(): GET "/v1/status" => Value;
    host_self_check(): GET "/v1/self-check" => SelfCheck;
    host_invite(): POST "/v1/invitations" with spec: Value => Value;
    host_certificates(): GET "/v1/certificates" => Value;
    host_change_certificates(): POST "/v1/certificates" with change: Value => Value;
    broker_logs(): GET "/shards" => Value;
}

/// The routes for operating a cluster, with typed bodies and answers.
pub mod cluster {
    use felix_meta::http::{
        AssignmentItem, BrokerItem, BrokerLogs, BrokerPatch, CertificateChange, CertificateStatus,
        Finalized, HostStatus, InvitationAnswer, MemberList, MemberSpec, MoveCancelled, MoveList,
        MovePlan, MoveSpec, MoveStarted, Page, Promotion, ReassignmentSpec, ShardsAnswer,
        StopCheck, SystemInfo,
    };
    use reqwest::Method;
    use serde::Serialize;

    use super::{Route, quote};

    table! {
        system_info(): GET "/v1/system/info" => SystemInfo;
        members(): GET "/v1/controlplane/members" => MemberList;
        add_member(): POST "/v1/controlplane/members" with spec: MemberSpec => MemberSpec;
        finalize(dry_run): POST "/v1/fleet/finalize?dry_run={dry_run}" => Finalized;

        brokers(): GET "/v1/nodes" => Page<BrokerItem>;
        broker(node): GET "/v1/nodes/{node}" => BrokerItem;
        update_broker(node): PATCH "/v1/nodes/{node}" with patch: BrokerPatch => BrokerItem;
        drain_broker(node): POST "/v1/nodes/{node}/drain" => BrokerItem;
        can_stop(node): GET "/v1/nodes/{node}/can-stop" => StopCheck;

        assignments(): GET "/v1/shard-assignments" => Page<AssignmentItem>;
        assignments_of(resource, limit):
            GET "/v1/shard-assignments?resource={resource}&limit={limit}" => Page<AssignmentItem>;
        moves(): GET "/v1/shard-moves" => MoveList;
        start_move(): POST "/v1/shard-moves" with spec: MoveSpec => MoveStarted;
        cancel_move(kind, tenant, namespace, name, shard):
            DELETE "/v1/shard-moves/{tenant}/{namespace}/{name}/{shard}?kind={kind}" => MoveCancelled;
        reassign(): POST "/v1/shard-reassignments" with spec: ReassignmentSpec => AssignmentItem;
        placement_plan(): GET "/v1/placement/plan" => MovePlan;
        promote(): POST "/v1/placement/promote" with promotion: Promotion => ShardsAnswer;

        // `felix-host` and a broker's admin listener serve these.
        host_status(): GET "/v1/status" => HostStatus;
        host_invite(): POST "/v1/invitations" with spec: impl Serialize => InvitationAnswer;
        host_certificates(): GET "/v1/certificates" => CertificateStatus;
        host_change_certificates(): POST "/v1/certificates" with change: CertificateChange => CertificateStatus;
        broker_logs(): GET "/shards" => BrokerLogs;
    }
}

/// The routes below `/v1/tenants/{tenant}`.
#[derive(Clone, Debug)]
pub struct TenantRoutes(String);

/// Selects a tenant.
pub fn tenant(tenant: &(impl AsRef<str> + ?Sized)) -> TenantRoutes {
    TenantRoutes(format!("/v1/tenants/{}", quote(tenant.as_ref())))
}

impl TenantRoutes {
    /// Selects one of its namespaces.
    pub fn namespace(&self, namespace: &str) -> NamespaceRoutes {
        NamespaceRoutes(format!("{}/namespaces/{}", self.0, quote(namespace)))
    }

    table! {
        namespaces(&self): GET "/namespaces" => Page<NamespaceRecord>;
        create_namespace(&self): POST "/namespaces" with spec: impl Serialize => NamespaceRecord;
        delete_namespace(&self, name): DELETE "/namespaces/{name}" => ();
        audit(&self, after, limit): GET "/audit?after={after}&limit={limit}" => AuditPage;

        exchange_token(&self): POST "/token/exchange" with spec: ExchangeSpec => TokenAnswer;
        refresh_token(&self): POST "/token/refresh" with spec: RefreshSpec => TokenAnswer;
        revoke_token(&self): POST "/token/revoke" with spec: RevokeTokenSpec => ();
        delegate_token(&self): POST "/token/delegate" with spec: DelegateSpec => DelegateAnswer;
        sessions(&self): GET "/sessions" => Page<SessionItem>;
        end_session(&self, session): DELETE "/sessions/{session}" => ();
        revoke(&self): POST "/revocations" with spec: RevocationSpec => RevocationRecord;

        signing_keys(&self): GET "/signing-keys" => SigningKeys;
        stage_key(&self): POST "/signing-keys" => SigningKeys;
        activate_key(&self, kid): POST "/signing-keys/{kid}/activate" => SigningKeys;
        retire_key(&self, kid): DELETE "/signing-keys/{kid}" => SigningKeys;
        replace_keys(&self): POST "/signing-keys/emergency" => SigningKeys;

        policies(&self): GET "/rbac/policies" => Page<Policy>;
        add_policy(&self): POST "/rbac/policies" with policy: Policy => ();
        remove_policy(&self): DELETE "/rbac/policies" with policy: Policy => ();
        groupings(&self): GET "/rbac/groupings" => Page<Grouping>;
        add_grouping(&self): POST "/rbac/groupings" with grouping: Grouping => ();
        remove_grouping(&self): DELETE "/rbac/groupings" with grouping: Grouping => ();
        issuers(&self): GET "/idp-issuers" => Issuers;
        add_issuer(&self): POST "/idp-issuers" with issuer: IssuerRecord => ();
        remove_issuer(&self, issuer): DELETE "/idp-issuers/{issuer}" => ();

        accounts(&self): GET "/service-accounts" => Page<ServiceAccountItem>;
        account(&self, name): GET "/service-accounts/{name}" => ServiceAccountItem;
        create_account(&self): POST "/service-accounts" with spec: ServiceAccountSpec => ServiceAccountItem;
        update_account(&self, name): PATCH "/service-accounts/{name}" with patch: ServiceAccountPatch => ServiceAccountItem;
        delete_account(&self, name): DELETE "/service-accounts/{name}" => ();
        add_account_key(&self, name): POST "/service-accounts/{name}/keys" with spec: ServiceKeySpec => ServiceKeyAnswer;
        remove_account_key(&self, name, key): DELETE "/service-accounts/{name}/keys/{key}" => ();
        set_scram(&self, name, mechanism): PUT "/service-accounts/{name}/scram/{mechanism}" with spec: ScramSpec => ();
        remove_scram(&self, name, mechanism): DELETE "/service-accounts/{name}/scram/{mechanism}" => ();

        quotas(&self): GET "/quotas" => Page<QuotaItem>;
        storage(&self): GET "/storage" => Page<StorageItem>;
        set_quota(&self): PUT "/quotas" with limits: impl Serialize => QuotaItem;
        set_namespace_quota(&self, name): PUT "/quotas/namespaces/{name}" with limits: impl Serialize => QuotaItem;
        set_principal_quota(&self, name): PUT "/quotas/principals/{name}" with limits: impl Serialize => QuotaItem;
        remove_quota(&self): DELETE "/quotas" => ();
        remove_namespace_quota(&self, name): DELETE "/quotas/namespaces/{name}" => ();
        remove_principal_quota(&self, name): DELETE "/quotas/principals/{name}" => ();
    }
}

/// The routes below `/v1/tenants/{tenant}/namespaces/{namespace}`.
#[derive(Clone, Debug)]
pub struct NamespaceRoutes(String);

impl NamespaceRoutes {
    table! {
        streams(&self): GET "/streams" => Page<StreamRecord>;
        stream(&self, name): GET "/streams/{name}" => StreamRecord;
        create_stream(&self): POST "/streams" with spec: impl Serialize => StreamRecord;
        update_stream(&self, name): PATCH "/streams/{name}" with patch: impl Serialize => StreamRecord;
        caches(&self): GET "/caches" => Page<CacheRecord>;
        cache(&self, name): GET "/caches/{name}" => CacheRecord;
        create_cache(&self): POST "/caches" with spec: impl Serialize => CacheRecord;
        update_cache(&self, name): PATCH "/caches/{name}" with patch: impl Serialize => CacheRecord;
        create_resources(&self): POST "/resources" with spec: ResourcesSpec => ResourcesAnswer;
        templates(&self): GET "/templates" => Page<TemplateRecord>;
        template(&self, name): GET "/templates/{name}" => TemplateRecord;
        set_template(&self, name): PUT "/templates/{name}" with spec: TemplateSpec => TemplateRecord;
        open_room(&self, name, scope): POST "/templates/{name}/rooms/{scope}" => ResourcesAnswer;

        // `kind` is `stream`, `cache` or `template`.
        list(&self, kind): GET "/{kind}s" => Page<Value>;
        get(&self, kind, name): GET "/{kind}s/{name}" => Value;
        create(&self, kind): POST "/{kind}s" with spec: Value => Value;
        delete(&self, kind, name): DELETE "/{kind}s/{name}" => ();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_query_values_are_percent_encoded() {
        let route = tenant("a/b c?d=é").namespace("orders-1.x_y~").streams();
        assert_eq!(
            route.request.page(Some("x&y")).target,
            "/v1/tenants/a%2Fb%20c%3Fd%3D%C3%A9/namespaces/orders-1.x_y~/streams?limit=1000&cursor=x%26y"
        );
    }
}
