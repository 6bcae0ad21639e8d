//! Lists the handlers of the API. The router and the OpenAPI document both take a handler's method and path from its
//! `#[utoipa::path]` attribute.

use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn_with_state;
use axum::{Json, Router};
use serde_json::Value;
use utoipa::OpenApi as _;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};
use utoipa_axum::routes;

use super::error::Refusal;
use super::{consistency, openapi, watch};
use crate::app::App;
use crate::limits::BODY_BYTES_MAX;

/// Registers each handler in its own closure, so that their OpenAPI descriptions are not all built in one large stack
/// frame.
macro_rules! handlers {
    ($($module:ident: $($handler:ident),+;)+) => {
        &[$($(|| routes!(super::$module::$handler),)+)+]
    };
}

const HANDLERS: &[fn() -> UtoipaMethodRouter<App>] = handlers! {
    addresses: list;
    assignments: list, change, adopt, promote;
    audit: of_cluster, of_tenant, retention, set_retention;
    brokers: list, register, get, heartbeat, update, remove, drain;
    caches: list, create, get, update, delete;
    feeds: catalogue_snapshot, catalogue_changes, tenants_snapshot, tenants_changes, namespaces_snapshot,
        namespaces_changes, streams_snapshot, streams_changes, caches_snapshot, caches_changes;
    fleet: features, finalize, finalize_one;
    health: report, can_stop, lagging;
    history: get, set, forget_key, report;
    retention: get, set;
    restores: list, begin, finish, abandon, update;
    hosts: authorize;
    issuers: list, set, remove;
    keys: replace, jwks, list, stage, activate, retire;
    members: list, add, remove;
    moves: list, start, reassign, cancel;
    namespaces: list, create, delete;
    nodes: credential;
    placement: plan, replication, pause, resume, rebalance;
    quotas: list, set_tenant, remove_tenant, get_namespace, set_namespace, remove_namespace,
        get_principal, set_principal, remove_principal;
    rbac: policies, add_policy, remove_policy, groupings, add_grouping, remove_grouping;
    resources: create;
    revocations: list, create, of_principal;
    service_accounts: list, create, get, update, delete, keys, add_key, remove_key;
    sessions: list, end, principals;
    storage: list, elsewhere;
    streams: list, create, get, update, delete;
    system: info, live, ready, health, backup, backup_archive, regions, region;
    templates: list, get, set, remove, open_room;
    tenants: list, create, delete;
    tokens: exchange, refresh, revoke, delegate, set_scram, remove_scram, scram_challenge, scram_login;
};

pub(crate) fn router(app: App) -> Router {
    Router::from(api())
        .fallback(|| async { Refusal::not_found("no such path; see /v1/openapi.json") })
        .method_not_allowed_fallback(|| async { Refusal::method_not_allowed() })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(app.clone(), consistency::confirm))
        .layer(from_fn_with_state(app.clone(), watch::api))
        .with_state(app)
}

fn api() -> OpenApiRouter<App> {
    let api = OpenApiRouter::with_openapi(openapi::Document::openapi()).routes(routes!(document));
    HANDLERS
        .iter()
        .fold(api, |api, handler| api.routes(handler()))
}

/// The OpenAPI document of this API.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "system", security(()),
    responses((status = 200, body = openapi::OpenApiDocument)))]
async fn document() -> Json<Value> {
    Json(openapi::complete(api().get_openapi()))
}
