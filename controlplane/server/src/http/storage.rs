//! Routes that show how much storage tenants use across the cluster.

use axum::Json;
use axum::extract::{Path, State};
use felix_auth::Action;
use felix_meta::http::Page;
use felix_meta::{StorageItem, StorageReport};

use super::caller::Credentials;
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;

/// The storage of a tenant, and then of each of its namespaces. Needs `quota.manage` over the tenant.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/storage", tag = "quotas", operation_id = "list_storage",
    params(("tenant_id" = String, Path), ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<StorageItem>)))]
pub(crate) async fn list(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<StorageItem>>, Refusal> {
    app.reach_of(&credentials, &tenant, Action::QuotaManage)?;
    let window = paging.read()?;
    let catalogue = app.authority.catalogue();
    let Some(entry) = catalogue.tenant(&tenant) else {
        return Err(Refusal::not_found(format!("no tenant `{tenant}`")));
    };
    let report = app.heartbeats.reports.storage(catalogue.cluster(), None);
    let namespaces = entry.namespaces.iter().map(|(name, _)| Some(name.as_str()));
    let items = std::iter::once(None).chain(namespaces).map(|namespace| {
        // The prefix keeps the tenant's key from being empty.
        let key = format!("0{}", namespace.unwrap_or_default());
        (key, catalogue.storage_item(&report, &tenant, namespace))
    });
    Ok(Json(window.cut(items)))
}

/// What the other brokers hold for the tenants that have a storage quota. Needs `node.manage` over this broker.
#[utoipa::path(get, path = "/v1/nodes/{node_id}/storage-elsewhere", tag = "nodes", operation_id = "get_storage_elsewhere",
    params(("node_id" = String, Path)), responses((status = 200, body = StorageReport)))]
pub(crate) async fn elsewhere(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<StorageReport>, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    let catalogue = app.authority.catalogue();
    let mut report = (app.heartbeats.reports).storage(catalogue.cluster(), Some(&node));
    report
        .tenants
        .retain(|tenant, _| catalogue.limits_storage(tenant));
    Ok(Json(report))
}
