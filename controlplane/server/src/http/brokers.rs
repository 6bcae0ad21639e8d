//! Routes that register brokers, receive their heartbeats, and list, drain and remove them.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::health::ClusterHealth;
use felix_meta::http::{
    BrokerItem, BrokerNode, BrokerPatch, BrokerPlacement, BrokerStatus, Heartbeat, HeartbeatAnswer,
    Ineligible, Lifecycle, Page, Registered,
};
use felix_meta::{
    BrokerMode, BrokerRecord, BrokerState, Cluster, ClusterCommand, Command, Registration,
};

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
    responses((status = 200, body = Page<BrokerItem>)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<BrokerItem>>, Refusal> {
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

/// One broker. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/nodes/{node_id}", tag = "nodes", operation_id = "get_broker",
    params(("node_id" = String, Path)), responses((status = 200, body = BrokerItem)))]
pub(crate) async fn get(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<BrokerItem>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    show(&app, &node)
}

/// Moves a broker's shards elsewhere, unless a shard would be left without a majority. Needs `node.manage` over that broker.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/drain", tag = "nodes", params(("node_id" = String, Path)),
    responses((status = 200, body = BrokerItem)))]
pub(crate) async fn drain(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<BrokerItem>, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    set_mode(&app, &node, BrokerMode::Draining).await?;
    show(&app, &node)
}

/// Starts or ends a drain. Starting a drain needs `node.manage` over that broker. Ending one needs `node.manage` over
/// the cluster.
#[utoipa::path(patch, path = "/v1/nodes/{node_id}", tag = "nodes", operation_id = "update_broker",
    params(("node_id" = String, Path)), request_body = BrokerPatch,
    responses((status = 200, body = BrokerItem)))]
pub(crate) async fn update(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<BrokerItem>, Refusal> {
    let caller = app.caller(&credentials)?;
    caller.must_manage_node(&node)?;
    let mode = match body.read::<BrokerPatch>()?.lifecycle {
        Lifecycle::Live => BrokerMode::Active,
        Lifecycle::Draining => BrokerMode::Draining,
        Lifecycle::Left | Lifecycle::Down | Lifecycle::Unknown => {
            return Err(Refusal::invalid("`lifecycle` must be `live` or `draining`"));
        }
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

fn show(app: &App, node: &str) -> Result<Json<BrokerItem>, Refusal> {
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

fn item(app: &App, health: &ClusterHealth, broker: &BrokerRecord) -> BrokerItem {
    BrokerItem {
        node: BrokerNode {
            node_id: broker.spec.node_id.to_string(),
            broker_id: broker.id,
            spec: broker.spec.clone(),
            status: status(app, health, broker),
        },
        placement: placement(health, broker),
    }
}

fn status(app: &App, health: &ClusterHealth, broker: &BrokerRecord) -> BrokerStatus {
    let report = health.report(broker.id);
    let lifecycle = match broker.mode {
        _ if !broker.is_live() => Lifecycle::Down,
        BrokerMode::Active => Lifecycle::Live,
        BrokerMode::Draining => Lifecycle::Draining,
        BrokerMode::Removed => Lifecycle::Left,
    };
    let disk = app.heartbeats.disks.get(broker.id);
    let name = &broker.spec.node_id;
    let down_since_ms = app.authority.history().marked_down.get(name).map(|at| at.0);
    BrokerStatus {
        lifecycle,
        down_since_ms: down_since_ms.filter(|_| !broker.is_live()),
        version: report.and_then(|report| report.version.clone()),
        features: broker.features.clone(),
        problems: health.host_problems(broker),
        disk: disk.filter(|_| broker.is_live()),
        disk_full: report.map(|report| report.is_full),
        set_aside: report.map(|report| report.set_aside.clone()),
        losses: report.map(|report| report.losses.clone()),
        retention_suspended: report.map(|report| report.retention_suspended.clone()),
        stuck: report
            .map(|report| report.stuck.clone())
            .unwrap_or_default(),
    }
}

fn placement(health: &ClusterHealth, broker: &BrokerRecord) -> BrokerPlacement {
    let cluster = health.catalogue().cluster();
    let missing_shares = cluster.missing_shares();
    let reasons = [
        (!broker.is_live()).then_some(Ineligible::Down),
        (broker.state == BrokerState::Lost).then_some(Ineligible::Lost),
        (broker.mode == BrokerMode::Draining).then_some(Ineligible::Draining),
        (broker.mode == BrokerMode::Removed).then_some(Ineligible::Removed),
        (!cluster.is_formed()).then_some(Ineligible::WaitingForData),
        (!missing_shares.is_empty()).then_some(Ineligible::WaitingForShares),
    ];
    let reasons: Vec<Ineligible> = reasons.into_iter().flatten().collect();
    let mut placement = BrokerPlacement {
        eligible: reasons.is_empty(),
        routable: broker.is_live(),
        reasons,
        missing_shares,
        load: cluster.load(broker.id),
        moves_left: 0,
        stuck: Vec::new(),
    };
    if broker.mode != BrokerMode::Active {
        placement.moves_left = cluster.moves_left(broker.id);
        let obstacles = health.drain_obstacles(broker.id);
        placement.stuck = obstacles.into_iter().map(Into::into).collect();
    }
    placement
}
