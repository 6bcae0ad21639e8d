//! Copies one shard that this broker leads, for the backup of a node or a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::data_dir::group_log_beside;
use felix_journal::{backup, durable};
use felix_meta::ResourceId;
use felix_model::ShardIndex;
use serde::Serialize;

use super::follow::{cache_spec, stream_spec};
use crate::logs::cluster::Role;
use crate::logs::log::{Log, Store};
use crate::logs::registry::{Registry, Served};
use crate::logs::spec::Spec;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::log_start::copy_start;
use crate::logs::stream::marker::Marker;
use crate::operations::shared::Shared;

/// The copy of a shard's data log.
#[derive(Debug, Serialize)]
pub(super) struct Copied {
    stream: String,
    incarnation: u64,
    shard: u32,
    start: u64,
    /// The first offset that is not in the copy.
    end: u64,
    bytes: u64,
}

/// Why a shard was not copied. Its leader may have changed, so look it up before trying again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CopyFailed(String);

/// Copies shards of a running broker.
#[derive(Clone, Debug)]
pub struct ShardCopier(Arc<Shared>);

impl super::Running {
    /// Copies this broker's shards while it serves them.
    #[must_use]
    pub fn copier(&self) -> ShardCopier {
        ShardCopier(Arc::clone(&self.shared))
    }
}

impl ShardCopier {
    /// Copies a shard below `to`, laid out as in a data directory, and returns the size of its log. The copy holds
    /// every write that was acknowledged before the call.
    ///
    /// # Errors
    /// When this broker does not lead the shard, or the copy fails.
    pub async fn copy(
        &self,
        resource: &ResourceId,
        shard: ShardIndex,
        to: PathBuf,
    ) -> Result<u64, CopyFailed> {
        let copied = copy_shard(&self.0, resource, shard, to).await?;
        Ok(copied.map_or(0, |copied| copied.bytes))
    }
}

/// Copies a shard below `to`. `None` for a shard in memory.
pub(super) async fn copy_shard(
    shared: &Shared,
    resource: &ResourceId,
    shard: ShardIndex,
    to: PathBuf,
) -> Result<Option<Copied>, CopyFailed> {
    let store = shared.shards.store.clone();
    let store = store.ok_or_else(|| failed("this broker has no data directory"))?;
    let catalogue = shared.names.catalogue();
    let copying = match resource {
        ResourceId::Stream(id) => {
            let (handle, _, actor) = lead(
                &shared.shards,
                stream_spec(&catalogue, id, &shared.config),
                shard,
            )
            .await?;
            let (spec, Some(log)) = (handle.spec(), actor.log()) else {
                return Ok(None);
            };
            // A new leader may still be fetching the group log, and a damaged one is on disk but not open.
            let files = store
                .disk
                .list(&group_log_beside(&spec.directory(&store.root, shard)));
            let is_on_disk = files.map_or_else(
                |error| error.kind() != std::io::ErrorKind::NotFound,
                |files| !files.is_empty(),
            );
            let mut groups = None;
            if (is_on_disk || log.role() != Role::Alone) && !id.is_internal() {
                let opening = shared.shards.open_groups(&handle, shard);
                groups = Some(opening.await.map_err(failed)?.own_log());
            }
            tokio::task::spawn_blocking(move || {
                copy_stream(&store, &spec, shard, &log, groups.as_ref(), &to)
            })
        }
        ResourceId::Cache(id) => {
            let (handle, _, actor) = lead(
                &shared.caches,
                cache_spec(&catalogue, id, &shared.config),
                shard,
            )
            .await?;
            let (spec, Some(log)) = (handle.spec(), actor.log()) else {
                return Ok(None);
            };
            // Copy only the log. The cache's index is rebuilt when a broker first starts from the copy.
            tokio::task::spawn_blocking(move || copy_data(&store, &*spec, shard, &log, &to))
        }
    };
    copying.await.map_err(failed)?.map(Some)
}

/// Copies a shard of a stream, with its groups. Blocking.
fn copy_stream(
    store: &Store,
    spec: &StreamSpec,
    shard: ShardIndex,
    log: &Log,
    groups: Option<&Log>,
    to: &Path,
) -> Result<Copied, CopyFailed> {
    let disk = store.disk.as_ref();
    let (origin, target) = (
        spec.directory(&store.root, shard),
        spec.directory(to, shard),
    );
    // Copy the groups' positions before the records, so that no position points past the copied records.
    durable::create_dirs(disk, &target).map_err(failed)?;
    copy_start(disk, &origin, &target).map_err(failed)?;
    if let Some(groups) = groups {
        copy_log(store, groups, &group_log_beside(&target))?;
    }
    let copied = copy_data(store, spec, shard, log, to)?;
    // Copy the marker files last. Each is written before the records that need it, so none can be missing from the
    // copy.
    for marker in Marker::ALL {
        if marker.is_at(store, &origin) {
            durable::create(disk, &marker.path(&target)).map_err(failed)?;
        }
    }
    Ok(copied)
}

fn copy_data<S: Spec>(
    store: &Store,
    spec: &S,
    shard: ShardIndex,
    log: &Log,
    to: &Path,
) -> Result<Copied, CopyFailed> {
    let copied = copy_log(store, log, &spec.directory(to, shard))?;
    Ok(Copied {
        stream: S::label(spec.id()),
        incarnation: spec.incarnation().0,
        shard: shard.0,
        start: copied.start.0,
        end: copied.end.0,
        bytes: copied.bytes,
    })
}

fn copy_log(store: &Store, log: &Log, to: &Path) -> Result<backup::Copied, CopyFailed> {
    backup::copy_current(&log.reader(), store.disk.as_ref(), to, || log.flush()).map_err(failed)
}

/// Opens a shard, and checks that no other broker has taken it over.
async fn lead<S: Spec>(
    registry: &Arc<Registry<S>>,
    spec: Option<S>,
    shard: ShardIndex,
) -> Result<Served<S>, CopyFailed> {
    let spec = spec.filter(|spec| shard.0 < spec.shards());
    let handle = registry.handle(spec.ok_or_else(|| failed("this broker knows no such shard"))?);
    let actor = registry.open(&handle, shard).await.map_err(failed)?;
    let confirmed = actor.leadership().confirm().await;
    confirmed.map_err(|failure| failed(failure.message))?;
    Ok((handle, shard, actor))
}

fn failed(error: impl std::fmt::Display) -> CopyFailed {
    CopyFailed(error.to_string())
}
