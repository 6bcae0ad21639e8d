//! The routes of the API, one method each.

use felix_meta::http::{
    CatalogueChanges, CatalogueSnapshot, ExchangeSpec, HistoryReport, Page, ReassignmentSpec,
    ResourcesAnswer, ResourcesSpec, RestoreEnd, SigningKeys, TokenAnswer,
};
use felix_meta::{
    CachePatch, CacheRecord, CacheSpec, Grouping, NamespaceRecord, NamespaceSpec, Policy,
    ResourceRecord, Revision, StreamPatch, StreamRecord, StreamSpec, TenantRecord,
};
use felix_model::{CacheName, Namespace, StreamName, TenantId};
use reqwest::StatusCode;
use serde::de::DeserializeOwned;

use crate::call::{BadEndpoint, CallFailed, Caller};
use crate::held::Held;
use crate::limits::{PAGES_MAX, POLL_TIMEOUT, POLL_WAIT, SNAPSHOT_BYTES_MAX};
use crate::routes::{self, NamespaceRoutes, Route};
use crate::token::TokenSource;
use crate::trust::Trust;

/// Calls to one control plane with one token. Clones share their connections. Wherever this crate takes a URL, it also
/// takes a comma-separated list; see [`Addresses`](crate::Addresses).
#[derive(Clone, Debug)]
pub struct Api {
    pub(crate) caller: Caller,
}

/// The result of a create call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Made<T> {
    /// `false` if it already existed with these settings.
    pub created: bool,
    /// The object's current state.
    pub item: T,
}

impl Api {
    /// Creates a client for an `http` address, without connecting.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address cannot be used.
    pub fn new(url: &str, token: TokenSource) -> Result<Self, BadEndpoint> {
        Self::with_trust(url, token, &Trust::default())
    }

    /// Creates a client for an `http` or `https` address. It trusts only the certificates in `roots` (PEM).
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address or the roots cannot be used.
    pub fn trusting(url: &str, token: TokenSource, roots: &[u8]) -> Result<Self, BadEndpoint> {
        Self::with_trust(url, token, &Trust::roots(Some(roots)))
    }

    /// Creates a client for an `http` or `https` address, with the roots and client certificate in `trust`.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address, the roots or the certificate cannot be used.
    pub fn with_trust(url: &str, token: TokenSource, trust: &Trust) -> Result<Self, BadEndpoint> {
        Caller::new(url, token, trust).map(|caller| Self { caller })
    }

    /// A client with another token that shares these connections.
    #[must_use]
    pub fn with_token(&self, token: TokenSource) -> Self {
        Self {
            caller: self.caller.with_token(token),
        }
    }

    /// The addresses that were given, separated by commas.
    #[must_use]
    pub fn url(&self) -> &str {
        self.caller.url()
    }

    /// The token, if it is a renewable one.
    pub(crate) const fn held(&self) -> Option<&Held> {
        match self.caller.token() {
            TokenSource::Held(held) => Some(held),
            TokenSource::None | TokenSource::Fixed(_) | TokenSource::File(_) => None,
        }
    }

    /// Whether the control plane is ready to serve.
    ///
    /// # Errors
    /// [`CallFailed`] if it is not ready or cannot be reached.
    pub async fn ready(&self) -> Result<(), CallFailed> {
        self.caller.send_only(routes::ready()).await
    }

    /// Succeeds if this token may look at the state of hosts and brokers.
    pub async fn authorize_view(&self) -> Result<(), CallFailed> {
        let request = serde_json::json!({ "operation": "view", "target": "" });
        self.caller
            .send_only(routes::authorize_host(&request))
            .await
    }

    /// Succeeds if this token may download `target` for a backup. The control plane audits the download.
    pub async fn authorize_download(
        &self,
        target: &str,
        from: std::net::IpAddr,
    ) -> Result<(), CallFailed> {
        let request =
            serde_json::json!({ "operation": "download", "target": target, "from": from });
        self.caller
            .send_only(routes::authorize_host(&request))
            .await
    }

    /// Succeeds if this token may upload `target` for a restore. The control plane audits the upload.
    pub async fn authorize_upload(
        &self,
        target: &str,
        from: std::net::IpAddr,
    ) -> Result<(), CallFailed> {
        let request = serde_json::json!({ "operation": "upload", "target": target, "from": from });
        self.caller
            .send_only(routes::authorize_host(&request))
            .await
    }

