//! Copies single shards that this broker leads, for the backup of a cluster.

use std::path::PathBuf;
use std::sync::Arc;

use felix_meta::ResourceId;
use felix_model::{ShardIndex, StreamId};

use super::backup::{copy_cache, copy_stream};
use super::follow::{cache_spec, stream_spec};
use crate::logs::cluster::Role;
use crate::logs::registry::{Registry, Served};
use crate::logs::spec::{OpenShard, Spec};
use crate::operations::shared::Shared;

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
        let (shared, catalogue) = (&self.0, self.0.names.catalogue());
        let copying = match resource {
            ResourceId::Stream(id) => {
                let served = lead(&shared.shards, stream_spec(&catalogue, id), shard).await?;
                let (handle, _, actor) = &served;
                // A new leader may still be fetching the log of the groups.
                let replicated = actor.log().is_some_and(|log| log.role() != Role::Alone);
                if (replicated || actor.owes_groups()) && *id != StreamId::kafka_groups() {
                    let opening = shared.shards.open_groups(handle, shard);
                    opening.await.map_err(failed)?;
                }
                let store = shared.shards.store.clone();
                let store = store.ok_or_else(|| failed("this broker has no data directory"))?;
                tokio::task::spawn_blocking(move || copy_stream(&store, &served, &to))
            }
            ResourceId::Cache(id) => {
                let served = lead(&shared.caches, cache_spec(&catalogue, id), shard).await?;
                tokio::task::spawn_blocking(move || copy_cache(&served, &to))
            }
        };
        let copied = copying.await.map_err(failed)?.map_err(failed)?;
        Ok(copied.map_or(0, |copied| copied.bytes))
    }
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
    if let Some(log) = actor.log() {
        log.confirm_leadership().await.map_err(failed)?;
    }
    Ok((handle, shard, actor))
}

fn failed(error: impl std::fmt::Display) -> CopyFailed {
    CopyFailed(error.to_string())
}
