//! Creates, changes and deletes streams and caches at the control plane, with the caller's own token.
//!
//! Fields have the names and formats of felixctl's options.

use std::fmt::Display;
use std::str::FromStr;

use axum::Json;
use axum::extract::Path;
use felix_controlplane_client::Api;
use felix_meta::{
    CachePatch, CacheSpec, Cleanup, Consistency, Retention, StreamPatch, StreamSpec, SyncMode,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::caller::Caller;
use super::refusal::Refusal;

/// A new stream or cache.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct New<T> {
    name: String,
    shards: u32,
    durable: bool,
    settings: T,
}

/// The stream settings that can be changed after creation. An omitted setting keeps its current value, or gets the
/// default in a new stream.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamSettings {
    replication: Option<u32>,
    consistency: Option<Consistency>,
    sync: Option<SyncMode>,
    cleanup: Option<Cleanup>,
    spread_keyless: Option<bool>,
    retention_age: Option<String>,
    retention_size: Option<String>,
    max_record_size: Option<String>,
}

/// The cache settings that can be changed after creation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CacheSettings {
    replication: Option<u32>,
    consistency: Option<Consistency>,
}

type Answer = Result<Json<Value>, Refusal>;

pub(super) async fn create_stream(
    caller: Caller,
    Path(namespace): Path<String>,
    Json(new): Json<New<StreamSettings>>,
) -> Answer {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let settings = &new.settings;
    let copies = copies(&api, settings.replication, &new).await?;
    let spec = StreamSpec {
        shards: new.shards,
        durable: new.durable,
        replication_factor: copies,
        consistency: settings
            .consistency
            .unwrap_or_else(|| consistency_for(copies)),
        sync: settings.sync,
        cleanup: settings.cleanup,
        retention: settings.retention(Retention::default())?,
        spread_keyless: settings.spread_keyless,
        max_record_bytes: settings.max_record_bytes()?,
        ..StreamSpec::new(name(&new.name)?)
    };
    let made = api.create_stream(tenant, &name(&namespace)?, &spec).await?;
    Ok(Json(json!({ "created": made.created })))
}

pub(super) async fn change_stream(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
    Json(settings): Json<StreamSettings>,
) -> Answer {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let namespace = name(&namespace)?;
    let stream = name(&stream)?;
    // The control plane replaces both retention limits (age and size) at once. Read the current limits first, so
    // that changing one preserves the other.
    let before = api.stream(tenant, &namespace, &stream).await?.retention;
    let patch = StreamPatch {
        replication_factor: settings.replication,
        consistency: settings.consistency,
        sync: settings.sync,
        cleanup: settings.cleanup,
        retention: Some(settings.retention(before)?).filter(|after| *after != before),
        spread_keyless: settings.spread_keyless,
        max_record_bytes: settings.max_record_bytes()?,
        ..StreamPatch::default()
    };
    api.update_stream(tenant, &namespace, &stream, &patch)
        .await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete_stream(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Answer {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    api.delete_stream(tenant, &name(&namespace)?, &name(&stream)?)
        .await?;
    Ok(Json(json!({})))
}

pub(super) async fn create_cache(
    caller: Caller,
    Path(namespace): Path<String>,
    Json(new): Json<New<CacheSettings>>,
) -> Answer {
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
        ..CacheSpec::new(name(&new.name)?)
    };
    let made = api.create_cache(tenant, &name(&namespace)?, &spec).await?;
    Ok(Json(json!({ "created": made.created })))
}

pub(super) async fn change_cache(
    caller: Caller,
    Path((namespace, cache)): Path<(String, String)>,
    Json(settings): Json<CacheSettings>,
) -> Answer {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let patch = CachePatch {
        replication_factor: settings.replication,
        consistency: settings.consistency,
        ..CachePatch::default()
    };
    api.update_cache(tenant, &name(&namespace)?, &name(&cache)?, &patch)
        .await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete_cache(
    caller: Caller,
    Path((namespace, cache)): Path<(String, String)>,
) -> Answer {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    api.delete_cache(tenant, &name(&namespace)?, &name(&cache)?)
        .await?;
    Ok(Json(json!({})))
}

/// The requested number of replicas, or else the default that felixctl would choose.
async fn copies<T>(api: &Api, wanted: Option<u32>, new: &New<T>) -> Result<u32, Refusal> {
    match wanted {
        Some(copies) => Ok(copies),
        None if !new.durable => Ok(1),
        None => {
            let info = api.system_info().await?;
            let default = info.get("default_replication_factor");
            let default = default.and_then(|copies| u32::deserialize(copies).ok());
            Ok(default.unwrap_or(1))
        }
    }
}

const fn consistency_for(copies: u32) -> Consistency {
    if copies > 1 {
        Consistency::Quorum
    } else {
        Consistency::Leader
    }
}

fn name<N: FromStr<Err: Display>>(text: &str) -> Result<N, Refusal> {
    text.parse().map_err(Refusal::invalid)
}

impl StreamSettings {
    fn retention(&self, before: Retention) -> Result<Retention, Refusal> {
        let age = &self.retention_age;
        let bytes = &self.retention_size;
        Ok(Retention {
            max_age_seconds: bound(age.as_deref(), before.max_age_seconds, seconds)?,
            max_size_bytes: bound(bytes.as_deref(), before.max_size_bytes, size)?,
        })
    }

    fn max_record_bytes(&self) -> Result<Option<u32>, Refusal> {
        let bytes = self.max_record_size.as_deref().map(size).transpose()?;
        // Saturating is safe, because the control plane refuses an oversized value and reports the limit.
        Ok(bytes.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX)))
    }
}

/// Computes one retention limit (age or size) after a change. The text `default` removes the limit.
fn bound(
    text: Option<&str>,
    before: Option<u64>,
    read: fn(&str) -> Result<u64, Refusal>,
) -> Result<Option<u64>, Refusal> {
    match text {
        None => Ok(before),
        Some("default") => Ok(None),
        Some(text) => read(text).map(Some),
    }
}

/// Parses a retention time. A unit is required, because a user who types `7` and means days would lose
/// everything older than seven seconds.
fn seconds(text: &str) -> Result<u64, Refusal> {
    let age = felix_process::duration(text).map_err(Refusal::invalid)?;
    if !text.contains(char::is_alphabetic) {
        let message = format!("add a unit to the retention time, as in {text}h or {text}d");
        return Err(Refusal::invalid(message));
    }
    Ok(age.as_secs())
}

fn size(text: &str) -> Result<u64, Refusal> {
    felix_process::size(text).map_err(Refusal::invalid)
}
