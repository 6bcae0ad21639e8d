//! Copies every log of a running broker.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::{data_dir, durable};
use felix_meta::{Catalogue, ResourceId};
use felix_model::{ShardIndex, StreamId};
use serde::Serialize;

use super::follow::{cache_spec, stream_spec};
use super::shard_copy::{Copied, CopyFailed, copy_shard};
use crate::config::Config;
use crate::logs::log::Store;
use crate::logs::spec::Spec;
use crate::operations::shared::Shared;

/// The contents of a backup.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    version: u32,
    node_id: String,
    directory: PathBuf,
    shards: Vec<Copied>,
}

/// Why a backup failed. Any files that it wrote are unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupRefused {
    #[error("this broker has no data directory: there is nothing to copy")]
    NoStore,
    #[error(
        "this broker is part of a cluster and leads only some shards; use `felixctl cluster backup`"
    )]
    Clustered,
    #[error("shard {shard} of {resource} cannot be copied: {source}")]
    Copy {
        resource: ResourceId,
        shard: ShardIndex,
        source: CopyFailed,
    },
    #[error("{0}")]
    Directory(String),
    #[error("the copy was interrupted")]
    Interrupted,
}

impl BackupRefused {
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::NoStore => "no_storage",
            Self::Clustered => "clustered",
            Self::Copy { .. } => "copy_failed",
            Self::Directory(_) => "bad_directory",
            Self::Interrupted => "interrupted",
        }
    }
}

/// Copies a consistent prefix of every log below `to`, which must be empty or absent. A record that was
/// acknowledged before the call is in the copy. A shard that cannot be opened fails the backup.
pub(crate) async fn write(shared: &Arc<Shared>, to: PathBuf) -> Result<Report, BackupRefused> {
    if shared.shards.cluster().is_some() {
        return Err(BackupRefused::Clustered);
    }
    let target = to.clone();
    on_disk(shared, move |store| prepare(store, &target)).await?;
    // Copy Kafka's positions before listing the streams, so that every position lies within a copied log.
    let groups = ResourceId::Stream(StreamId::kafka_groups());
    let mut shards = copy_all(shared, stream_spec, |it| *it == groups, &to).await?;
    shards.extend(copy_all(shared, stream_spec, |it| *it != groups, &to).await?);
    shards.extend(copy_all(shared, cache_spec, |_| true, &to).await?);
    Ok(Report {
        version: 1,
        node_id: shared.config.node_id.clone(),
        directory: to,
        shards,
    })
}

/// Creates the backup's directory, with the identity that lets a broker start from it.
fn prepare(store: &Store, to: &Path) -> Result<(), BackupRefused> {
    let disk = store.disk.as_ref();
    if disk.list(to).is_ok_and(|entries| !entries.is_empty()) {
        return Err(directory(format!("{} is not empty", to.display())));
    }
    durable::create_dirs(disk, to).map_err(directory)?;
    data_dir::copy_identity(disk, &store.root, to).map_err(directory)
}

/// Copies the `wanted` shards of one kind that are on disk and in the catalogue. `find` looks a name up.
async fn copy_all<S: Spec>(
    shared: &Shared,
    find: fn(&Catalogue, &S::Id, &Config) -> Option<S>,
    wanted: impl Fn(&ResourceId) -> bool,
    to: &Path,
) -> Result<Vec<Copied>, BackupRefused> {
    let mut copies = Vec::new();
    for log in on_disk(shared, |store| S::on_disk(store).map_err(directory)).await? {
        let current = || {
            let spec = find(&shared.names.catalogue(), &log.id, &shared.config)?;
            (spec.incarnation() == log.incarnation && spec.sync().is_some()).then_some(spec)
        };
        let Some(spec) = current().filter(|spec| wanted(&spec.resource())) else {
            continue;
        };
        let (resource, shard) = (spec.resource(), log.shard);
        match copy_shard(shared, &resource, shard, to.to_owned()).await {
            Ok(copied) => copies.extend(copied),
            // The stream or cache was deleted during the copy, so the backup's catalogue will not have it either.
            Err(_) if current().is_none() => {
                let partial = spec.directory(to, shard);
                on_disk(shared, move |store| {
                    let shard = partial.parent().unwrap_or(&partial);
                    durable::remove_tree(store.disk.as_ref(), shard).map_err(directory)
                })
                .await?;
            }
            Err(source) => {
                return Err(BackupRefused::Copy {
                    resource,
                    shard,
                    source,
                });
            }
        }
    }
    Ok(copies)
}

/// Runs blocking work on the data directory.
async fn on_disk<T: Send + 'static>(
    shared: &Shared,
    work: impl FnOnce(&Store) -> Result<T, BackupRefused> + Send + 'static,
) -> Result<T, BackupRefused> {
    let store = shared.shards.store.clone().ok_or(BackupRefused::NoStore)?;
    tokio::task::spawn_blocking(move || work(&store))
        .await
        .map_err(|_| BackupRefused::Interrupted)?
}

fn directory(error: impl Display) -> BackupRefused {
    BackupRefused::Directory(error.to_string())
}
