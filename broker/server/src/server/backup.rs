//! Copies every log of a running broker.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::DiskError;
use felix_journal::backup::CopyRefused;
use felix_journal::data_dir::group_log_beside;
use felix_model::{Incarnation, ShardIndex};
use serde::Serialize;

use crate::logs::cache::CacheSpec;
use crate::logs::log::{Log, Store};
use crate::logs::registry::Served;
use crate::logs::spec::{OpenShard, Spec as _};
use crate::logs::stream::StreamSpec;
use crate::logs::stream::marker::Marker;
use crate::operations::shared::Shared;

/// The file in which the journal keeps whose data a directory is.
const IDENTITY: &str = "identity.json";

/// What a backup holds.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    version: u32,
    node_id: String,
    directory: PathBuf,
    shards: Vec<Copied>,
}

#[derive(Debug, Serialize)]
pub(super) struct Copied {
    stream: String,
    incarnation: u64,
    shard: u32,
    start: u64,
    /// The first offset that is not in the copy.
    end: u64,
    pub(super) bytes: u64,
}

/// Why there is no backup. What was written of it is of no use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupRefused {
    #[error("this broker has no data directory: there is nothing to copy")]
    NoStore,
    #[error(
        "this broker is part of a cluster and leads only some shards; use `felixctl cluster backup`"
    )]
    Clustered,
    #[error("shard {shard} of {stream}: {source}")]
    Copy {
        stream: String,
        shard: u32,
        source: CopyRefused,
    },
    #[error("shard {shard} of {stream} cannot be flushed: {reason}")]
    Flush {
        stream: String,
        shard: u32,
        reason: String,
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
            Self::Copy { .. } | Self::Flush { .. } => "copy_failed",
            Self::Directory(_) => "bad_directory",
            Self::Interrupted => "interrupted",
        }
    }
}

/// Copies a consistent prefix of every log below `to`, which must be empty or absent. A record that was
/// acknowledged before the call is in the copy.
pub(crate) async fn write(shared: &Arc<Shared>, to: PathBuf) -> Result<Report, BackupRefused> {
    if shared.shards.cluster().is_some() {
        return Err(BackupRefused::Clustered);
    }
    let shared = Arc::clone(shared);
    // Every log on disk is copied, also of streams that nobody has used since the start.
    shared.verify_shards().await;
    tokio::task::spawn_blocking(move || copy(&shared, to))
        .await
        .map_err(|_| BackupRefused::Interrupted)?
}

fn copy(shared: &Shared, to: PathBuf) -> Result<Report, BackupRefused> {
    let store = shared.shards.store.as_ref().ok_or(BackupRefused::NoStore)?;
    let directory = |error: &dyn std::fmt::Display| BackupRefused::Directory(error.to_string());
    if store
        .disk
        .list(&to)
        .is_ok_and(|entries| !entries.is_empty())
    {
        return Err(BackupRefused::Directory(format!(
            "{} is not empty",
            to.display()
        )));
    }
    felix_journal::durable::create_dirs(store.disk.as_ref(), &to).map_err(|e| directory(&e))?;
    let mut shards = Vec::new();
    for shard in shared.shards.open_shards() {
        shards.extend(copy_stream(store, &shard, &to)?);
    }
    for shard in shared.caches.open_shards() {
        shards.extend(copy_cache(&shard, &to)?);
    }
    // A copy that says whose it is can be started from.
    let identity = felix_journal::durable::read(store.disk.as_ref(), &store.root.join(IDENTITY))
        .map_err(|e| directory(&e))?;
    if let Some(identity) = identity {
        felix_journal::durable::replace(store.disk.as_ref(), &to.join(IDENTITY), &identity)
            .map_err(|e| directory(&e))?;
    }
    Ok(Report {
        version: 1,
        node_id: shared.config.node_id.clone(),
        directory: to,
        shards,
    })
}

/// Copies a shard of a stream, with its groups, below `to`. `None` for a shard in memory. Blocking.
pub(super) fn copy_stream(
    store: &Store,
    (handle, shard, actor): &Served<StreamSpec>,
    to: &Path,
) -> Result<Option<Copied>, BackupRefused> {
    let (spec, Some(log)) = (handle.spec(), actor.log()) else {
        return Ok(None);
    };
    let copy = |log: &Log, target: &Path| {
        copy_log(log, spec.id.to_string(), spec.incarnation, *shard, target)
    };
    let (origin, target) = (
        spec.directory(&store.root, *shard),
        spec.directory(to, *shard),
    );
    // Before the stream's own log, so that no group in the copy has finished what the copy does not hold.
    if let Some(groups) = actor.groups() {
        copy(&groups.group_log(), &group_log_beside(&target))?;
    }
    let copied = copy(&log, &target)?;
    let directory = |error: DiskError| BackupRefused::Directory(error.to_string());
    for marker in Marker::ALL {
        if marker.is_at(store, &origin) {
            felix_journal::durable::create(store.disk.as_ref(), &marker.path(&target))
                .map_err(directory)?;
        }
    }
    crate::logs::stream::log_start::copy_start(store.disk.as_ref(), &origin, &target)
        .map_err(directory)?;
    Ok(Some(copied))
}

/// Copies a shard of a cache below `to`. Its index is rebuilt at the first start. Blocking.
pub(super) fn copy_cache(
    (handle, shard, actor): &Served<CacheSpec>,
    to: &Path,
) -> Result<Option<Copied>, BackupRefused> {
    let spec = handle.spec();
    let (name, target) = (format!("cache {}", spec.id), spec.directory(to, *shard));
    let copy = |log| copy_log(&log, name, spec.incarnation, *shard, &target);
    actor.log().map(copy).transpose()
}

fn copy_log(
    log: &Log,
    stream: String,
    incarnation: Incarnation,
    ShardIndex(shard): ShardIndex,
    target: &Path,
) -> Result<Copied, BackupRefused> {
    let until = log.flush().map_err(|error| BackupRefused::Flush {
        stream: stream.clone(),
        shard,
        reason: error.to_string(),
    })?;
    let copied = log
        .copy_to(target, until)
        .map_err(|source| BackupRefused::Copy {
            stream: stream.clone(),
            shard,
            source,
        })?;
    Ok(Copied {
        stream,
        incarnation: incarnation.0,
        shard,
        start: copied.start.0,
        end: copied.end.0,
        bytes: copied.bytes,
    })
}
