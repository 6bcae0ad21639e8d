//! Routes that read the audit log and set its retention. Reading needs its own permission, because the log shows who did what from where.

use std::convert::Infallible;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::request::Parts;
use felix_auth::{Action, Resource};
use felix_meta::Command;
use felix_meta::audit::RetentionCommand;
use felix_meta::http::{AuditPage, AuditRetention};
use felix_model::TenantId;
use serde::Deserialize;

use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::audit::AuditQuery;
use crate::limits::{AUDIT_ITEMS_DEFAULT, AUDIT_ITEMS_MAX};

/// A tenant's audit lines in order, each linked to the previous one by a hash. Pass `next_after` as `after` to
/// continue. With a `principal` or `what` filter, a page may be short or empty and still not be the last.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/audit", tag = "audit",
    params(("tenant_id" = String, Path), ("after" = Option<u64>, Query), ("limit" = Option<u32>, Query),
        ("principal" = Option<String>, Query), ("what" = Option<String>, Query)),
    responses((status = 200, body = AuditPage)))]
pub(crate) async fn of_tenant(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    lines: Lines,
) -> Result<Json<AuditPage>, Refusal> {
    app.caller_of(&credentials, &tenant)?
        .must(Action::AuditView, &Resource::Tenant(&tenant))?;
    let tenant: TenantId = name("tenant_id", &tenant)?;
    page(&app, Some(&tenant), &lines).await
}

/// The audit lines of the whole installation, in order.
#[utoipa::path(get, path = "/v1/audit", tag = "audit",
    params(("after" = Option<u64>, Query), ("limit" = Option<u32>, Query),
        ("principal" = Option<String>, Query), ("what" = Option<String>, Query)),
    responses((status = 200, body = AuditPage)))]
pub(crate) async fn of_cluster(
    State(app): State<App>,
    credentials: Credentials,
    lines: Lines,
) -> Result<Json<AuditPage>, Refusal> {
    app.caller(&credentials)?
        .must(Action::AuditView, &Resource::Cluster)?;
    page(&app, None, &lines).await
}

/// Returns how long audit lines are kept. Needs `audit.view` over the cluster.
#[utoipa::path(get, path = "/v1/audit/retention", tag = "audit", operation_id = "get_audit_retention",
    responses((status = 200, body = AuditRetention)))]
pub(crate) async fn retention(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<AuditRetention>, Refusal> {
    app.caller(&credentials)?
        .must(Action::AuditView, &Resource::Cluster)?;
    let seconds = app.authority.catalogue().audit_retention().seconds;
    Ok(Json(AuditRetention { seconds }))
}

/// Sets how long the audit lines of all tenants are kept. Older lines are deleted for good. Needs `tenant.manage` over
/// the cluster.
#[utoipa::path(put, path = "/v1/audit/retention", tag = "audit", operation_id = "set_audit_retention",
    request_body = AuditRetention, responses((status = 200, body = AuditRetention)))]
pub(crate) async fn set_retention(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<AuditRetention>, Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let wanted: AuditRetention = body.read()?;
    if wanted.seconds == Some(0) {
        return Err(Refusal::invalid(
            "`seconds` must be at least 1, or null to keep lines for ever",
        ));
    }
    let command = Command::RetainAudit(RetentionCommand::Set(wanted.seconds));
    app.authority.submit(command).await?;
    Ok(Json(wanted))
}

async fn page(
    app: &App,
    tenant: Option<&TenantId>,
    lines: &Lines,
) -> Result<Json<AuditPage>, Refusal> {
    let asked = lines.read()?;
    let page = app.index.page(&app.authority, tenant, &asked).await;
    page.map(Json).map_err(|error| {
        tracing::error!(%error, "cannot read the audit log");
        Refusal::internal()
    })
}

/// The raw query parameters. They are parsed only after the caller is authenticated.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Lines {
    after: Option<String>,
    limit: Option<String>,
    principal: Option<String>,
    what: Option<String>,
    #[serde(skip)]
    malformed: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Lines {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        let query = Query::<Self>::from_request_parts(parts, state).await;
        Ok(query.map_or_else(
            |_| Self {
                malformed: true,
                ..Self::default()
            },
            |Query(lines)| lines,
        ))
    }
}

impl Lines {
    fn read(&self) -> Result<AuditQuery, Refusal> {
        if self.malformed {
            return Err(Refusal::invalid("the query string is malformed"));
        }

        let limit = self
            .limit
            .as_deref()
            .map_or(Ok(AUDIT_ITEMS_DEFAULT), |text| {
                text.parse()
                    .ok()
                    .filter(|limit| (1..=AUDIT_ITEMS_MAX).contains(limit))
                    .ok_or_else(|| {
                        Refusal::invalid(format!("`limit` must be from 1 to {AUDIT_ITEMS_MAX}"))
                    })
            })?;
        let after = self.after.as_deref().map_or(Ok(0), |text| {
            text.parse()
                .map_err(|_| Refusal::invalid("`after` must be the number of a line"))
        })?;
        Ok(AuditQuery {
            after,
            limit,
            principal: self.principal.clone(),
            what: self.what.clone(),
        })
    }
}
