//! Creates, changes and deletes streams and caches at the control plane, with the caller's own token.
//!
//! Fields have the names and formats of felixctl's options.

use std::fmt::Display;
use std::str::FromStr;

use axum::Json;
use axum::extract::Path;
use felix_controlplane_client::Api;
use felix_meta::{CachePatch, CacheSpec, Consistency, Retention, StreamSpec, SyncMode};
use felix_model::Routing;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::refusal::Refusal;
use super::stream_settings::StreamSettingsChange;

/// A new stream or cache.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct New<T> {
    name: String,
    shards: u32,
    durable: bool,
    settings: T,
}

/// The cache settings that can be changed after creation.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CacheSettingsChange {
    replication: Option<u32>,
    consistency: Option<Consistency>,
    sync: Option<SyncMode>,
}

/// The result of creating a stream or cache.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Creation {
    /// False if it already existed with these settings.
    created: bool,
}

/// The empty object that confirms a change.
#[derive(Debug, Serialize)]
pub(super) struct Done {}

pub(super) async fn create_stream(
    caller: Caller,
    Path(namespace): Path<String>,
    Json(new): Json<New<StreamSettingsChange>>,
) -> Result<Json<Creation>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let settings = new.settings.patch(Retention::default())?;
    let copies = copies(&api, settings.replication_factor, &new).await?;
    let (namespace, stream) = (name(&namespace)?, name(&new.name)?);
    // An existing stream keeps its routing, so that repeating a create succeeds.
    let is_new = api.stream(tenant, &namespace, &stream).await.is_err();
    let spec = StreamSpec {
        routing: is_new.then_some(Routing::Murmur2),
        shards: new.shards,
        durable: new.durable,
        replication_factor: copies,
        consistency: settings
            .consistency
            .unwrap_or_else(|| consistency_for(copies)),
        retention: settings.retention.unwrap_or_default(),
        ..StreamSpec::new(stream).with_settings(&settings)
    };
    let made = api.create_stream(tenant, &namespace, &spec).await?;
    Ok(Json(Creation {
        created: made.created,
    }))
}

pub(super) async fn change_stream(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
    Json(settings): Json<StreamSettingsChange>,
) -> Result<Json<Done>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let namespace = name(&namespace)?;
    let stream = name(&stream)?;
    let before = api.stream(tenant, &namespace, &stream).await?.retention;
    let patch = settings.patch(before)?;
    api.update_stream(tenant, &namespace, &stream, &patch)
        .await?;
    Ok(Json(Done {}))
}

pub(super) async fn delete_stream(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Result<Json<Done>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    api.delete_stream(tenant, &name(&namespace)?, &name(&stream)?)
        .await?;
    Ok(Json(Done {}))
}

pub(super) async fn create_cache(
    caller: Caller,
    Path(namespace): Path<String>,
    Json(new): Json<New<CacheSettingsChange>>,
) -> Result<Json<Creation>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let copies = copies(&api, new.settings.replication, &new).await?;
    let spec = CacheSpec {
        shards: new.shards,
        durable: Some(new.durable),
        replication_factor: copies,
        consistency: new
            .settings
            .consistency
            .unwrap_or_else(|| consistency_for(copies)),
        sync: new.settings.sync,
        ..CacheSpec::new(name(&new.name)?)
    };
    let made = api.create_cache(tenant, &name(&namespace)?, &spec).await?;
    Ok(Json(Creation {
        created: made.created,
    }))
}

pub(super) async fn change_cache(
    caller: Caller,
    Path((namespace, cache)): Path<(String, String)>,
    Json(settings): Json<CacheSettingsChange>,
) -> Result<Json<Done>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let patch = CachePatch {
        replication_factor: settings.replication,
        consistency: settings.consistency,
        sync: settings.sync,
        ..CachePatch::default()
    };
    api.update_cache(tenant, &name(&namespace)?, &name(&cache)?, &patch)
        .await?;
    Ok(Json(Done {}))
}

pub(super) async fn delete_cache(
    caller: Caller,
    Path((namespace, cache)): Path<(String, String)>,
) -> Result<Json<Done>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    api.delete_cache(tenant, &name(&namespace)?, &name(&cache)?)
        .await?;
    Ok(Json(Done {}))
}

/// The number of copies that the request states, as felixctl would.
async fn copies<T>(api: &Api, wanted: Option<u32>, new: &New<T>) -> Result<Option<u32>, Refusal> {
    match wanted {
        None if new.durable => Ok(api.system().await?.copies_to_state()),
        wanted => Ok(wanted),
    }
}

fn consistency_for(copies: Option<u32>) -> Consistency {
    if copies > Some(1) {
        Consistency::Quorum
    } else {
        Consistency::Leader
    }
}

fn name<N: FromStr<Err: Display>>(text: &str) -> Result<N, Refusal> {
    text.parse().map_err(Refusal::invalid)
}
