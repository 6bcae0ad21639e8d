//! Routes that list, start and cancel moves of shards.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use felix_auth::{Action, Resource};
use felix_meta::health::Problem;
use felix_meta::{
    Assignment, Cluster, ClusterCommand, Command, Decision, Event, Move, MoveReason, ResourceId,
};
use felix_model::ShardIndex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::assignments::{item, with_key};
use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;

/// The moves in progress. A move that makes no progress has a `stuck` field, with `code`, `reason` and `advice`. Needs
/// `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/shard-moves", tag = "nodes", operation_id = "list_moves",
    responses((status = 200, body = Object, description = "paused, rebalancing, recovering, items")))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<Value>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let health = app.health();
    let cluster = health.catalogue().cluster();
    let status = cluster.status();
    let items: Vec<Value> = cluster
        .shards()
        .filter_map(|(resource, index, shard)| {
            let step = shard.moving?;
            let stuck = health.judge(resource, index, shard).stuck;
            let fields = progress(cluster, shard, step, stuck.as_ref());
            Some(with_key(resource, index, fields))
        })
        .collect();
    Ok(Json(json!({
        "paused": status.paused, "rebalancing": status.rebalancing, "recovering": status.recovering, "items": items,
    })))
}

/// The body of a request to start a move.
#[derive(Debug, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveSpec {
    tenant_id: String,
    namespace: String,
    /// The name of the stream or cache.
    stream: String,
    /// `stream`, the default, or `cache`.
    kind: Option<String>,
    shard: u32,
    /// The broker that should lead the shard.
    destination: String,
    /// Returns the first step of the move without starting it.
    #[serde(default)]
    dry_run: bool,
}

/// Makes a broker the leader of a shard. If the broker holds no copy of the shard, it takes the old leader's place in
/// the replica set. This works even while moves are paused. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/shard-moves", tag = "nodes", operation_id = "start_move", request_body = MoveSpec,
    responses((status = 200, body = Object, description = "step, assignment, dry_run")))]
pub(crate) async fn start(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<Value>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let spec: MoveSpec = body.read()?;
    let resource = resource(
        spec.kind.as_deref(),
        [&spec.tenant_id, &spec.namespace, &spec.stream],
    )?;
    let command = ClusterCommand::Move(
        resource,
        ShardIndex(spec.shard),
        name("destination", &spec.destination)?,
    )
    .observing(app.observed());
    let event = if spec.dry_run {
        match app
            .authority
            .catalogue()
            .decide(&Command::Cluster(command))?
        {
            Decision::Change(event) => Some(event),
            Decision::Unchanged => None,
        }
    } else {
        submit(&app, command).await?
    };
    let (shard, assignment) = outcome(&app, event.as_ref())?;
    let step = if shard.joining.is_empty() {
        "fence"
    } else {
        "stage"
    };
    Ok(Json(
        json!({ "step": step, "assignment": assignment, "dry_run": spec.dry_run }),
    ))
}

#[derive(Debug, Deserialize)]
pub(crate) struct KindQuery {
    kind: Option<String>,
}

/// Cancels a move. If the move is part of a drain, it starts again unless moves are paused. Needs `node.manage` over
/// the cluster.
#[utoipa::path(delete, path = "/v1/shard-moves/{tenant_id}/{namespace}/{name}/{shard}", tag = "nodes",
    operation_id = "cancel_move",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("name" = String, Path), ("shard" = u32, Path),
        ("kind" = Option<String>, Query)),
    responses((status = 200, body = Object, description = "step, assignment")))]
pub(crate) async fn cancel(
    State(app): State<App>,
    Path((tenant, namespace, name, shard)): Path<(String, String, String, String)>,
    credentials: Credentials,
    query: Result<Query<KindQuery>, QueryRejection>,
) -> Result<Json<Value>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let Query(query) = query.map_err(|error| Refusal::invalid(error.body_text()))?;
    let resource = resource(query.kind.as_deref(), [&tenant, &namespace, &name])?;
    let shard = shard
        .parse()
        .map_err(|_| Refusal::invalid("`shard` must be a number"))?;
    let event = submit(
        &app,
        ClusterCommand::CancelMove(resource, ShardIndex(shard)),
    )
    .await?;
    Ok(Json(
        json!({ "step": "cancel", "assignment": outcome(&app, event.as_ref())?.1 }),
    ))
}

async fn submit(app: &App, command: ClusterCommand) -> Result<Option<Event>, Refusal> {
    let event = app.authority.submit(Command::Cluster(command)).await?;
    app.placement_changed.notify_one();
    Ok(event)
}

fn resource(
    kind: Option<&str>,
    [tenant, namespace, name]: [&str; 3],
) -> Result<ResourceId, Refusal> {
    let kind = kind.unwrap_or("stream");
    ResourceId::try_from(format!("{kind}:{tenant}/{namespace}/{name}")).map_err(Refusal::invalid)
}

/// Returns the single assignment that an event changes, and its JSON.
fn outcome<'a>(app: &App, event: Option<&'a Event>) -> Result<(&'a Assignment, Value), Refusal> {
    let assigned = event
        .and_then(|event| event.assigned().first())
        .ok_or_else(Refusal::internal)?;
    let (index, shard) = assigned.shards.first().ok_or_else(Refusal::internal)?;
    Ok((
        shard,
        item(
            app.authority.catalogue().cluster(),
            &assigned.resource,
            *index,
            shard,
        ),
    ))
}

fn progress(cluster: &Cluster, shard: &Assignment, step: Move, stuck: Option<&Problem>) -> Value {
    let caught_up = shard.replicas.contains(&step.to);
    let name = match step.reason {
        _ if shard.successor.is_some() => "fenced",
        _ if step.hands_over => "staged",
        MoveReason::Restore => "restoring",
        MoveReason::Operator | MoveReason::Drain | MoveReason::Balance => "replacing",
    };
    json!({
        "leader": cluster.label(shard.leader),
        "destination": cluster.label(step.to),
        "replacing": step.replaces.map(|id| cluster.label(id)),
        "step": name,
        "reason": step.reason,
        "generation": shard.generation,
        "caught_up": caught_up,
        "copied_percent": if caught_up { 100 } else { step.copied_percent },
        "mib": shard.mib,
        "stuck": stuck,
    })
}
