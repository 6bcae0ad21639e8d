//! Routes for system information, health checks, regions and backups.

use std::net::SocketAddr;
use std::path::PathBuf;

use axum::Json;
use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use felix_auth::{Action, Resource};
use felix_meta::http::{LedgerCopied, Page, ProbeAnswer, SystemFeatures, SystemInfo};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::transfer;

/// One region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Region {
    region_id: String,
    display_name: String,
}

/// This control plane's region, API version, features and time.
#[utoipa::path(get, path = "/v1/system/info", tag = "system", security(()),
    responses((status = 200, body = SystemInfo)))]
pub(crate) async fn info(State(app): State<App>) -> Json<SystemInfo> {
    let catalogue = app.authority.catalogue();
    Json(SystemInfo {
        region_id: app.config.region_id.clone(),
        api_version: "v1".to_owned(),
        features: SystemFeatures {
            durable_storage: true,
            tiered_storage: catalogue.history_store().is_some(),
            bridges: false,
        },
        default_replication_factor: Some(catalogue.cluster().replication_factor_default()),
        time_ms: Some(crate::clock::now().0),
    })
}

/// Liveness: whether the process responds.
#[utoipa::path(get, path = "/v1/system/live", tag = "system", security(()),
    responses((status = 200, body = ProbeAnswer)))]
pub(crate) async fn live() -> Json<ProbeAnswer> {
    Json(ProbeAnswer::ok())
}

/// Readiness: whether this instance should receive requests.
#[utoipa::path(get, path = "/v1/system/ready", tag = "system", security(()),
    responses((status = 200, body = ProbeAnswer), (status = 503, body = felix_meta::http::ErrorBody)))]
pub(crate) async fn ready(State(app): State<App>) -> Result<Json<ProbeAnswer>, Refusal> {
    readiness(&app)
}

/// An older name for `/v1/system/ready`.
#[utoipa::path(get, path = "/v1/system/health", tag = "system", security(()),
    responses((status = 200, body = ProbeAnswer), (status = 503, body = felix_meta::http::ErrorBody)))]
pub(crate) async fn health(State(app): State<App>) -> Result<Json<ProbeAnswer>, Refusal> {
    readiness(&app)
}

/// The destination of a backup.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupQuery {
    to: PathBuf,
}

/// Copies the ledger, private keys included, into an empty or new directory on the control plane's machine. The request
/// must come from that machine, and needs `backup.create` over the cluster. If there is no system tenant, `node.manage`
/// is accepted instead.
#[utoipa::path(post, path = "/v1/system/backup", tag = "system",
    params(("to" = String, Query, description = "an absolute path")),
    responses((status = 200, body = LedgerCopied)))]
pub(crate) async fn backup(
    State(app): State<App>,
    credentials: Credentials,
    Query(query): Query<BackupQuery>,
) -> Result<Json<LedgerCopied>, Refusal> {
    let caller = app.caller(&credentials)?;
    if !caller.may(Action::BackupCreate, &Resource::Cluster) {
        let action = match app.authority.catalogue().installation() {
            Some(_) => Action::BackupCreate,
            None => Action::NodeManage,
        };
        caller.must(action, &Resource::Cluster)?;
    }
    if !credentials.is_from_here() {
        return Err(Refusal::forbidden(
            "request the backup from the control plane's own machine",
        ));
    }
    if !query.to.is_absolute() {
        return Err(Refusal::invalid("`to` must be an absolute path"));
    }
    let copied = transfer::copy_live(&app.authority, &app.config.cluster_id, &query.to)
        .await
        .map_err(|failed| Refusal::copy_failed(failed.to_string()))?;
    let catalogue = app.authority.catalogue();
    let history_owner = catalogue.history_store().map(|store| store.owner.clone());
    Ok(Json(LedgerCopied {
        version: 1,
        directory: query.to,
        revision: copied.revision.0,
        bytes: copied.bytes,
        history_owner,
    }))
}

/// Sends a copy of the ledger, private keys included, as a tar archive. It is audited, and needs `backup.create` over
/// the cluster. If there is no system tenant, `tenant.manage` over the cluster is accepted instead.
#[utoipa::path(post, path = "/v1/system/backup/archive", tag = "system",
    responses((status = 200, description = "a tar archive with the directory `controlplane`", content_type = "application/x-tar")))]
pub(crate) async fn backup_archive(
    State(app): State<App>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    credentials: Credentials,
) -> Result<Response, Refusal> {
    let caller = app.caller(&credentials)?;
    // `node.manage` is not enough here, because it would give the keys to anyone with a broker's credential.
    let has_roles = app.authority.catalogue().installation().is_some();
    if has_roles || !caller.may(Action::TenantManage, &Resource::Cluster) {
        caller.must(Action::BackupCreate, &Resource::Cluster)?;
    }
    let principal = caller.principal().subject.to_string();
    let from = peer.ip().to_canonical();
    super::hosts::audit(
        &app,
        "downloaded",
        "the ledger".into(),
        principal,
        Some(from),
    )
    .await?;
    // A ledger in a database may have no data directory.
    let staging = Some(app.config.data_dir.clone()).filter(|it| it.join("identity.json").exists());
    let staging = staging.unwrap_or_else(std::env::temp_dir);
    let sending = felix_process::http::send_archive(&staging, move |to| async move {
        let to = to.join("controlplane");
        let copied = transfer::copy_live(&app.authority, &app.config.cluster_id, &to).await;
        copied.map(drop).map_err(|failed| failed.to_string())
    });
    let sent = Box::pin(sending)
        .await
        .unwrap_or_else(|error| Err(error.to_string()));
    sent.map_err(Refusal::copy_failed)
}

/// All regions.
#[utoipa::path(get, path = "/v1/regions", tag = "system", security(()),
    responses((status = 200, body = Page<Region>)))]
pub(crate) async fn regions(State(app): State<App>) -> Json<Page<Region>> {
    Json(Page {
        items: vec![own_region(&app)],
        next_cursor: None,
    })
}

/// One region.
#[utoipa::path(get, path = "/v1/regions/{region_id}", tag = "system", security(()),
    params(("region_id" = String, Path)),
    responses((status = 200, body = Region), (status = 404, body = felix_meta::http::ErrorBody)))]
pub(crate) async fn region(
    State(app): State<App>,
    Path(region): Path<String>,
) -> Result<Json<Region>, Refusal> {
    if region == app.config.region_id {
        return Ok(Json(own_region(&app)));
    }
    Err(Refusal::not_found(format!("no region `{region}`")))
}

pub(super) fn readiness(app: &App) -> Result<Json<ProbeAnswer>, Refusal> {
    if app.is_ready() {
        return Ok(Json(ProbeAnswer::ok()));
    }
    if app.is_draining() {
        return Err(Refusal::not_ready("draining"));
    }
    let why = app.authority.standing().why_not;
    Err(Refusal::not_ready(why.unwrap_or_else(|| {
        "the ledger does not accept writes".into()
    })))
}

fn own_region(app: &App) -> Region {
    let region_id = app.config.region_id.clone();
    Region {
        display_name: region_id.clone(),
        region_id,
    }
}
