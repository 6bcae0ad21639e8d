//! Reads and writes the entries and counters of a cache.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query};
use felix_client::{Condition, KeyEntry, ListOptions};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::limits::{ITEMS, PREVIEW_BYTES};
use super::refusal::Refusal;
use super::repeats::Once;
use super::shown::{Listing, Shown, bytes_of, cut};

/// The least time for which a shard remembers the idempotency key of an add.
const ADDS_REMEMBERED: Duration = Duration::from_secs(600);

/// A cache entry. `value` and `version` are absent if the key does not exist.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Entry {
    key: String,
    #[schema(required)]
    value: Option<Shown>,
    #[schema(required)]
    version: Option<u64>,
    #[schema(required)]
    expires_at_ms: Option<u64>,
}

/// The query of a listing of keys or counters.
#[derive(Debug, Deserialize)]
pub(super) struct Keys {
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    limit: Option<u32>,
}

/// Names a key and, for a deletion, the expected version.
#[derive(Debug, Deserialize)]
pub(super) struct Key {
    pub(super) key: String,
    if_version: Option<u64>,
}

/// The body of a put. It must state a condition: the expected version, or that the key is absent.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Put {
    key: String,
    value: String,
    ttl_ms: Option<u64>,
    /// Whether the entry keeps its expiry if there is no `ttl_ms`.
    #[serde(default)]
    keep_expiry: bool,
    if_version: Option<u64>,
    #[serde(default)]
    if_absent: bool,
}

/// The version that was written.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Stored {
    #[schema(required)]
    version: Option<u64>,
}

/// The body of a request to add to a counter.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Add {
    key: String,
    delta: i64,
    once: Option<Once>,
}

/// A counter's sum as text, because JavaScript numbers cannot hold every `i64`.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Sum {
    #[schema(required)]
    value: Option<String>,
}

/// A counter in a listing.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Counter {
    key: String,
    /// The sum, as text.
    value: String,
}

impl From<Keys> for ListOptions {
    fn from(wanted: Keys) -> Self {
        Self {
            prefix: wanted.prefix,
            after: wanted.after,
            limit: wanted.limit.unwrap_or(ITEMS).clamp(1, ITEMS),
            values: true,
        }
    }
}

type Names = Path<(String, String)>;

impl From<KeyEntry> for Entry {
    fn from(found: KeyEntry) -> Self {
        Self {
            key: found.key,
            value: Some(cut(&found.entry.value, PREVIEW_BYTES)),
            version: found.entry.version,
            expires_at_ms: found.entry.expires_at_ms,
        }
    }
}

/// Lists the keys that start with the requested prefix, and their entries.
pub(super) async fn keys(
    caller: Caller,
    Path((namespace, cache)): Names,
    Query(wanted): Query<Keys>,
) -> Result<Json<Listing<Entry>>, Refusal> {
    let cache = caller.client(&namespace).await?.cache(&cache)?;
    let page = cache.list(wanted.into()).await?;
    Ok(Json(Listing {
        items: page.entries.into_iter().map(Entry::from).collect(),
        next: page.next,
    }))
}

/// Returns one key's entry with its whole value.
pub(super) async fn get(
    caller: Caller,
    Path((namespace, cache)): Names,
    Query(wanted): Query<Key>,
) -> Result<Json<Entry>, Refusal> {
    let cache = caller.client(&namespace).await?.cache(&cache)?;
    let found = cache.get(&wanted.key).await?;
    let found = found.as_ref();
    Ok(Json(Entry {
        key: wanted.key,
        value: found.map(|entry| cut(&entry.value, usize::MAX)),
        version: found.and_then(|entry| entry.version),
        expires_at_ms: found.and_then(|entry| entry.expires_at_ms),
    }))
}

/// Sets a key if the condition holds.
pub(super) async fn put(
    caller: Caller,
    Path((namespace, cache)): Names,
    Json(wanted): Json<Put>,
) -> Result<Json<Stored>, Refusal> {
    let condition = match (wanted.if_version, wanted.if_absent) {
        (Some(version), false) => Condition::Version(version),
        (None, true) => Condition::Absent,
        (Some(_), true) | (None, false) => {
            let message = "set if_version or if_absent, so that no newer value is overwritten";
            return Err(Refusal::invalid(message));
        }
    };
    let value = bytes_of(&wanted.value, "the value")?;
    let cache = caller.client(&namespace).await?.cache(&cache)?;
    let ttl_ms = match wanted.ttl_ms {
        // If the entry changes after this read, the condition refuses the put.
        None if wanted.keep_expiry => {
            let current = cache.get(&wanted.key).await?;
            let expires_at_ms = current.and_then(|entry| entry.expires_at_ms);
            expires_at_ms.map(|at| at.saturating_sub(felix_process::unix_ms()).max(1))
        }
        ttl_ms => ttl_ms,
    };
    let ttl = ttl_ms.map(Duration::from_millis);
    let version = cache.put_if(&wanted.key, value, condition, ttl).await?;
    Ok(Json(Stored { version }))
}

/// Removes a key if it still has the expected version.
pub(super) async fn delete(
    caller: Caller,
    Path((namespace, cache)): Names,
    Query(wanted): Query<Key>,
) -> Result<Json<Stored>, Refusal> {
    let Some(version) = wanted.if_version else {
        return Err(Refusal::invalid(
            "set if_version, so that no newer value is removed",
        ));
    };
    let cache = caller.client(&namespace).await?.cache(&cache)?;
    cache.delete_if(&wanted.key, version).await?;
    Ok(Json(Stored { version: None }))
}

/// Lists the counters whose keys start with the requested prefix.
pub(super) async fn counters(
    caller: Caller,
    Path((namespace, cache)): Names,
    Query(wanted): Query<Keys>,
) -> Result<Json<Listing<Counter>>, Refusal> {
    let counter = caller.client(&namespace).await?.counter(&cache)?;
    let page = counter.list(wanted.into()).await?;
    let items = page.counters.into_iter().map(|(key, value)| Counter {
        key,
        value: value.to_string(),
    });
    Ok(Json(Listing {
        items: items.collect(),
        next: page.next,
    }))
}

/// The sum of a counter.
pub(super) async fn counter(
    caller: Caller,
    Path((namespace, cache)): Names,
    Query(wanted): Query<Key>,
) -> Result<Json<Sum>, Refusal> {
    let counter = caller.client(&namespace).await?.counter(&cache)?;
    let value = counter.get(&wanted.key).await?;
    Ok(Json(Sum {
        value: value.map(|value| value.to_string()),
    }))
}

/// Adds to a counter.
pub(super) async fn add(
    caller: Caller,
    Path((namespace, cache)): Names,
    Json(wanted): Json<Add>,
) -> Result<Json<Sum>, Refusal> {
    let counter = caller.client(&namespace).await?.counter(&cache)?;
    let value = match wanted.once {
        Some(once) => {
            let id = once.id(ADDS_REMEMBERED)?;
            counter.add_once(&wanted.key, wanted.delta, id).await?.value
        }
        None => counter.add(&wanted.key, wanted.delta).await?,
    };
    Ok(Json(Sum {
        value: Some(value.to_string()),
    }))
}
