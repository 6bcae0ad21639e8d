//! Serves `felix-backup`: sends a fresh copy of a shard or of the ledger as a tar archive, and forwards each step of a
//! backup to the broker.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use felix_controlplane::HostOperation;
use felix_meta::ResourceId;
use felix_meta::backup::{BackupId, ShardEnd, Step};
use felix_model::ShardIndex;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::api::{Caller, Host};
use crate::client::send;
use crate::failure::Failure;
use crate::home::{self, Home};

/// The file beside the ledger that names the first tenant for applications.
pub(crate) const TENANT: &str = "tenant.json";
/// The response header with the archive's approximate size. The backup uses it to size the parts of its upload.
const SIZE_HEADER: &str = "x-felix-log-bytes";
const CHUNK_BYTES: usize = 256 * 1024;
/// A download that stalls for this long is cancelled, because other downloads may be waiting for its slot.
const STALL_TIME: Duration = Duration::from_secs(600);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Shard {
    resource: ResourceId,
    shard: ShardIndex,
    /// The end of the log that the backup recorded earlier. If `None`, the shard is copied up to its current end.
    until: Option<ShardEnd>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepRequest {
    backup: BackupId,
    step: Step,
}

pub(crate) async fn step(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(StepRequest { backup, step }): Json<StepRequest>,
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
    Json(asked): Json<Shard>,
) -> Result<Response, Failure> {
    let is_other = |end: &ShardEnd| (&end.resource, end.shard) != (&asked.resource, asked.shard);
    if asked.until.as_ref().is_some_and(is_other) {
        return Err(Failure::invalid("`until` names another shard"));
    }
    let target = format!("shard {} of {}", asked.shard.0, asked.resource);
    caller
        .authorize(&host, HostOperation::Download, &target)
        .await?;
    let copier = host.copier.clone();
    archive(&host, move |to| async move {
        let copied = match asked.until {
            Some(end) => copier.copy_until(end, to).await,
            None => copier.copy(&asked.resource, asked.shard, to).await,
        };
        copied.map_err(|error| match error.must_start_over() {
            true => Failure::conflict("start_over", error.to_string()),
            false => Failure::unavailable(error.to_string()),
        })
    })
    .await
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
    archive(&host, move |to| async move {
        let query = [("to", to.join(home::CONTROL_PLANE).display().to_string())];
        let url = reqwest::Url::parse_with_params(&url, query);
        let request = http
            .post(url.map_err(Failure::failed)?)
            .timeout(Duration::from_secs(3600));
        send(request.bearer_auth(caller.token)).await?;
        fs::write(to.join(TENANT), tenant)?;
        Ok(0)
    })
    .await
}

/// Removes the copies that a crash left behind.
pub(crate) fn clear_staging(home: &Home) -> io::Result<()> {
    let staging = home.path(home::STAGING);
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    fs::create_dir(staging)
}

/// Runs `copy` into a new directory, sends the directory as a tar archive, and then removes it.
async fn archive<F>(host: &Host, copy: impl FnOnce(PathBuf) -> F) -> Result<Response, Failure>
where
    F: Future<Output = Result<u64, Failure>> + Send + 'static,
{
    let turn = Arc::clone(&host.copies)
        .acquire_owned()
        .await
        .map_err(Failure::failed)?;
    let directory = tempfile::tempdir_in(host.home.path(home::STAGING))?;
    let copying = copy(directory.path().to_owned());
    // A copy cannot be cancelled, so its task keeps the directory even if the caller hangs up.
    let copied = tokio::spawn(async move { (copying.await, directory, turn) });
    let (bytes, directory, turn) = copied.await.map_err(Failure::failed)?;
    let bytes = bytes?;
    let (sender, mut receiver) = mpsc::channel(4);
    let packing = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let mut tar = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, Chunks(sender)));
        tar.append_dir_all(".", directory.path())?;
        tar.into_inner()?.flush()
    });
    let chunks = futures_util::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| chunk.map(Ok))
    });
    // An error aborts the response, so that a partial archive is never mistaken for a complete one.
    let end = futures_util::stream::once(async { packing.await?.map(|()| Bytes::new()) });
    let body = Body::from_stream(futures_util::StreamExt::chain(chunks, end));
    Ok(([(SIZE_HEADER, bytes.to_string())], body).into_response())
}

struct Chunks(mpsc::Sender<Bytes>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sending = self
            .0
            .send_timeout(Bytes::copy_from_slice(bytes), STALL_TIME);
        let sent = tokio::runtime::Handle::current().block_on(sending);
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
