//! Routes that manage a namespace's templates and open rooms. A room is a set of streams and caches made from a
//! template.
//!
//! Setting a template needs `ns.manage`. Opening a room needs `template.use` over the namespace, and permission to use
//! each of the room's streams and caches. So users can open rooms without a general permission to create streams, but
//! cannot fill the namespace with rooms that they are not allowed to use.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::http::{CacheItem, ItemStatus, Page, ResourcesAnswer, StreamItem};
use felix_meta::{CacheSpec, Command, Event, StreamSpec, TemplateRecord, TemplateSpec};

use super::body::{Raw, name};
use super::caller::{Caller, Credentials};
use super::error::Refusal;
use super::page::Paging;
use crate::app::App;

/// Any one of these actions counts as using a stream.
const USE_OF_STREAMS: [Action; 2] = [Action::StreamPublish, Action::StreamSubscribe];
/// Any one of these actions counts as using a cache.
const USE_OF_CACHES: [Action; 4] = [
    Action::CacheRead,
    Action::CacheWrite,
    Action::CacheWatch,
    Action::CounterAdd,
];

/// The templates of a namespace.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/templates", tag = "templates",
    params(("tenant_id" = String, Path), ("namespace" = String, Path),
        ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<TemplateRecord>)))]
pub(crate) async fn list(
    State(app): State<App>,
    Path((tenant, namespace)): Path<(String, String)>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Json<Page<TemplateRecord>>, Refusal> {
    must(&app, &credentials, &tenant, &namespace, Action::TemplateUse)?;
    let window = paging.read()?;
    let catalogue = app.authority.catalogue();
    let space = catalogue.namespace(&tenant, &namespace);
    let all = space.into_iter().flat_map(|space| &space.templates);
    Ok(Json(window.cut(
        all.map(|(name, held)| (name.clone(), held.record.clone())),
    )))
}

/// One template.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/templates/{template}", tag = "templates",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("template" = String, Path)),
    responses((status = 200, body = TemplateRecord)))]
pub(crate) async fn get(
    State(app): State<App>,
    Path((tenant, namespace, template)): Path<(String, String, String)>,
    credentials: Credentials,
) -> Result<Json<TemplateRecord>, Refusal> {
    must(&app, &credentials, &tenant, &namespace, Action::TemplateUse)?;
    held(&app, &tenant, &namespace, &template).map(Json)
}

/// Creates or replaces a template. Existing rooms keep their streams and caches. If the new template has additional
/// streams or caches, each room gets them when it is next opened.
#[utoipa::path(put, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/templates/{template}", tag = "templates",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("template" = String, Path)),
    request_body = TemplateSpec, responses((status = 200, body = TemplateRecord)))]
pub(crate) async fn set(
    State(app): State<App>,
    Path((tenant, namespace, template)): Path<(String, String, String)>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<TemplateRecord>, Refusal> {
    must(
        &app,
        &credentials,
        &tenant,
        &namespace,
        Action::NamespaceManage,
    )?;
    let spec: TemplateSpec = body.read()?;
    super::settings::check_new(&app, &spec.streams, &spec.caches)?;
    let record = spec.named(
        name("tenant_id", &tenant)?,
        name("namespace", &namespace)?,
        template,
    );
    let command = Command::SetTemplate(record.clone());
    app.authority.submit(command).await?;
    Ok(Json(record))
}

/// Removes a template. The streams and caches of its rooms stay.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/templates/{template}", tag = "templates",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("template" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn remove(
    State(app): State<App>,
    Path((tenant, namespace, template)): Path<(String, String, String)>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    must(
        &app,
        &credentials,
        &tenant,
        &namespace,
        Action::NamespaceManage,
    )?;
    let command = Command::RemoveTemplate {
        tenant_id: name("tenant_id", &tenant)?,
        namespace: name("namespace", &namespace)?,
        template,
    };
    app.authority.submit(command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Opens a room by creating its missing streams and caches atomically. Opening it again changes nothing.
#[utoipa::path(post,
    path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/templates/{template}/rooms/{scope}", tag = "templates",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("template" = String, Path),
        ("scope" = String, Path)),
    responses((status = 201, body = ResourcesAnswer), (status = 200, body = ResourcesAnswer)))]
