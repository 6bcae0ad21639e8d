//! Routes that restore one stream or cache, and that end the holds and pauses which a restore leaves on streams.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::http::{RestoreEnd, RestoreItem, RestoreList, RestorePatch};
use felix_meta::{Command, Event, ResourceId, ResourceRecord, RestoreCommand};

use super::body::Raw;
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::clock::now;

/// Lists unfinished restores, and the streams with a hold or paused schedules. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/restores", tag = "nodes", operation_id = "list_restores",
    responses((status = 200, body = RestoreList)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<RestoreList>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let catalogue = app.authority.catalogue();
    let streams = catalogue.streams().cloned().map(ResourceRecord::Stream);
    let caches = catalogue.caches().cloned().map(ResourceRecord::Cache);
    let now = now();
    let items = streams.chain(caches).map(|it| RestoreItem::of(&it, now));
    let items = items
        .filter(|it| it.restoring || it.schedules_paused || it.retention_held_until_ms.is_some())
        .collect();
    Ok(Json(RestoreList { items }))
}

/// Creates the target of a restore, in place of any unfinished one. Needs `tenant.manage` over the cluster.
#[utoipa::path(post, path = "/v1/restores", tag = "nodes", operation_id = "begin_restore",
    request_body = ResourceRecord, responses((status = 201, body = ResourceRecord)))]
pub(crate) async fn begin(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<(StatusCode, Json<ResourceRecord>), Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let wanted: ResourceRecord = body.read()?;
    let catalogue = app.authority.catalogue();
    catalogue.check_restore(&wanted)?;
    if let Some(unfinished) = catalogue.record(&wanted.id()) {
        let command = RestoreCommand::Abandon(unfinished.id(), unfinished.incarnation());
        submit(&app, command).await?;
    }
    let Some(Event::ResourcesCreated {
        mut streams,
        mut caches,
        ..
    }) = submit(&app, RestoreCommand::Begin(wanted)).await?
    else {
        return Err(Refusal::internal());
    };
    let stream = streams.pop().map(ResourceRecord::Stream);
    let created = stream.or_else(|| caches.pop().map(ResourceRecord::Cache));
    let created = created.ok_or_else(Refusal::internal)?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Lets clients use a target whose shards are all uploaded. Needs `tenant.manage` over the cluster.
#[utoipa::path(post, path = "/v1/restores/finish", tag = "nodes", operation_id = "finish_restore",
    request_body = RestoreEnd, responses((status = 200, body = ResourceRecord)))]
pub(crate) async fn finish(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<ResourceRecord>, Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let end: RestoreEnd = body.read()?;
    let command = RestoreCommand::Finish {
        resource: end.resource.clone(),
        incarnation: end.incarnation,
        copies: end.replication_factor,
        now: now(),
    };
    submit(&app, command).await?;
    current(&app, &end.resource).map(Json)
}

/// Deletes a target, unless its restore has finished. Needs `tenant.manage` over the cluster.
#[utoipa::path(post, path = "/v1/restores/abandon", tag = "nodes", operation_id = "abandon_restore",
    request_body = RestoreEnd, responses((status = 204)))]
pub(crate) async fn abandon(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    app.caller(&credentials)?
        .must(Action::TenantManage, &Resource::Cluster)?;
    let end: RestoreEnd = body.read()?;
    submit(&app, RestoreCommand::Abandon(end.resource, end.incarnation)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Changes one stream's hold on retention by age, or resumes its schedules. Needs `node.manage` over the cluster.
#[utoipa::path(patch, path = "/v1/restores", tag = "nodes", operation_id = "update_restore",
    request_body = RestorePatch, responses((status = 200, body = RestoreItem)))]
pub(crate) async fn update(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<RestoreItem>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let patch: RestorePatch = body.read()?;
    let ResourceId::Stream(id) = &patch.resource else {
        return Err(Refusal::invalid("a cache has no retention or schedules"));
    };
    if let Some(seconds) = patch.hold_seconds {
        let until = (seconds > 0).then(|| now().plus(u64::from(seconds) * 1000));
        submit(&app, RestoreCommand::HoldRetention(id.clone(), until)).await?;
    }
    if patch.resume_schedules {
        submit(&app, RestoreCommand::ResumeSchedules(id.clone())).await?;
    }
    let record = current(&app, &patch.resource)?;
    Ok(Json(RestoreItem::of(&record, now())))
}

async fn submit(app: &App, command: RestoreCommand) -> Result<Option<Event>, Refusal> {
    let command = Command::Restore(command);
    let submitting = app.authority.submit_observing(command, app.observed());
    Ok(submitting.await?)
}

fn current(app: &App, resource: &ResourceId) -> Result<ResourceRecord, Refusal> {
    let record = app.authority.catalogue().record(resource);
    record.ok_or_else(|| Refusal::not_found(format!("there is no {resource}")))
}
