//! Routes that list and change shard assignments.

use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use felix_auth::{Action, Resource};
use felix_meta::http::{AssignmentItem, Page, Promotion, ShardKey, ShardRequests, ShardsAnswer};
use felix_meta::{Assignment, BrokerId, Cluster, ClusterCommand, Command, ResourceId};
use felix_model::ShardIndex;
use serde::Deserialize;

use super::body::{Raw, name};
use super::caller::Credentials;
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;
use crate::limits::SETTLING_WAIT;

#[derive(Debug, Deserialize)]
pub(crate) struct Filter {
    leader: Option<String>,
    resource: Option<ResourceId>,
    cursor: Option<String>,
    #[serde(default)]
    settle: bool,
}

impl Filter {
    fn shards<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = (&'a ResourceId, ShardIndex, &'a Assignment)> {
        cluster.shards().filter(move |(resource, _, shard)| {
            let leader = self.leader.as_ref();
            self.resource.as_ref().is_none_or(|only| only == *resource)
                && leader.is_none_or(|only| *only == cluster.label(shard.leader))
        })
    }
}

/// Lists the brokers assigned to each shard, and its health. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/shard-assignments", tag = "nodes", operation_id = "list_assignments",
    params(("leader" = Option<String>, Query),
        ("resource" = Option<String>, Query, description = "stream:tenant/namespace/name or cache:tenant/namespace/name"),
        ("settle" = Option<bool>, Query, description = "wait up to 3 s for leaders that are taking over"),
        ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<AssignmentItem>)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
    paging: Paging,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<Page<AssignmentItem>>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let Query(filter) = filter.map_err(|error| Refusal::invalid(error.body_text()))?;
    let window = paging.read()?;
    // Only the request for the first page waits for new leaders.
    let patience = if filter.settle && filter.cursor.is_none() {
        SETTLING_WAIT
    } else {
        Duration::ZERO
    };
    let health = app
        .health_when(patience, |health| {
            let mut shards = filter.shards(health.catalogue().cluster());
            patience.is_zero()
                || !shards.any(|(resource, index, shard)| {
                    health.judge(resource, index, shard).is_settling()
                })
        })
        .await;
    let cluster = health.catalogue().cluster();
    let page = window.cut(
        filter
            .shards(cluster)
            .map(|row @ (resource, shard, _)| (cursor(resource, shard), row)),
    );
    let items = page.items.into_iter().map(|(resource, index, shard)| {
        let health = health.judge(resource, index, shard);
        AssignmentItem {
            health: Some(super::health::item(cluster, health)),
            ..item(cluster, resource, index, shard)
        }
    });
    Ok(Json(Page {
        items: items.collect(),
        next_cursor: page.next_cursor,
    }))
}

/// Executes a broker's requests to change the shards that it leads, and ignores outdated requests. After the control
/// plane is restored from a backup, a broker sends `recall` requests to report the assignments that it remembers.
/// Without such a restore, a `recall` gets 409. It is ignored if the broker did not hold the shard. Needs `node.manage`
/// over that broker.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/shards", tag = "nodes", params(("node_id" = String, Path)),
    request_body = ShardRequests, responses((status = 200, body = ShardsAnswer)))]
pub(crate) async fn change(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<ShardsAnswer>, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    let ShardRequests {
        broker_id,
        requests,
    } = body.read()?;
    let is_own = || {
        app.authority
            .catalogue()
            .cluster()
            .broker_named(&node)
            .is_some_and(|broker| broker.id == broker_id)
    };
    if !is_own() {
        // The broker may have just registered at another instance.
        app.catch_up().await?;
        if !is_own() {
            return Err(Refusal::forbidden(format!(
                "broker `{node}` does not have id {broker_id}; restart it"
            )));
        }
    }
    let mut command = ClusterCommand::ChangeShards(broker_id, requests);
    // Only the choice among impaired brokers needs this, and it takes a pass over all shards.
    if !app.heartbeats.impaired.lock().confirmed().is_empty() {
        command = command.observing(app.observed());
    }
    submit(&app, command).await
}

/// Takes the streams and caches that were created before the cluster was formed, and assigns them to this broker. Use
/// it if the broker that held their data will never join. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/adopt", tag = "nodes", params(("node_id" = String, Path)),
    responses((status = 200, body = ShardsAnswer)))]
pub(crate) async fn adopt(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<ShardsAnswer>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    submit(&app, ClusterCommand::Adopt(name("node_id", &node)?)).await
}

/// Shrinks a shard's replica set to its live members. Records that exist only on the removed members are lost. Needs
/// `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/placement/promote", tag = "nodes", request_body = Promotion,
    responses((status = 200, body = ShardsAnswer)))]
pub(crate) async fn promote(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<ShardsAnswer>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let Promotion {
        resource,
        shard,
        accept_loss,
    } = body.read()?;
    if !accept_loss {
        return Err(Refusal::invalid(
            "this can lose acknowledged records, so `accept_loss` must be true",
        ));
    }
    let promote = ClusterCommand::Promote(resource, ShardIndex(shard), crate::clock::now());
    submit(&app, promote).await
}

/// Executes a command, and wakes the placement task if anything changed.
pub(super) async fn submit(
    app: &App,
    command: ClusterCommand,
) -> Result<Json<ShardsAnswer>, Refusal> {
    if app
        .authority
        .submit(Command::Cluster(command))
        .await?
        .is_some()
    {
        app.placement_changed.notify_one();
    }
    Ok(Json(ShardsAnswer {
        revision: app.authority.catalogue().revision(),
    }))
}

/// Builds a shard's paging cursor. Cursors sort like the listing: streams first, then by name.
fn cursor(resource: &ResourceId, index: ShardIndex) -> String {
    let is_cache = u8::from(matches!(resource, ResourceId::Cache(_)));
    format!("{is_cache}{}\0{:010}", resource.parts().join("\0"), index.0)
}

pub(super) fn item(
    cluster: &Cluster,
    resource: &ResourceId,
    index: ShardIndex,
    shard: &Assignment,
) -> AssignmentItem {
    let names = |wanted: &dyn Fn(BrokerId) -> bool| -> Vec<String> {
        shard
            .members()
            .filter(|id| wanted(*id))
            .map(|id| cluster.label(id))
            .collect()
    };
    let state = match shard.successor {
        Some(_) => "draining",
        None if shard.joining.is_empty() => "active",
        None => "assigning",
    };
    let handover = shard.moving.filter(|step| step.hands_over);
    AssignmentItem {
        key: ShardKey::new(resource, index),
        generation: shard.generation.0,
        leader: cluster.label(shard.leader),
        replicas: names(&|id| id != shard.leader && shard.replicas.contains(&id)),
        joining: names(&|id| shard.joining.contains(&id)),
        unavailable: names(&|id| !cluster.is_live(id)),
        state: state.to_owned(),
        mib: shard.mib,
        successor: handover.map(|step| cluster.label(step.to)),
        move_reason: shard.moving.map(|step| step.reason),
        health: None,
    }
}
