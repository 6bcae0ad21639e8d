//! Serves `felix-backup`: sends a fresh copy of a shard or of the ledger as a tar archive, and forwards each step of a
//! backup to the broker.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use felix_controlplane::HostOperation;
use felix_meta::backup::{ShardEnd, ShardWanted, StepWanted};
use felix_process::http::send_archive;

use crate::api::{Caller, Host};
use crate::client::send;
use crate::failure::Failure;
use crate::home::{self, Home};

/// The file beside the ledger that names the first tenant for applications.
pub(crate) const TENANT: &str = "tenant.json";

pub(crate) async fn step(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(StepWanted { backup, step }): Json<StepWanted>,
) -> Result<Json<Vec<ShardEnd>>, Failure> {
    let target = format!("the ends of the logs, step {step:?}");
    caller
        .authorize(&host, HostOperation::Download, &target)
        .await?;
    let ends = host.copier.step(backup, step).await;
    ends.map(Json)
        .map_err(|error| Failure::unavailable(error.to_string()))
}

pub(crate) async fn shard(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(asked): Json<ShardWanted>,
) -> Result<Response, Failure> {
    let target = format!("shard {} of {}", asked.shard.0, asked.resource);
    caller
        .authorize(&host, HostOperation::Download, &target)
        .await?;
    Ok(host
        .copier
        .send(asked, &host.home.path(home::STAGING))
        .await)
}

pub(crate) async fn ledger(
    State(host): State<Arc<Host>>,
    caller: Caller,
) -> Result<Response, Failure> {
    host.member()?;
    caller
        .authorize(&host, HostOperation::Download, "the ledger")
        .await?;
    let url = host.settings.address.control_plane("/v1/system/backup");
    let tenant = serde_json::to_vec(&host.settings.tenant).map_err(Failure::failed)?;
    let http = host.http.clone();
    send_archive(&host.home.path(home::STAGING), move |to| async move {
        let query = [("to", to.join(home::CONTROL_PLANE).display().to_string())];
        let url = reqwest::Url::parse_with_params(&url, query);
        let request = http
            .post(url.map_err(Failure::failed)?)
            .timeout(Duration::from_secs(3600));
        send(request.bearer_auth(caller.token)).await?;
        fs::write(to.join(TENANT), tenant)?;
        Ok::<_, Failure>(0)
    })
    .await?
}

/// Removes the copies that a crash left behind.
pub(crate) fn clear_staging(home: &Home) -> io::Result<()> {
    let staging = home.path(home::STAGING);
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    fs::create_dir(staging)
}
