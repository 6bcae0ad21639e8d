//! Routes that manage a tenant's trusted identity providers.
//!
//! A principal is derived from a token's issuer and subject, so anyone who controls an issuer can impersonate all its
//! users. Three changes could give another party that control: changing an issuer, removing one, and adding one that
//! another tenant trusts. These changes need `tenant.manage` over the installation as well as over the tenant.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::oidc::{BadUrl, check_issuer};
use felix_auth::{Action, Resource};
use felix_meta::http::Issuers;
use felix_meta::{Command, IssuerRecord, TenantEntry};
use felix_model::TenantId;

use super::body::{Raw, name};
use super::caller::{Caller, Credentials};
use super::error::Refusal;
use crate::app::App;
use crate::clock::now;

/// The identity providers of a tenant.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/idp-issuers", tag = "identity providers",
    params(("tenant_id" = String, Path)), responses((status = 200, body = Issuers)))]
pub(crate) async fn list(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
) -> Result<Json<Issuers>, Refusal> {
    manager(&app, &credentials, &tenant)?;
    let catalogue = app.authority.catalogue();
    let entry = catalogue.tenant(&tenant);
    let issuers = entry.into_iter().flat_map(|entry| entry.issuers.values());
    Ok(Json(Issuers {
        items: issuers.cloned().collect(),
    }))
}

/// Adds a trusted identity provider, or changes its settings.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/idp-issuers", tag = "identity providers",
    params(("tenant_id" = String, Path)), request_body = IssuerRecord,
    responses((status = 204)))]
pub(crate) async fn set(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let caller = manager(&app, &credentials, &tenant)?;
    let tenant: TenantId = name("tenant_id", &tenant)?;
    let issuer: IssuerRecord = body.read()?;
    let over_all = must_manage_the_cluster(&caller);
    if concerns_others(&app, &tenant, &issuer) {
        over_all.clone()?;
    }
    check(&app, &issuer).await?;
    // The check above may have used a stale catalogue, so the writer repeats it when it executes `AddIssuer`.
    let command = match over_all {
        Ok(()) => Command::SetIssuer(tenant, issuer),
        Err(_) => Command::AddIssuer(tenant, issuer),
    };
    app.authority.submit(command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes an identity provider. The sessions of its users end, and their tokens are revoked.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/idp-issuers/{issuer}", tag = "identity providers",
    params(("tenant_id" = String, Path), ("issuer" = String, Path)), responses((status = 204)))]
pub(crate) async fn remove(
    State(app): State<App>,
    Path((tenant, issuer)): Path<(String, String)>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    let caller = manager(&app, &credentials, &tenant)?;
    must_manage_the_cluster(&caller)?;
    app.authority
        .submit(Command::RemoveIssuer {
            tenant_id: name("tenant_id", &tenant)?,
            issuer,
            now_ms: now(),
        })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Checks that the control plane is allowed to fetch an issuer's URLs, including the addresses that they now resolve
/// to.
pub(super) async fn check(app: &App, issuer: &IssuerRecord) -> Result<(), Refusal> {
    let refused = |field: &str, bad: &BadUrl| Refusal::invalid(format!("`{field}`: {bad}"));
    check_issuer(&issuer.issuer, app.fetch.rules()).map_err(|bad| refused("issuer", &bad))?;
    let fetched = [
        ("issuer", Some(&issuer.issuer)),
        ("discovery_url", issuer.discovery_url.as_ref()),
        ("jwks_url", issuer.jwks_url.as_ref()),
    ];
    for (field, url) in fetched {
        let Some(url) = url else { continue };
        let checked = app.fetch.check(url).await;
        checked.map_err(|bad| refused(field, &bad))?;
    }
    Ok(())
}

/// Whether the change alters an existing issuer, or adds one that another tenant trusts.
fn concerns_others(app: &App, tenant: &TenantId, issuer: &IssuerRecord) -> bool {
    let catalogue = app.authority.catalogue();
    let held = |entry: &TenantEntry| entry.issuers.get(&issuer.issuer).cloned();
    match catalogue
        .tenant(tenant.as_ref())
        .and_then(|entry| held(entry))
    {
        Some(held) => held != *issuer,
        None => catalogue
            .tenants()
            .any(|(other, entry)| other != tenant && held(entry).is_some()),
    }
}

fn must_manage_the_cluster(caller: &Caller) -> Result<(), Refusal> {
    if caller.may(Action::TenantManage, &Resource::Cluster) {
        return Ok(());
    }
    Err(Refusal::forbidden(
        "this also needs `tenant.manage` on `cluster:*`; that permission is granted during bootstrap",
    ))
}

fn manager(app: &App, credentials: &Credentials, tenant: &str) -> Result<Caller, Refusal> {
    let caller = app.caller_of(credentials, tenant)?;
    caller.must(Action::TenantManage, &Resource::Tenant(tenant))?;
    Ok(caller)
}
