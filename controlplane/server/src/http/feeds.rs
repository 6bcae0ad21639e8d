//! Serves the change feeds that brokers follow: one for the whole catalogue, and one each for tenants, namespaces,
//! streams and caches.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequestParts, Query, State};
use axum::http::request::Parts;
use felix_auth::{Action, Resource};
use felix_meta::http::{CatalogueChanges, CatalogueSnapshot, FeedChange, FeedPage};
use felix_meta::{CacheRecord, NamespaceRecord, Revision, StreamRecord, TenantRecord};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::history::Feed;
use crate::limits::CHANGES_WAIT_MAX;

/// A reader's position in a feed. A missing or non-numeric value means 0, as in the original Felix API.
#[derive(Debug, Default)]
pub(crate) struct Since {
    since: u64,
    wait: Duration,
}

#[derive(Default, Deserialize)]
struct SinceText {
    since: Option<String>,
    wait_ms: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for Since {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        let query = Query::<SinceText>::from_request_parts(parts, state).await;
        let text = query.map(|Query(text)| text).unwrap_or_default();
        let number = |text: Option<String>| text.and_then(|text| text.parse().ok()).unwrap_or(0);
        let wait = Duration::from_millis(number(text.wait_ms)).min(CHANGES_WAIT_MAX);
        Ok(Self {
            since: number(text.since),
            wait,
        })
    }
}

/// The whole catalogue at one revision, public keys included.
#[utoipa::path(get, path = "/v1/catalogue/snapshot", tag = "feeds",
    responses((status = 200, body = CatalogueSnapshot)))]
pub(crate) async fn catalogue_snapshot(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<CatalogueSnapshot>, Refusal> {
    must_view(&app, &credentials)?;
    let catalogue = app.authority.catalogue().for_nodes();
    Ok(Json(CatalogueSnapshot {
        version: catalogue.version(),
        catalogue,
    }))
}

/// The changes after a revision. With `wait_ms`, the request waits up to 25 s for a change.
#[utoipa::path(get, path = "/v1/catalogue/changes", tag = "feeds",
    params(("since" = Option<u64>, Query), ("wait_ms" = Option<u64>, Query)),
    responses((status = 200, body = ChangesInEpoch)))]
pub(crate) async fn catalogue_changes(
    State(app): State<App>,
    credentials: Credentials,
    at: Since,
) -> Result<Json<ChangesInEpoch>, Refusal> {
    must_view(&app, &credentials)?;
    let since = Revision(at.since);
    if since > app.authority.catalogue().revision() {
        // The client may have seen a newer revision at another instance. Catch up first, so that the client is not told
        // to resync needlessly.
        app.catch_up().await?;
    }
    // Subscribe before reading, so that no change is missed in between.
    let mut watch = app.authority.watch();
    watch.mark_unchanged();
    let changes = app.authority.history().entries_after(since);
    let nothing_yet = changes.entries.is_empty() && !changes.resync;
    if !nothing_yet || at.wait.is_zero() {
        return Ok(in_epoch(&app, changes));
    }
    tokio::select! {
        _ = watch.wait_for(|catalogue| catalogue.revision() != since) => {}
        () = tokio::time::sleep(at.wait) => {}
        () = app.stopping.cancelled() => {}
    }
    let changes = app.authority.history().entries_after(since);
    Ok(in_epoch(&app, changes))
}

/// Catalogue changes, with the epoch of their revisions. The epoch changes when the ledger is restored from a backup.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ChangesInEpoch {
    #[serde(flatten)]
    changes: CatalogueChanges,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
}

fn in_epoch(app: &App, changes: CatalogueChanges) -> Json<ChangesInEpoch> {
    let epoch = Some(app.authority.catalogue().cluster().epoch()).filter(|epoch| *epoch > 0);
    Json(ChangesInEpoch { changes, epoch })
}

/// All tenants, and the sequence number of the next change.
#[utoipa::path(get, path = "/v1/tenants/snapshot", tag = "feeds",
    responses((status = 200, body = FeedPage<TenantRecord>)))]
pub(crate) async fn tenants_snapshot(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<FeedPage<TenantRecord>>, Refusal> {
    must_view(&app, &credentials)?;
    let catalogue = app.authority.catalogue();
    let items: Vec<TenantRecord> = catalogue
        .tenants()
        .map(|(tenant, entry)| TenantRecord {
            tenant_id: tenant.clone(),
            display_name: entry.display_name.clone(),
        })
        .collect();
    Ok(Json(FeedPage {
        items,
        next_seq: catalogue.sequences().tenants,
    }))
}

/// Changes to tenants, starting at sequence number `since`.
#[utoipa::path(get, path = "/v1/tenants/changes", tag = "feeds",
    params(("since" = Option<u64>, Query)),
    responses((status = 200, body = FeedPage<FeedChange>)))]
