//! The operator's listener: `/live`, `/ready`, `/metrics`, `/shards`, `/groups`, `/quotas` and the routes of a backup. It is
//! plain HTTP, and the first three are open to everybody who can reach it.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use felix_controlplane_client::Api;
use felix_meta::http::BrokerLogs;
use felix_process::http::Listener;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::backup_routes::{self, ControlPlaneAccess, Requester};
use crate::metrics::render_storage;
use crate::operations::shared::BrokerContext;

/// Serves the listener until `stop` is cancelled.
pub(crate) async fn serve(
    listener: tokio::net::TcpListener,
    shared: Arc<BrokerContext>,
    api: Api,
    stop: CancellationToken,
) {
    let backups = backup_routes::routes(&shared, api.clone()).route_layer(from_fn(guard_backup));
    let access = ControlPlaneAccess { api };
    let address = listener.local_addr().ok();
    let loopback = address.filter(|address| address.ip().is_loopback());
    let guard = from_fn_with_state((loopback, access), guard_listing);
    let listings = Router::new()
        .route("/shards", get(shards))
        .route("/groups", get(groups))
        .route("/quotas", get(quotas))
        .route_layer(guard)
        .with_state(Arc::clone(&shared));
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
        + &shared.queue_metrics.render(crate::clock::now())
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

/// Keeps tokens and records off the network, because this listener has no TLS.
async fn guard_backup(caller: Requester, request: Request, next: Next) -> Response {
    if !caller.address.is_loopback() {
        let why = "request the backup from the broker's own host";
        return failed(StatusCode::FORBIDDEN, "forbidden", why);
    }
    next.run(request).await
}

pub(super) fn failed(status: StatusCode, code: &str, message: &str) -> Response {
    (
        status,
        Json(json!({ "code": code, "message": message, "request_id": null })),
    )
        .into_response()
}
