//! Routes that register brokers, receive their heartbeats, and list, drain and remove them.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::health::ClusterHealth;
use felix_meta::http::{Heartbeat, HeartbeatAnswer, Page, Registered};
use felix_meta::{
    BrokerMode, BrokerRecord, BrokerState, Cluster, ClusterCommand, Command, Registration,
};
use serde_json::{Value, json};

use super::assignments::submit;
use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;
use crate::limits::HEARTBEAT_INTERVAL;

/// Registers a broker, or marks it live again. Needs `node.manage` over that broker.
#[utoipa::path(post, path = "/v1/nodes", tag = "nodes", request_body = Registration,
    responses((status = 200, body = Registered)))]
pub(crate) async fn register(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<Registered>, Refusal> {
    let caller = app.caller(&credentials)?;
    let registration: Registration = body.read()?;
    let spec = &registration.spec;
    caller.must_manage_node(spec.node_id.as_str())?;
    let register = Command::Cluster(ClusterCommand::Register(registration.clone()));
    app.authority
        .submit_observing(register, app.observed())
        .await?;
    let catalogue = app.authority.catalogue();
    let broker =
        with_disk(catalogue.cluster(), spec.node_id.as_str(), &spec.disk_id).ok_or_else(|| {
            Refusal::not_found("a broker with another disk has registered under this name")
        })?;
    app.heartbeats.record_heartbeat(broker.id);
    let stored = catalogue.cluster().progress(broker.id);
    Ok(Json(Registered {
        broker_id: broker.id,
        revision: catalogue.revision(),
        progress: app.heartbeats.reports.progress(broker).max(stored),
    }))
}

/// Receives a broker's heartbeat. For a live broker, the response is delayed by 300 ms, and the broker sends its next
/// heartbeat when the response arrives. Needs `node.manage` over that broker.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/heartbeat", tag = "nodes", params(("node_id" = String, Path)),
    request_body = Heartbeat, responses((status = 200, body = HeartbeatAnswer)))]
pub(crate) async fn heartbeat(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<HeartbeatAnswer>, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    let Heartbeat {
        disk_id,
        seen,
        disk,
        progress,
    } = body.read()?;
    if let Some(seen) = seen.filter(|seen| *seen > app.authority.catalogue().position()) {
        // During an election, the command below takes seconds.
        if let Some(broker) = with_disk(app.authority.catalogue().cluster(), &node, &disk_id) {
            app.heartbeats.record_heartbeat(broker.id);
        }
        // The broker has seen a newer revision than this instance has, so the ledger may have been restored from a
        // backup. More often, this instance just lags behind another. In that case the `Restored` command changes
        // nothing.
        let restored = ClusterCommand::Restored {
            seen,
            now: crate::clock::now(),
        };
        if app
            .authority
            .submit(Command::Cluster(restored))
            .await?
            .is_some()
        {
            tracing::warn!(broker = %node, "a broker has seen a newer revision than the ledger has; recovering the shard assignments from the brokers");
        }
    }
    let catalogue = app.authority.catalogue();
    let broker = with_disk(catalogue.cluster(), &node, &disk_id);
    if let Some(broker) = broker {
        app.heartbeats.reports.note_progress(broker, progress);
    }
    let lifecycle = match broker {
        Some(broker) if broker.is_live() => {
            if let Some(disk) = disk {
                app.heartbeats.disks.report(broker.id, disk);
            }
            let interval = tokio::time::timeout(HEARTBEAT_INTERVAL, app.stopping.cancelled());
            app.heartbeats.hold(broker.id, interval).await;
            BrokerState::Live
        }
        _ => BrokerState::Down,
    };
    Ok(Json(HeartbeatAnswer {
        lifecycle,
        try_another: app.heartbeats.are_stuck(),
    }))
}

/// The registered brokers, by name. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes", operation_id = "list_brokers",
    params(("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Object, description = "items with node and placement, next_cursor")))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<Value>>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let health = app.health();
    let cluster = health.catalogue().cluster();
    let by_name: std::collections::BTreeMap<_, _> = cluster
        .brokers()
        .map(|broker| (broker.spec.node_id.to_string(), item(&app, &health, broker)))
        .collect();
    Ok(Json(paging.read()?.cut(by_name.into_iter())))
}

/// One broker. `node.status.disk` has `free_bytes` and `total_bytes`, or is null while they are unknown.
/// `node.status.version` and `node.status.down_since_ms` may be null too.
/// `placement.stuck` says why a drain makes no progress. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/nodes/{node_id}", tag = "nodes", operation_id = "get_broker",
    params(("node_id" = String, Path)), responses((status = 200, body = Object, description = "node, placement")))]
pub(crate) async fn get(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<Value>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    show(&app, &node)
}

/// Moves a broker's shards elsewhere, unless a shard would be left without a majority. Needs `node.manage` over that broker.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/drain", tag = "nodes", params(("node_id" = String, Path)),
    responses((status = 200, body = Object, description = "node, placement")))]
