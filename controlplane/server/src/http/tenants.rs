//! Routes that list, create and delete tenants. They need `tenant.manage` over the installation. A tenant's own
//! administrator cannot delete the tenant, because that would also delete its signing keys.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::http::{InitializeSpec, Page};
use felix_meta::{Command, TenantRecord};

use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;

/// All tenants.
#[utoipa::path(get, path = "/v1/tenants", tag = "tenants",
    params(("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<TenantRecord>)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<TenantRecord>>, Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let window = paging.read()?;
    let catalogue = app.authority.catalogue();
    let tenants = catalogue.tenants().map(|(tenant, entry)| {
        let display_name = entry.display_name.clone();
        (
            tenant.to_string(),
            TenantRecord {
                tenant_id: tenant.clone(),
                display_name,
            },
        )
    });
    Ok(Json(window.cut(tenants)))
}

/// Creates a tenant, or returns 409 if it exists. In a `felix-host` cluster the tenant gets its first signing key at
/// once. In other deployments it gets the key when it is initialised through the bootstrap listener.
#[utoipa::path(post, path = "/v1/tenants", tag = "tenants", request_body = TenantRecord,
    responses((status = 201, body = TenantRecord)))]
pub(crate) async fn create(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<(StatusCode, Json<TenantRecord>), Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let tenant: TenantRecord = body.read()?;
    app.authority
        .submit(Command::CreateTenant(tenant.clone()))
        .await?;
    if app.authority.catalogue().installation().is_some() {
        let spec = InitializeSpec {
            display_name: tenant.display_name.clone(),
            ..InitializeSpec::default()
        };
        super::initialize(&app, &tenant.tenant_id, spec).await?;
    }
    Ok((StatusCode::CREATED, Json(tenant)))
}

/// Deletes a tenant and everything it owns.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}", tag = "tenants",
    params(("tenant_id" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn delete(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let tenant = name("tenant_id", &tenant)?;
    app.authority.submit(Command::DeleteTenant(tenant)).await?;
    Ok(StatusCode::NO_CONTENT)
}
