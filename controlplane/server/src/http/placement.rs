//! Routes that show and steer placement as a whole, and its gauges.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use felix_auth::{Action, Resource};
use felix_meta::{Assignment, BrokerMode, Catalogue, ClusterCommand, PlacementStatus, ResourceId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::assignments::{label, submit, with_key};
use super::caller::Ticket;
use super::error::Refusal;
use crate::app::App;
use crate::ledger::Measure;

/// The moves that drains, lost brokers and a rebalance would start next. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/placement/plan", tag = "nodes",
    responses((status = 200, body = Object, description = "paused, items")))]
pub(crate) async fn plan(State(app): State<App>, ticket: Ticket) -> Result<Json<Value>, Refusal> {
    app.caller(&ticket)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let catalogue = app.authority.catalogue();
    let cluster = catalogue.cluster();
    let items = catalogue
        .planned_moves()
        .into_iter()
        .map(|(resource, index, step)| {
            let fields = json!({
                "action": if step.replaces.is_some() { "stage" } else { "fence" },
                "reason": step.reason,
                "destination": label(cluster, step.to),
                "replacing": step.replaces.map(|id| label(cluster, id)),
            });
            with_key(resource, index, fields)
        });
    Ok(Json(
        json!({ "paused": cluster.status().paused, "items": items.collect::<Vec<_>>() }),
    ))
}

#[derive(Debug, Deserialize)]
pub(crate) struct Filter {
    #[serde(default)]
    under_replicated: bool,
}

/// How many live copies each shard has, and how many it should have. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/placement/replication", tag = "nodes", params(("under_replicated" = Option<bool>, Query)),
    responses((status = 200, body = Object, description = "under_replicated, items")))]
pub(crate) async fn replication(
    State(app): State<App>,
    ticket: Ticket,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<Value>, Refusal> {
    app.caller(&ticket)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let Query(filter) = filter.map_err(|error| Refusal::invalid(error.body_text()))?;
    let catalogue = app.authority.catalogue();
    let (cluster, mut count, mut items) = (catalogue.cluster(), 0, Vec::new());
    for (resource, index, shard) in cluster.shards() {
        let (current, desired) = copies(&catalogue, resource, shard);
        count += u64::from(current < desired);
        if current < desired || !filter.under_replicated {
            let down = shard.replicas.iter().filter(|id| !cluster.is_live(**id));
            let newcomer = shard.joining.iter().find(|id| !shard.replicas.contains(id));
            let fields = json!({
                "leader": label(cluster, shard.leader),
                "desired_replicas": desired,
                "current_replicas": current,
                "under_replicated": current < desired,
                "unavailable": down.map(|id| label(cluster, *id)).collect::<Vec<_>>(),
                "restoring": newcomer.map(|id| label(cluster, *id)),
            });
            items.push(with_key(resource, index, fields));
        }
    }
    Ok(Json(json!({ "under_replicated": count, "items": items })))
}

/// Starts no more moves for drains, lost brokers and rebalancing. Running moves finish, and failover goes on. Needs
/// `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/placement/pause", tag = "nodes", responses((status = 200, body = PlacementStatus)))]
pub(crate) async fn pause(
    State(app): State<App>,
    ticket: Ticket,
) -> Result<Json<PlacementStatus>, Refusal> {
    steer(&app, &ticket, ClusterCommand::Pause).await
}

/// Undoes a pause. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/placement/resume", tag = "nodes", responses((status = 200, body = PlacementStatus)))]
pub(crate) async fn resume(
    State(app): State<App>,
    ticket: Ticket,
) -> Result<Json<PlacementStatus>, Refusal> {
    steer(&app, &ticket, ClusterCommand::Resume).await
}

/// Moves shards until leaders and bytes are spread evenly over brokers and zones. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/placement/rebalance", tag = "nodes", responses((status = 200, body = PlacementStatus)))]
pub(crate) async fn rebalance(
    State(app): State<App>,
    ticket: Ticket,
) -> Result<Json<PlacementStatus>, Refusal> {
    steer(&app, &ticket, ClusterCommand::Rebalance).await
}

async fn steer(
    app: &App,
    ticket: &Ticket,
    command: ClusterCommand,
) -> Result<Json<PlacementStatus>, Refusal> {
    app.caller(ticket)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let _revision = submit(app, command).await?;
    Ok(Json(app.authority.catalogue().cluster().status()))
}

/// The live copies of a shard, and how many it should have.
fn copies(catalogue: &Catalogue, resource: &ResourceId, shard: &Assignment) -> (u32, u32) {
    let live = shard
        .replicas
        .iter()
        .filter(|id| catalogue.cluster().is_live(**id));
    (live.count() as u32, catalogue.desired_replicas(resource))
}

/// The cluster's gauges; none without brokers.
pub(super) fn measures(catalogue: &Catalogue) -> Vec<Measure> {
    let cluster = catalogue.cluster();
    if cluster.is_empty() {
        return Vec::new();
    }
    let live = cluster.brokers().filter(|broker| broker.is_live()).count();
    let draining = cluster
        .brokers()
        .filter(|broker| broker.mode == BrokerMode::Draining)
        .count();
    let (mut short, mut unavailable, mut moves) = (0, 0, 0);
    for (resource, _, shard) in cluster.shards() {
        let (current, desired) = copies(catalogue, resource, shard);
        short += usize::from(current < desired);
        unavailable += usize::from(!cluster.has_majority(&shard.replicas));
        moves += usize::from(shard.moving.is_some());
    }
    let gauge = |name, help, value: usize| Measure {
        kind: "gauge",
        name,
        help,
        value: value as u64,
    };
    vec![
        gauge(
            "felix_cluster_brokers_live",
            "Brokers that send heartbeats.",
            live,
        ),
        gauge(
            "felix_cluster_brokers_down",
            "Brokers that are marked down.",
            cluster.brokers().count() - live,
        ),
        gauge(
            "felix_cluster_brokers_draining",
            "Brokers that are drained or draining.",
            draining,
        ),
        gauge(
            "felix_cluster_shards_under_replicated",
            "Shards with fewer live copies than they should have.",
            short,
        ),
        gauge(
            "felix_cluster_shards_unavailable",
            "Shards without a live majority.",
            unavailable,
        ),
        gauge("felix_cluster_moves", "Moves in progress.", moves),
        gauge(
            "felix_cluster_recovering",
            "1 while a restored ledger learns assignments from the brokers.",
            cluster.status().recovering.into(),
        ),
    ]
}
