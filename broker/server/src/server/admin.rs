//! The operator's listener: `/live`, `/ready`, `/metrics`, `/shards`, `/groups`, `/quotas`, `/backup`. It is plain HTTP,
//! and the first three are open to everybody who can reach it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use felix_controlplane_client::Api;
use felix_meta::backup::{Step, StepWanted};
use felix_meta::http::BrokerLogs;
use felix_process::http::Listener;
use serde::Deserialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::backup_routes::{BackupAccess as _, ControlPlaneAccess, Requester};
use crate::metrics::render_storage;
use crate::operations::shared::BrokerContext;

/// Serves the listener until `stop` is cancelled.
pub(crate) async fn serve(
    listener: tokio::net::TcpListener,
    shared: Arc<BrokerContext>,
    api: Api,
    stop: CancellationToken,
) {
    let access = ControlPlaneAccess { api };
    let address = listener.local_addr().ok();
    let loopback = address.filter(|address| address.ip().is_loopback());
    let guard = from_fn_with_state((loopback, access.clone()), guard_listing);
    let listings = Router::new()
        .route("/shards", get(shards))
        .route("/groups", get(groups))
        .route("/quotas", get(quotas))
        .route_layer(guard)
        .with_state(Arc::clone(&shared));
    let backups = Router::new()
        .route("/backup", post(backup))
        .route("/backup/step", post(backup_step))
        .with_state((Arc::clone(&shared), access));
    let app = Router::new()
        .route("/live", get(|| async { "ok\n" }))
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .with_state(shared)
        .merge(listings)
        .merge(backups);
    Listener::plain(listener).serve(app, stop, drop).await;
}

/// Asks for a token, because the listings name every tenant's streams, groups and principals.
///
/// The broker's own user and root can read its data directory anyway. They need no token if the listener is on a
/// `loopback` address, so that they can look at a broker whose control plane is down.
async fn guard_listing(
    State((loopback, access)): State<(Option<SocketAddr>, ControlPlaneAccess)>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    caller: Requester,
    request: Request,
    next: Next,
) -> Response {
    let is_own_user = loopback.is_some_and(|own| !felix_process::is_another_user(peer, own));
    if !is_own_user && let Some(refusal) = access.refuse_view(&caller).await {
        return refusal;
    }
    next.run(request).await
}

async fn ready(State(shared): State<Arc<BrokerContext>>) -> Response {
    match shared.readiness() {
        Ok(()) => (StatusCode::OK, "ready\n").into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn metrics(State(shared): State<Arc<BrokerContext>>) -> Response {
    shared.refresh_gauges();
    super::resources::measure(&shared.metrics, shared.config.tls_cert.as_deref());
    let own = shared.storage.lock().own().unwrap_or_default();
    let text = shared
        .metrics
        .render(crate::operations::groups::lags(&shared))
        + &render_storage(
            &own.shortened(&shared.names.catalogue()),
            &shared.storage_quotas(),
        );
    ([("content-type", "text/plain; version=0.0.4")], text).into_response()
}

/// Lists the shards on disk with their state.
async fn shards(State(shared): State<Arc<BrokerContext>>) -> Response {
    let mut shards = shared.shards.listing();
    shards.extend(shared.caches.listing());
    let problems = [crate::clock::problem(), shared.disk_speed().stall()];
    Json(BrokerLogs {
        version: 1,
        node_id: shared.config.node_id.clone(),
        shards,
        disk_full: shared.is_disk_full(),
        losses: shared.losses(),
        problems: problems.into_iter().flatten().collect(),
        stuck: shared.stuck_work(),
    })
    .into_response()
}

/// Every consumer group of every open shard, with its position, lag and dead letters.
async fn groups(State(shared): State<Arc<BrokerContext>>) -> Response {
    let groups = crate::operations::groups::listing(&shared);
    Json(json!({ "version": 1, "node_id": shared.config.node_id, "groups": groups }))
        .into_response()
}

/// Lists each tenant's usage and quotas on this broker.
async fn quotas(State(shared): State<Arc<BrokerContext>>) -> Response {
    let tenants = shared.quotas.listing();
    Json(json!({ "version": 1, "node_id": shared.config.node_id, "tenants": tenants }))
        .into_response()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupQuery {
    /// An absolute path of a directory that does not exist or is empty.
    to: PathBuf,
    /// Whether the caller copies the history that the logs list.
    #[serde(default)]
    history: bool,
}

/// Copies a consistent prefix of every shard's log. Only loopback clients may call it, because it writes to a local
/// path.
async fn backup(
    State((shared, access)): State<(Arc<BrokerContext>, ControlPlaneAccess)>,
    caller: Requester,
    Query(query): Query<BackupQuery>,
) -> Response {
    if !caller.address.is_loopback() {
        return failed(
            StatusCode::FORBIDDEN,
            "forbidden",
            "request the backup from the broker's own host",
        );
    }
    if let Err(refusal) = access.authorize_download(&caller, "every shard").await {
        return refusal;
    }
    if !query.to.is_absolute() {
        return failed(
            StatusCode::BAD_REQUEST,
            "invalid_request",
            "`to` must be an absolute path",
        );
    }
    match crate::server::backup::write(&shared, query.to, query.history).await {
        Ok(report) => Json(report).into_response(),
        Err(error) => failed(StatusCode::CONFLICT, error.code(), &error.to_string()),
    }
}

/// Takes, renews or releases a hold on the logs, while a backup copies their history. Only loopback clients may call it.
async fn backup_step(
    State((shared, access)): State<(Arc<BrokerContext>, ControlPlaneAccess)>,
    caller: Requester,
    Query(StepWanted { backup, step, .. }): Query<StepWanted>,
) -> Response {
    let is_hold = matches!(step, Step::Hold | Step::Renew | Step::Release);
    if !(is_hold && caller.address.is_loopback()) {
        let why = "only the broker's own host may hold, renew or release its logs";
        return failed(StatusCode::FORBIDDEN, "forbidden", why);
    }
    let target = format!("the hold on the logs, step {step:?}");
    if let Err(refusal) = access.authorize_download(&caller, &target).await {
        return refusal;
    }
    match Box::pin(super::backup_ends::take(&shared, backup, step)).await {
        Ok(_) => Json(json!({})).into_response(),
        Err(error) => failed(StatusCode::CONFLICT, "copy_failed", &error.to_string()),
    }
}

pub(super) fn failed(status: StatusCode, code: &str, message: &str) -> Response {
    (
        status,
        Json(json!({ "code": code, "message": message, "request_id": null })),
    )
        .into_response()
}