    /// Creates the target of a restore, in place of any unfinished one, and returns its record.
    pub async fn begin_restore(
        &self,
        wanted: &ResourceRecord,
    ) -> Result<ResourceRecord, CallFailed> {
        self.caller.read(routes::begin_restore(wanted)).await
    }

    /// Lets clients use a target whose shards are all uploaded, and returns its record.
    pub async fn finish_restore(&self, end: &RestoreEnd) -> Result<ResourceRecord, CallFailed> {
        self.caller.read(routes::finish_restore(end)).await
    }

    /// Deletes a target, unless its restore has finished.
    pub async fn abandon_restore(&self, end: &RestoreEnd) -> Result<(), CallFailed> {
        self.caller.send_only(routes::abandon_restore(end)).await
    }

    /// Sends a broker's report about the history store.
    pub async fn report_history(
        &self,
        node: &str,
        report: &HistoryReport,
    ) -> Result<(), CallFailed> {
        let route = routes::report_history(node, report);
        self.caller.send_only(route).await
    }

    /// All tenants.
    pub async fn tenants(&self) -> Result<Vec<TenantRecord>, CallFailed> {
        self.all(routes::tenants()).await
    }

    /// Creates a tenant without keys. An existing tenant is a conflict.
    pub async fn create_tenant(
        &self,
        tenant: &TenantRecord,
    ) -> Result<Made<TenantRecord>, CallFailed> {
        self.make(routes::create_tenant(tenant)).await
    }

    /// Deletes a tenant and everything it owns.
    pub async fn delete_tenant(&self, tenant: &TenantId) -> Result<(), CallFailed> {
        self.caller.send_only(routes::delete_tenant(tenant)).await
    }

    /// All namespaces of a tenant.
    pub async fn namespaces(&self, tenant: &TenantId) -> Result<Vec<NamespaceRecord>, CallFailed> {
        self.all(routes::tenant(tenant).namespaces()).await
    }

    /// Creates a namespace.
    pub async fn create_namespace(
        &self,
        tenant: &TenantId,
        spec: &NamespaceSpec,
    ) -> Result<Made<NamespaceRecord>, CallFailed> {
        let route = routes::tenant(tenant).create_namespace(spec);
        self.make(route).await
    }

    /// Deletes a namespace and everything in it.
    pub async fn delete_namespace(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
    ) -> Result<(), CallFailed> {
        let route = routes::tenant(tenant).delete_namespace(namespace);
        self.caller.send_only(route).await
    }

    /// All streams of a namespace.
    pub async fn streams(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
    ) -> Result<Vec<StreamRecord>, CallFailed> {
        self.all(below(tenant, namespace).streams()).await
    }

    /// One stream.
    pub async fn stream(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        stream: &StreamName,
    ) -> Result<StreamRecord, CallFailed> {
        let route = below(tenant, namespace).stream(stream);
        self.caller.read(route).await
    }

    /// Creates a stream. It is usable when this returns.
    pub async fn create_stream(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        spec: &StreamSpec,
    ) -> Result<Made<StreamRecord>, CallFailed> {
        let route = below(tenant, namespace).create_stream(spec);
        self.make(route).await
    }

    /// Moves a shard to other brokers. Needs `node.manage` over the cluster.
    pub async fn reassign(&self, spec: &ReassignmentSpec) -> Result<(), CallFailed> {
        self.caller
            .read(routes::cluster::reassign(spec))
            .await
            .map(drop)
    }

    /// Cancels the move or reassignment of a stream's shard. Needs `node.manage` over the cluster.
    pub async fn cancel_reassignment(
        &self,
        stream: &StreamRecord,
        shard: u32,
    ) -> Result<(), CallFailed> {
        let route = routes::cluster::cancel_move(
            "stream",
            &stream.tenant_id,
            &stream.namespace,
            &stream.stream,
            &shard,
        );
        self.caller.read(route).await.map(drop)
    }

    /// Changes a stream.
    pub async fn update_stream(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        stream: &StreamName,
        patch: &StreamPatch,
    ) -> Result<StreamRecord, CallFailed> {
        let route = below(tenant, namespace).update_stream(stream, patch);
        self.caller.read(route).await
    }

