//! Routes that list, start and cancel moves of shards.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use felix_auth::{Action, Resource};
use felix_meta::http::{
    AssignmentItem, MoveCancelled, MoveItem, MoveList, MoveSpec, MoveStarted, MoveStep,
    ReassignmentSpec, ShardKey,
};
use felix_meta::{
    Assignment, ClusterCommand, Command, Decision, Event, Move, MoveReason, ResourceId,
};
use felix_model::ShardIndex;
use serde::Deserialize;

use super::assignments::item;
use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;

/// The moves in progress. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/shard-moves", tag = "nodes", operation_id = "list_moves",
    responses((status = 200, body = MoveList)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<MoveList>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let health = app.health();
    let cluster = health.catalogue().cluster();
    let items = cluster.shards().filter_map(|(resource, index, shard)| {
        let moving = shard.moving?;
        let caught_up = shard.replicas.contains(&moving.to);
        Some(MoveItem {
            key: ShardKey::new(resource, index),
            leader: cluster.label(shard.leader),
            destination: cluster.label(moving.to),
            replacing: moving.replaces.map(|id| cluster.label(id)),
            step: step_of(shard, moving),
            reason: moving.reason,
            generation: shard.generation.0,
            caught_up,
            copied_percent: if caught_up {
                100
            } else {
                moving.copied_percent
            },
            mib: shard.mib,
            stuck: health.judge(resource, index, shard).stuck.map(Into::into),
        })
    });
    Ok(Json(MoveList {
        status: cluster.status(),
        items: items.collect(),
    }))
}

/// Makes a broker the leader of a shard. If the broker holds no copy of the shard, it takes the old leader's place in
/// the replica set. This works even while moves are paused. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/shard-moves", tag = "nodes", operation_id = "start_move", request_body = MoveSpec,
    responses((status = 200, body = MoveStarted)))]
pub(crate) async fn start(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<MoveStarted>, Refusal> {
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
    let assignment = changed_assignment(&app, event.as_ref())?;
    let step = match assignment.joining.is_empty() {
        true => "fence",
        false => "stage",
    };
    Ok(Json(MoveStarted {
        step: step.to_owned(),
        assignment,
        dry_run: spec.dry_run,
    }))
}

/// Moves a shard to the given brokers, one copy at a time, and answers with its assignment after the first step.
/// Cancelling the current move also cancels the later ones. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/shard-reassignments", tag = "nodes", operation_id = "reassign",
    request_body = ReassignmentSpec, responses((status = 200, body = AssignmentItem)))]
pub(crate) async fn reassign(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<AssignmentItem>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let spec: ReassignmentSpec = body.read()?;
    let resource = resource(None, [&spec.tenant_id, &spec.namespace, &spec.stream])?;
    let index = ShardIndex(spec.shard);
    let replicas = spec.replicas.iter().map(|it| name("replicas", it));
    let command =
        ClusterCommand::Reassign(resource.clone(), index, replicas.collect::<Result<_, _>>()?);
    submit(&app, command.observing(app.observed())).await?;
    let catalogue = app.authority.catalogue();
    let cluster = catalogue.cluster();
    let shard = cluster
        .assignment(&resource, index)
        .ok_or_else(Refusal::internal)?;
    Ok(Json(item(cluster, &resource, index, shard)))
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
    responses((status = 200, body = MoveCancelled)))]
pub(crate) async fn cancel(
    State(app): State<App>,
    Path((tenant, namespace, name, shard)): Path<(String, String, String, String)>,
    credentials: Credentials,
    query: Result<Query<KindQuery>, QueryRejection>,
) -> Result<Json<MoveCancelled>, Refusal> {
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
    Ok(Json(MoveCancelled {
        step: "cancel".to_owned(),
        assignment: changed_assignment(&app, event.as_ref())?,
    }))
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

/// Returns the single assignment that an event changes.
fn changed_assignment(app: &App, event: Option<&Event>) -> Result<AssignmentItem, Refusal> {
    let assigned = event
        .and_then(|event| event.assigned().first())
        .ok_or_else(Refusal::internal)?;
    let (index, shard) = assigned.shards.first().ok_or_else(Refusal::internal)?;
    let catalogue = app.authority.catalogue();
    Ok(item(catalogue.cluster(), &assigned.resource, *index, shard))
}

fn step_of(shard: &Assignment, moving: Move) -> MoveStep {
    match moving.reason {
        _ if shard.successor.is_some() => MoveStep::Fenced,
        _ if moving.hands_over => MoveStep::Staged,
        MoveReason::Restore => MoveStep::Restoring,
        MoveReason::Operator | MoveReason::Drain | MoveReason::Balance => MoveStep::Replacing,
    }
}