pub(crate) async fn open_room(
    State(app): State<App>,
    Path((tenant, namespace, template, scope)): Path<(String, String, String, String)>,
    credentials: Credentials,
) -> Result<(StatusCode, Json<ResourcesAnswer>), Refusal> {
    let caller = must(&app, &credentials, &tenant, &namespace, Action::TemplateUse)?;
    let record = held(&app, &tenant, &namespace, &template)?;
    let (streams, caches) = record
        .room(&scope)
        .map_err(|error| Refusal::invalid(format!("`scope`: {error}")))?;
    must_use(&caller, &record, &streams, &caches)?;
    let command = Command::OpenRoom {
        tenant_id: record.tenant_id.clone(),
        namespace: record.namespace.clone(),
        template,
        scope,
    };
    let event = app.create(command).await?;
    let status = if event.is_some() {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    answer(&app, &record, &streams, &caches, event).map(|answer| (status, Json(answer)))
}

fn must(
    app: &App,
    credentials: &Credentials,
    tenant: &str,
    namespace: &str,
    action: Action,
) -> Result<Caller, Refusal> {
    let caller = app.caller_of(credentials, tenant)?;
    caller.must(action, &Resource::Namespace { tenant, namespace })?;
    Ok(caller)
}

/// Refuses unless the caller has some permission to use each of the room's streams and caches.
fn must_use(
    caller: &Caller,
    record: &TemplateRecord,
    streams: &[StreamSpec],
    caches: &[CacheSpec],
) -> Result<(), Refusal> {
    let tenant = record.tenant_id.as_ref();
    let namespace = record.namespace.as_ref();
    let any = |actions: &[Action], resource: &Resource<'_>| {
        actions.iter().any(|action| caller.may(*action, resource))
    };
    for spec in streams {
        let stream = spec.stream.as_ref();
        let resource = Resource::Stream {
            tenant,
            namespace,
            stream,
        };
        if !any(&USE_OF_STREAMS, &resource) {
            let message = format!("this needs permission to use stream `{stream}`");
            return Err(Refusal::forbidden(message));
        }
    }
    for spec in caches {
        let cache = spec.cache.as_ref();
        let resource = Resource::Cache {
            tenant,
            namespace,
            cache,
        };
        if !any(&USE_OF_CACHES, &resource) {
            let message = format!("this needs permission to use cache `{cache}`");
            return Err(Refusal::forbidden(message));
        }
    }
    Ok(())
}

fn held(
    app: &App,
    tenant: &str,
    namespace: &str,
    template: &str,
) -> Result<TemplateRecord, Refusal> {
    let catalogue = app.authority.catalogue();
    catalogue
        .find_template(tenant, namespace, template)
        .map(|held| held.record.clone())
        .map_err(|missing| Refusal::not_found(missing.to_string()))
}

/// Builds the response, with the room's streams and caches in template order. An item was newly created if it appears
/// in `event`. Otherwise it already existed.
fn answer(
    app: &App,
    record: &TemplateRecord,
    streams: &[StreamSpec],
    caches: &[CacheSpec],
    event: Option<Event>,
) -> Result<ResourcesAnswer, Refusal> {
    let (new_streams, new_caches) = match event {
        Some(Event::RoomOpened {
            streams, caches, ..
        }) => (streams, caches),
        _ => (Vec::new(), Vec::new()),
    };
    let made: BTreeSet<&str> = new_streams.iter().map(|one| one.stream.as_ref()).collect();
    let made_caches: BTreeSet<&str> = new_caches.iter().map(|one| one.cache.as_ref()).collect();
    let status = |made| match made {
        true => ItemStatus::Created,
        false => ItemStatus::Unchanged,
    };
    let gone =
        || Refusal::not_found("a stream or cache of the room was deleted during this request");
    let tenant = record.tenant_id.as_ref();
    let namespace = record.namespace.as_ref();
    let catalogue = app.authority.catalogue();
    let mut answer = ResourcesAnswer::default();
    for spec in streams {
        let name = spec.stream.as_ref();
        let held = catalogue.stream(tenant, namespace, name).ok_or_else(gone)?;
        answer.streams.push(StreamItem {
            status: status(made.contains(name)),
            stream: Arc::clone(held),
        });
    }
    for spec in caches {
        let name = spec.cache.as_ref();
        let held = catalogue.cache(tenant, namespace, name).ok_or_else(gone)?;
        answer.caches.push(CacheItem {
            status: status(made_caches.contains(name)),
            cache: Arc::clone(held),
        });
    }
    Ok(answer)
}
