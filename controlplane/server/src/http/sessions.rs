//! Routes that list and end sessions, and list the principals that have signed in.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use felix_auth::{Action, Resource};
use felix_meta::http::{Page, SessionItem};
use felix_meta::{Command, PrincipalRecord, SessionRecord, TenantEntry};
use serde::Deserialize;

use super::body::name;
use super::caller::{Caller, Credentials};
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;
use crate::clock::now;
use crate::limits::REFRESHES_PER_CHANGE;

/// Filters sessions by principal.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct SessionFilter {
    principal: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for SessionFilter {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        let query = Query::<Self>::from_request_parts(parts, state).await;
        Ok(query.map(|Query(filter)| filter).unwrap_or_default())
    }
}

/// The sessions of a tenant. A caller with `session.manage` sees all of them, and other callers see their own.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/sessions", tag = "sessions",
    params(("tenant_id" = String, Path), ("principal" = Option<String>, Query),
        ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<SessionItem>)))]
pub(crate) async fn list(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    filter: SessionFilter,
    paging: Paging,
) -> Result<Json<Page<SessionItem>>, Refusal> {
    let caller = app.caller_of(&credentials, &tenant)?;
    let window = paging.read()?;
    let catalogue = app.authority.catalogue();
    let Some(entry) = catalogue.tenant(&tenant) else {
        return Ok(Json(window.cut(std::iter::empty())));
    };
    let at = now();
    let own = (!manages(&caller, &tenant)).then_some(&*caller.principal().subject);
    // Use the per-principal index if possible, because a tenant may have a million sessions.
    let mut sessions: Vec<&Arc<SessionRecord>> = match filter.principal.as_deref().or(own) {
        Some(principal) => entry.sessions.of(principal).collect(),
        None => entry.sessions.iter().collect(),
    };
    sessions.retain(|it| window.follows_cursor(&it.session_id) && may_see(&caller, &tenant, it));
    let mut chunks = sessions.chunks(REFRESHES_PER_CHANGE);
    let mut items = Vec::new();
    while items.len() <= window.limit
        && let Some(chunk) = chunks.next()
    {
        let mut some = Vec::from_iter(chunk.iter().map(|it| SessionRecord::clone(it)));
        app.authority.apply_refreshes(&mut some).await?;
        some.retain(|it| it.expires_at_ms > at);
        items.extend(
            some.iter()
                .map(|it| (it.session_id.clone(), item(entry, it))),
        );
    }
    Ok(Json(window.cut(items.into_iter())))
}

/// Ends a session and revokes its tokens.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/sessions/{session_id}", tag = "sessions",
    params(("tenant_id" = String, Path), ("session_id" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn end(
    State(app): State<App>,
    Path((tenant, session_id)): Path<(String, String)>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    let caller = app.caller_of(&credentials, &tenant)?;
    let catalogue = app.authority.catalogue();
    let session = catalogue
        .tenant(&tenant)
        .and_then(|entry| entry.sessions.get(&session_id));
    // Another user's session gets the same 404 as a missing one.
    if !session.is_some_and(|session| may_see(&caller, &tenant, session)) {
        return Err(Refusal::not_found(format!("no session `{session_id}`")));
    }
    let by = &caller.principal().subject;
    let own = session.is_some_and(|session| session.principal_id == **by);
    app.authority
        .submit(Command::EndSession {
            tenant_id: name("tenant_id", &tenant)?,
            session_id,
            reason: if own {
                "ended by its owner"
            } else {
                "ended by an operator"
            }
            .to_owned(),
            now_ms: now(),
        })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The principals that have signed in through an identity provider, with their issuer and subject.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/principals", tag = "sessions",
    params(("tenant_id" = String, Path), ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<PrincipalRecord>)))]
pub(crate) async fn principals(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<PrincipalRecord>>, Refusal> {
    let caller = app.caller_of(&credentials, &tenant)?;
    let over = Resource::Tenant(&tenant);
    if !caller.may(Action::SessionManage, &over) {
        caller.must(Action::RbacView, &over)?;
    }
    let window = paging.read()?;
    let catalogue = app.authority.catalogue();
    let entry = catalogue.tenant(&tenant);
    let principals = entry
        .into_iter()
        .flat_map(|entry| entry.principals.iter())
        .map(|(id, principal)| (id.to_owned(), PrincipalRecord::clone(principal)));
    Ok(Json(window.cut(principals)))
}

fn manages(caller: &Caller, tenant: &str) -> bool {
    caller.may(Action::SessionManage, &Resource::Tenant(tenant))
}

fn may_see(caller: &Caller, tenant: &str, session: &SessionRecord) -> bool {
    *caller.principal().subject == *session.principal_id || manages(caller, tenant)
}

fn item(entry: &TenantEntry, session: &SessionRecord) -> SessionItem {
    let principal = entry.principals.get(&session.principal_id);
    SessionItem {
        session_id: session.session_id.clone(),
        principal_id: session.principal_id.clone(),
        issuer: session.issuer.clone(),
        subject: principal.map(|principal| principal.subject.clone()),
        service_account: session.service_account.clone(),
        groups: session.groups.clone(),
        audience: session.audience.clone(),
        ask: session.ask.clone(),
        may_act: session.may_act.clone(),
        created_at_ms: session.created_at_ms,
        refreshed_at_ms: session.refreshed_at_ms,
        expires_at_ms: session.expires_at_ms,
        from: session.from.clone(),
    }
}
