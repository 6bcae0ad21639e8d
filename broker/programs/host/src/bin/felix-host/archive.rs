//! Serves `felix-backup`: mounts the broker's routes for backups, and adds one that sends a fresh copy of the ledger.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use axum::Router;
use axum::extract::{FromRef, State};
use axum::response::Response;
use axum::routing::post;
use felix_broker::{BackupAccess, backup_router};
use felix_controlplane::HostOperation;
use felix_process::http::send_archive;

use crate::api::{Caller, Host};
use crate::client::send;
use crate::failure::Failure;
use crate::home::{self, Home};

/// The file beside the ledger that names the first tenant for applications.
pub(crate) const TENANT: &str = "tenant.json";

pub(crate) fn router(host: Arc<Host>) -> Router {
    let staging = host.home.path(home::STAGING);
    let access = HostAccess(Arc::clone(&host));
    backup_router(host.copier.clone(), staging, access)
        .route("/v1/backup/ledger", post(ledger).with_state(host))
}

/// Checks the callers of a backup as the host's other routes do.
#[derive(Clone)]
struct HostAccess(Arc<Host>);

impl FromRef<HostAccess> for Arc<Host> {
    fn from_ref(access: &HostAccess) -> Self {
        Self::clone(&access.0)
    }
}

impl BackupAccess for HostAccess {
    type Caller = Caller;
    type Refusal = Failure;

    async fn authorize_download(&self, caller: &Caller, target: &str) -> Result<(), Failure> {
        caller
            .authorize(&self.0, HostOperation::Download, target)
            .await
    }

    async fn authorize_upload(&self, caller: &Caller, target: &str) -> Result<(), Failure> {
        caller
            .authorize(&self.0, HostOperation::Upload, target)
            .await
    }
}

async fn ledger(State(host): State<Arc<Host>>, caller: Caller) -> Result<Response, Failure> {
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
        Ok::<_, Failure>(())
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