pub(crate) async fn drain(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<Value>, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    set_mode(&app, &node, BrokerMode::Draining).await?;
    show(&app, &node)
}

/// The body of a request to change a broker.
#[derive(Debug, serde::Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BrokerPatch {
    /// `draining`, or `live` to end a drain.
    lifecycle: String,
}

/// Starts or ends a drain. Starting a drain needs `node.manage` over that broker. Ending one needs `node.manage` over
/// the cluster.
#[utoipa::path(patch, path = "/v1/nodes/{node_id}", tag = "nodes", operation_id = "update_broker",
    params(("node_id" = String, Path)), request_body = BrokerPatch,
    responses((status = 200, body = Object, description = "node, placement")))]
pub(crate) async fn update(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<Value>, Refusal> {
    let caller = app.caller(&credentials)?;
    caller.must_manage_node(&node)?;
    let mode = match body.read::<BrokerPatch>()?.lifecycle.as_str() {
        "live" => BrokerMode::Active,
        "draining" => BrokerMode::Draining,
        _ => return Err(Refusal::invalid("`lifecycle` must be `live` or `draining`")),
    };
    if mode == BrokerMode::Active {
        caller.must(Action::NodeManage, &Resource::Cluster)?;
    }
    set_mode(&app, &node, mode).await?;
    show(&app, &node)
}

/// Permanently removes a broker from every replica set, unless a shard would be left without a majority. Needs
/// `node.manage` over the cluster.
#[utoipa::path(delete, path = "/v1/nodes/{node_id}", tag = "nodes", operation_id = "remove_broker",
    params(("node_id" = String, Path)), responses((status = 204)))]
pub(crate) async fn remove(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    set_mode(&app, &node, BrokerMode::Removed).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_mode(app: &App, node: &str, mode: BrokerMode) -> Result<(), Refusal> {
    submit(app, ClusterCommand::SetMode(name("node_id", node)?, mode))
        .await
        .map(drop)
}

fn show(app: &App, node: &str) -> Result<Json<Value>, Refusal> {
    let health = app.health();
    let broker = health.catalogue().cluster().broker_named(node);
    let broker = broker.ok_or_else(|| Refusal::not_found(format!("no broker `{node}`")))?;
    Ok(Json(item(app, &health, broker)))
}

pub(super) fn with_disk<'a>(
    cluster: &'a Cluster,
    name: &str,
    disk_id: &str,
) -> Option<&'a BrokerRecord> {
    cluster
        .broker_named(name)
        .filter(|broker| broker.spec.disk_id == disk_id)
}

fn item(app: &App, health: &ClusterHealth, broker: &BrokerRecord) -> Value {
    let cluster = health.catalogue().cluster();
    let report = health.report(broker.id);
    let reasons = [
        (!broker.is_live()).then_some("down"),
        (broker.state == BrokerState::Lost).then_some("lost"),
        (broker.mode == BrokerMode::Draining).then_some("draining"),
        (broker.mode == BrokerMode::Removed).then_some("removed"),
        (!cluster.is_formed()).then_some("waiting_for_data"),
        (!cluster.missing_shares().is_empty()).then_some("waiting_for_shares"),
    ];
    let reasons: Vec<&str> = reasons.into_iter().flatten().collect();
    let lifecycle = match broker.mode {
        _ if !broker.is_live() => "down",
        BrokerMode::Active => "live",
        BrokerMode::Draining => "draining",
        BrokerMode::Removed => "left",
    };
    let disk = app
        .heartbeats
        .disks
        .get(broker.id)
        .filter(|_| broker.is_live());
    let name = &broker.spec.node_id;
    let down_since = app.authority.history().marked_down.get(name).copied();
    json!({
        "node": {
            "node_id": broker.spec.node_id,
            "broker_id": broker.id,
            "spec": broker.spec,
            "status": {
                "lifecycle": lifecycle,
                "down_since_ms": down_since.filter(|_| !broker.is_live()),
                "version": report.and_then(|report| report.version.as_ref()),
                "features": broker.features,
                "problems": health.host_problems(broker),
                "disk": disk,
                "disk_full": report.map(|report| report.is_full),
                "set_aside": report.map(|report| &report.set_aside),
                "losses": report.map(|report| &report.losses),
                "retention_suspended": report.map(|report| &report.retention_suspended),
            },
        },
        "placement": {
            "eligible": reasons.is_empty(),
            "routable": broker.is_live(),
            "reasons": reasons,
            "missing_shares": cluster.missing_shares(),
            "load": cluster.load(broker.id),
            "moves_left": if broker.mode == BrokerMode::Active { 0 } else { cluster.moves_left(broker.id) },
            "stuck": if broker.mode == BrokerMode::Active { Vec::new() } else { health.drain_obstacles(broker.id) },
        },
    })
}
