//! Receives one shard of a stream or cache that is being restored, on the broker that leads it.
//!
//! The archive is unpacked and checked in the staging directory, and then renamed into place. So a shard's directory
//! exists only once it is complete, and a repeated upload leaves it alone.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use felix_journal::backup::{CopyRefused, tree};
use felix_journal::{DiskError, data_dir, durable};
use felix_meta::ResourceId;
use felix_meta::backup::{HISTORY_LIST, ShardUpload};
use felix_model::{Incarnation, Remedy, ShardIndex};
use felix_process::archive;
use felix_process::http::Upload;
use felix_wire::error::Failure;

use super::admin::failed;
use super::backup_routes::{BackupAccess, STAGING};
use super::follow::{any_cache_spec, any_stream_spec};
use super::shard_copy::ShardCopier;
use crate::logs::log::{Log, Store};
use crate::logs::registry::Registry;
use crate::logs::registry::handle::Handle;
use crate::logs::registry::spec::Spec;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::restored::{detach_cache, detach_stream};

/// Why a shard was not restored.
#[derive(Debug, thiserror::Error)]
enum UploadRefused {
    #[error(
        "it is no longer being restored on this broker; repeat the restore if it is still missing"
    )]
    NotRestoring,
    #[error(
        "the broker needs room for twice the shard's size; {}",
        Remedy::FreeSpace
    )]
    NoRoom,
    #[error("{0}")]
    Damaged(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

pub(super) fn route<Access: BackupAccess>(copier: &ShardCopier) -> MethodRouter<Access> {
    let shared = Arc::clone(&copier.0);
    post(
        move |State(access): State<Access>,
              caller: Access::Caller,
              Query(wanted): Query<ShardUpload>,
              body: Body| async move {
            let target = format!("shard {} of {}", wanted.shard.0, wanted.resource);
            if let Err(refusal) = access.authorize_upload(&caller, &target).await {
                return refusal.into_response();
            }
            match Box::pin(receive(&shared, wanted, body.into())).await {
                Ok(()) => StatusCode::NO_CONTENT.into_response(),
                Err(refused) => refused.into_response(),
            }
        },
    )
}

async fn receive(
    shared: &Arc<BrokerContext>,
    wanted: ShardUpload,
    mut upload: Upload,
) -> Result<(), UploadRefused> {
    if shared.names.catalogue().next_incarnation() <= wanted.incarnation {
        shared.names.lookups.refresh_after_miss().await;
    }
    let installing = {
        let shared = Arc::clone(shared);
        let wanted = wanted.clone();
        move || {
            let installed = install(&shared, &wanted, &mut upload);
            // A client that is still sending may miss the answer. If it has gone, the rest does not matter.
            let _ = io::copy(&mut upload, &mut io::sink());
            installed
        }
    };
    let installed = tokio::task::spawn_blocking(installing).await;
    installed.map_err(unavailable)??;
    let logs = Box::pin(open(shared, &wanted)).await?;
    let flush = move || logs.iter().try_for_each(|log| log.flush().map(drop));
    let flushed = tokio::task::spawn_blocking(flush).await;
    flushed.map_err(unavailable)?.map_err(unavailable)
}

/// Checks an archive, and moves its shard into the data directory. Blocking.
fn install(
    shared: &BrokerContext,
    wanted: &ShardUpload,
    upload: &mut Upload,
) -> Result<(), UploadRefused> {
    check_target(shared, wanted)?;
    let store = shared.shards.store.as_deref();
    let store = store.ok_or(UploadRefused::NotRestoring)?;
    let disk = store.disk.as_ref();
    let target = directory(
        &store.root,
        &wanted.resource,
        wanted.incarnation,
        wanted.shard,
    );
    if target.exists() {
        return Ok(());
    }
    if store.journal.is_full()
        || !store
            .journal
            .room()
            .has_margin(wanted.bytes.saturating_mul(2))
    {
        return Err(UploadRefused::NoRoom);
    }
    let staging = store.root.join(STAGING);
    std::fs::create_dir_all(&staging)?;
    let scratch = tempfile::tempdir_in(staging)?;
    let checked = unpack(wanted, upload, scratch.path())?;
    let resource = target.parent().unwrap_or(&target);
    durable::create_dirs(disk, resource)?;
    durable::rename(disk, &checked, &target)?;
    remove_if_deleted(shared, store, wanted, resource)
}

/// Unpacks an archive below `scratch`, and returns the directory with a checked and synced copy of its shard.
fn unpack(
    wanted: &ShardUpload,
    upload: &mut Upload,
    scratch: &Path,
) -> Result<PathBuf, UploadRefused> {
    let unpacked = scratch.join("unpacked");
    let checked = scratch.join("checked");
    std::fs::create_dir(&unpacked)?;
    let history = archive::unpack(upload, wanted.bytes, &unpacked, HISTORY_LIST)?;
    let source = directory(
        &unpacked,
        &wanted.source,
        wanted.source_incarnation,
        wanted.shard,
    );
    if !history.is_empty() || !source.is_dir() {
        let why = "the archive does not hold this shard on its own";
        return Err(UploadRefused::Damaged(why.into()));
    }
    match tree::read(&source, &[""], Some(&checked), &|_| ()) {
        Ok(_) => Ok(checked),
        Err(CopyRefused::Damaged(damage)) => Err(UploadRefused::Damaged(damage.to_string())),
        Err(refused) => Err(unavailable(refused)),
    }
}

/// Removes the files of a target that was deleted during the upload, because nothing else would until the next start.
fn remove_if_deleted(
    shared: &BrokerContext,
    store: &Store,
    wanted: &ShardUpload,
    resource: &Path,
) -> Result<(), UploadRefused> {
    let catalogue = shared.names.catalogue();
    if catalogue
        .cluster()
        .was_deleted(&wanted.resource, wanted.incarnation)
    {
        durable::remove_tree(store.disk.as_ref(), resource)?;
    }
    Ok(())
}

fn check_target(shared: &BrokerContext, wanted: &ShardUpload) -> Result<(), UploadRefused> {
    let catalogue = shared.names.catalogue();
    if catalogue.next_incarnation() <= wanted.incarnation {
        return Err(unavailable("this broker's catalogue is out of date"));
    }
    let record = catalogue.record(&wanted.resource);
    let is_target =
        record.is_some_and(|it| it.is_restoring() && it.incarnation() == wanted.incarnation);
    let assignment = catalogue
        .cluster()
        .assignment(&wanted.resource, wanted.shard);
    let me = shared.shards.cluster().map(|cluster| cluster.me);
    match is_target && assignment.is_some_and(|it| Some(it.leader) == me) {
        true => Ok(()),
        false => Err(UploadRefused::NotRestoring),
    }
}

/// Opens an installed shard, which proves that it can be served, and ends its transactions. Returns its logs.
async fn open(shared: &BrokerContext, wanted: &ShardUpload) -> Result<Vec<Log>, UploadRefused> {
    check_target(shared, wanted)?;
    let catalogue = shared.names.catalogue();
    let config = &shared.config;
    let logs = match &wanted.resource {
        ResourceId::Stream(id) => {
            let handle = handle(
                &shared.shards,
                any_stream_spec(&catalogue, id, config),
                wanted,
            )?;
            let detached = detach_stream(shared, &handle, wanted.shard).await;
            detached.map_err(Failure::from)
        }
        ResourceId::Cache(id) => {
            let handle = handle(
                &shared.caches,
                any_cache_spec(&catalogue, id, config),
                wanted,
            )?;
            detach_cache(shared, &handle, wanted.shard).await
        }
    };
    logs.map_err(|failure| unavailable(failure.message))
}

/// The target's handle. Fails if a later restore has taken its name, whose shards must not be opened yet.
fn handle<S: Spec>(
    registry: &Arc<Registry<S>>,
    spec: Option<S>,
    wanted: &ShardUpload,
) -> Result<Arc<Handle<S>>, UploadRefused> {
    let handle = spec.map(|spec| registry.handle(spec));
    let handle = handle.filter(|it| it.spec().incarnation() == wanted.incarnation);
    handle.ok_or(UploadRefused::NotRestoring)
}

/// The directory with a shard's logs and the files beside them.
fn directory(
    root: &Path,
    resource: &ResourceId,
    incarnation: Incarnation,
    shard: ShardIndex,
) -> PathBuf {
    let mut log = match resource {
        ResourceId::Stream(id) => data_dir::log_dir(root, id, incarnation, shard),
        ResourceId::Cache(id) => data_dir::cache_log_dir(root, id, incarnation, shard),
    };
    log.pop();
    log
}

fn unavailable(error: impl std::fmt::Display) -> UploadRefused {
    UploadRefused::Unavailable(error.to_string())
}

impl From<io::Error> for UploadRefused {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{InvalidData, QuotaExceeded, StorageFull};
        if matches!(error.kind(), StorageFull | QuotaExceeded) {
            Self::NoRoom
        } else if error.kind() == InvalidData {
            Self::Damaged(error.to_string())
        } else {
            unavailable(error)
        }
    }
}

impl From<DiskError> for UploadRefused {
    fn from(error: DiskError) -> Self {
        unavailable(error)
    }
}

impl IntoResponse for UploadRefused {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Self::NotRestoring => (StatusCode::CONFLICT, "restore_overtaken"),
            Self::NoRoom => (StatusCode::CONFLICT, "no_room"),
            Self::Damaged(_) => (StatusCode::BAD_REQUEST, "damaged_backup"),
            Self::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        failed(status, code, &self.to_string())
    }
}