    /// Deletes a stream and its records.
    pub async fn delete_stream(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        stream: &StreamName,
    ) -> Result<(), CallFailed> {
        let route = below(tenant, namespace).delete("stream", stream);
        self.caller.send_only(route).await
    }

    /// All caches of a namespace.
    pub async fn caches(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
    ) -> Result<Vec<CacheRecord>, CallFailed> {
        self.all(below(tenant, namespace).caches()).await
    }

    /// One cache.
    pub async fn cache(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        cache: &CacheName,
    ) -> Result<CacheRecord, CallFailed> {
        let route = below(tenant, namespace).cache(cache);
        self.caller.read(route).await
    }

    /// Creates a cache.
    pub async fn create_cache(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        spec: &CacheSpec,
    ) -> Result<Made<CacheRecord>, CallFailed> {
        self.make(below(tenant, namespace).create_cache(spec)).await
    }

    /// Changes a cache.
    pub async fn update_cache(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        cache: &CacheName,
        patch: &CachePatch,
    ) -> Result<CacheRecord, CallFailed> {
        let route = below(tenant, namespace).update_cache(cache, patch);
        self.caller.read(route).await
    }

    /// Deletes a cache and its entries.
    pub async fn delete_cache(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        cache: &CacheName,
    ) -> Result<(), CallFailed> {
        let route = below(tenant, namespace).delete("cache", cache);
        self.caller.send_only(route).await
    }

    /// Creates streams and caches atomically.
    pub async fn create_resources(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        spec: &ResourcesSpec,
    ) -> Result<ResourcesAnswer, CallFailed> {
        let route = below(tenant, namespace).create_resources(spec);
        self.caller.read(route).await
    }

    /// The keys of a tenant, by id.
    pub async fn signing_keys(&self, tenant: &TenantId) -> Result<SigningKeys, CallFailed> {
        let route = routes::tenant(tenant).signing_keys();
        self.caller.read(route).await
    }

    /// Creates a key that verifies tokens but does not sign yet.
    pub async fn stage_signing_key(&self, tenant: &TenantId) -> Result<SigningKeys, CallFailed> {
        self.caller.read(routes::tenant(tenant).stage_key()).await
    }

    /// Makes a staged key the signing key.
    pub async fn activate_signing_key(
        &self,
        tenant: &TenantId,
        kid: &str,
    ) -> Result<SigningKeys, CallFailed> {
        let route = routes::tenant(tenant).activate_key(kid);
        self.caller.read(route).await
    }

    /// Removes a key, so that its tokens no longer verify.
    pub async fn retire_signing_key(
        &self,
        tenant: &TenantId,
        kid: &str,
    ) -> Result<SigningKeys, CallFailed> {
        let route = routes::tenant(tenant).retire_key(kid);
        self.caller.read(route).await
    }

    /// Exchanges this client's credential, a provider's token or a service account's key, for a Felix token. A key opens
    /// no session.
    ///
    /// # Errors
    /// [`CallFailed`]; the refusal does not say whether the tenant exists.
    pub async fn exchange_without_session(
        &self,
        tenant: &TenantId,
        spec: &ExchangeSpec,
    ) -> Result<TokenAnswer, CallFailed> {
        let route = routes::tenant(tenant).exchange_token(spec);
        self.caller.read(route.without_session()).await
    }

    /// The rules that the caller may see.
    pub async fn policies(&self, tenant: &TenantId) -> Result<Vec<Policy>, CallFailed> {
        self.all(routes::tenant(tenant).policies()).await
    }

    /// Adds a rule.
    pub async fn add_policy(&self, tenant: &TenantId, policy: &Policy) -> Result<(), CallFailed> {
        let route = routes::tenant(tenant).add_policy(policy);
        self.caller.send_only(route).await
    }

    /// Removes a rule.
    pub async fn remove_policy(
        &self,
        tenant: &TenantId,
        policy: &Policy,
    ) -> Result<(), CallFailed> {
        let route = routes::tenant(tenant).remove_policy(policy);
        self.caller.send_only(route).await
    }

    /// The role assignments that the caller may see.
    pub async fn groupings(&self, tenant: &TenantId) -> Result<Vec<Grouping>, CallFailed> {
        self.all(routes::tenant(tenant).groupings()).await
    }