pub(crate) async fn tenants_changes(
    State(app): State<App>,
    credentials: Credentials,
    at: Since,
) -> Result<Json<FeedPage<FeedChange>>, Refusal> {
    changes(&app, &credentials, Feed::Tenants, &at).await
}

/// All namespaces, and the sequence number of the next change.
#[utoipa::path(get, path = "/v1/namespaces/snapshot", tag = "feeds",
    responses((status = 200, body = FeedPage<NamespaceRecord>)))]
pub(crate) async fn namespaces_snapshot(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<FeedPage<NamespaceRecord>>, Refusal> {
    must_view(&app, &credentials)?;
    let catalogue = app.authority.catalogue();
    let items: Vec<NamespaceRecord> = catalogue
        .namespaces()
        .map(|(tenant, namespace, entry)| NamespaceRecord {
            tenant_id: tenant.clone(),
            namespace: namespace.clone(),
            display_name: entry.display_name.clone(),
        })
        .collect();
    Ok(Json(FeedPage {
        items,
        next_seq: catalogue.sequences().namespaces,
    }))
}

/// Changes to namespaces, starting at sequence number `since`.
#[utoipa::path(get, path = "/v1/namespaces/changes", tag = "feeds",
    params(("since" = Option<u64>, Query)),
    responses((status = 200, body = FeedPage<FeedChange>)))]
pub(crate) async fn namespaces_changes(
    State(app): State<App>,
    credentials: Credentials,
    at: Since,
) -> Result<Json<FeedPage<FeedChange>>, Refusal> {
    changes(&app, &credentials, Feed::Namespaces, &at).await
}

/// All streams, and the sequence number of the next change.
#[utoipa::path(get, path = "/v1/streams/snapshot", tag = "feeds",
    responses((status = 200, body = FeedPage<StreamRecord>)))]
pub(crate) async fn streams_snapshot(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<FeedPage<Arc<StreamRecord>>>, Refusal> {
    must_view(&app, &credentials)?;
    let catalogue = app.authority.catalogue();
    let items = catalogue.streams().cloned().collect();
    Ok(Json(FeedPage {
        items,
        next_seq: catalogue.sequences().streams,
    }))
}

/// Changes to streams, starting at sequence number `since`.
#[utoipa::path(get, path = "/v1/streams/changes", tag = "feeds",
    params(("since" = Option<u64>, Query)),
    responses((status = 200, body = FeedPage<FeedChange>)))]
pub(crate) async fn streams_changes(
    State(app): State<App>,
    credentials: Credentials,
    at: Since,
) -> Result<Json<FeedPage<FeedChange>>, Refusal> {
    changes(&app, &credentials, Feed::Streams, &at).await
}

/// All caches, and the sequence number of the next change.
#[utoipa::path(get, path = "/v1/caches/snapshot", tag = "feeds",
    responses((status = 200, body = FeedPage<CacheRecord>)))]
pub(crate) async fn caches_snapshot(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<FeedPage<Arc<CacheRecord>>>, Refusal> {
    must_view(&app, &credentials)?;
    let catalogue = app.authority.catalogue();
    let items = catalogue.caches().cloned().collect();
    Ok(Json(FeedPage {
        items,
        next_seq: catalogue.sequences().caches,
    }))
}

/// Changes to caches, starting at sequence number `since`.
#[utoipa::path(get, path = "/v1/caches/changes", tag = "feeds",
    params(("since" = Option<u64>, Query)),
    responses((status = 200, body = FeedPage<FeedChange>)))]
pub(crate) async fn caches_changes(
    State(app): State<App>,
    credentials: Credentials,
    at: Since,
) -> Result<Json<FeedPage<FeedChange>>, Refusal> {
    changes(&app, &credentials, Feed::Caches, &at).await
}

async fn changes(
    app: &App,
    credentials: &Credentials,
    feed: Feed,
    at: &Since,
) -> Result<Json<FeedPage<FeedChange>>, Refusal> {
    must_view(app, credentials)?;
    let read = || app.authority.history().rows_from(feed, at.since);
    let (mut items, mut next_seq) = read();
    if next_seq < at.since {
        app.catch_up().await?;
        (items, next_seq) = read();
    }
    Ok(Json(FeedPage { items, next_seq }))
}

fn must_view(app: &App, credentials: &Credentials) -> Result<(), Refusal> {
    app.caller(credentials)?
        .must(Action::NodeView, &Resource::Cluster)
}