    /// Assigns a role.
    pub async fn add_grouping(
        &self,
        tenant: &TenantId,
        grouping: &Grouping,
    ) -> Result<(), CallFailed> {
        let route = routes::tenant(tenant).add_grouping(grouping);
        self.caller.send_only(route).await
    }

    /// Removes a role assignment.
    pub async fn remove_grouping(
        &self,
        tenant: &TenantId,
        grouping: &Grouping,
    ) -> Result<(), CallFailed> {
        let route = routes::tenant(tenant).remove_grouping(grouping);
        self.caller.send_only(route).await
    }

    /// The whole catalogue, including every change that was acknowledged before this call.
    pub async fn catalogue(&self) -> Result<CatalogueSnapshot, CallFailed> {
        self.caller
            .read_snapshot(snapshot_route().linearizable())
            .await
    }

    /// The whole catalogue from the local copy of the control plane instance that answers. That copy may be slightly
    /// behind.
    pub async fn catalogue_as_known(&self) -> Result<CatalogueSnapshot, CallFailed> {
        self.caller.read_snapshot(snapshot_route()).await
    }

    /// The changes after a revision, read linearizably so that no acknowledged change is hidden.
    pub async fn changes_since(&self, since: Revision) -> Result<serde_json::Value, CallFailed> {
        let route = routes::changes(&since).linearizable();
        self.caller.read(route).await
    }

    /// The changes after a revision. Long-polls if there are none yet.
    pub async fn await_changes(&self, since: Revision) -> Result<serde_json::Value, CallFailed> {
        let wait_ms = POLL_WAIT.as_millis().to_string();
        let mut route = routes::changes(&since).query("wait_ms", &wait_ms);
        route.request.timeout = POLL_TIMEOUT;
        self.caller.read(route).await
    }

    /// All items of a listing, including every change that was acknowledged before this call.
    pub async fn newest<T: DeserializeOwned>(
        &self,
        route: Route<Page<T>>,
    ) -> Result<Vec<T>, CallFailed> {
        self.all(route.linearizable()).await
    }

    pub(crate) async fn all<T: DeserializeOwned>(
        &self,
        route: Route<Page<T>>,
    ) -> Result<Vec<T>, CallFailed> {
        let mut items = Vec::new();
        let mut cursor: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let request = route.request.page(cursor.as_deref());
            let (_, page): (_, Page<T>) = self.caller.call(request).await?;
            items.extend(page.items);
            match page.next_cursor {
                // A cursor that does not advance would repeat the same page.
                Some(next) if cursor.as_ref() != Some(&next) => cursor = Some(next),
                _ => return Ok(items),
            }
        }
        Err(CallFailed::Malformed {
            url: self.caller.url().to_owned(),
            detail: format!("a listing has more than {PAGES_MAX} pages"),
        })
    }

    pub(crate) async fn make<T: DeserializeOwned>(
        &self,
        route: Route<T>,
    ) -> Result<Made<T>, CallFailed> {
        let (status, item) = self.caller.call(route.request).await?;
        Ok(Made {
            created: status == StatusCode::CREATED,
            item,
        })
    }
}

pub(crate) fn below(tenant: &TenantId, namespace: &Namespace) -> NamespaceRoutes {
    routes::tenant(tenant).namespace(namespace.as_str())
}

/// Parses the answer of a changes call, checking each entry's format version first.
pub(crate) fn read_changes(
    body: &serde_json::Value,
) -> Result<CatalogueChanges, felix_meta::EntryRefused> {
    let malformed = |what: &str| felix_meta::EntryRefused::Malformed(what.to_owned());
    let entries = body
        .get("entries")
        .and_then(serde_json::Value::as_array)
        .ok_or_else(|| malformed("the answer has no entry list"))?
        .iter()
        .map(felix_meta::Entry::from_json)
        .collect::<Result<_, _>>()?;
    let revision = body
        .get("revision")
        .and_then(serde_json::Value::as_u64)
        .ok_or_else(|| malformed("no revision"))?;
    let resync = body
        .get("resync")
        .and_then(serde_json::Value::as_bool)
        .unwrap_or(false);
    Ok(CatalogueChanges {
        entries,
        revision: Revision(revision),
        resync,
    })
}

fn snapshot_route() -> Route<CatalogueSnapshot> {
    let mut route = routes::catalogue();
    route.request.answer_bytes_max = SNAPSHOT_BYTES_MAX;
    route
}
