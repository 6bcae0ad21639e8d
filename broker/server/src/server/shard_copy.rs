//! Copies one shard that this broker leads, for a backup.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::backup::Copied;
use felix_journal::data_dir::group_log_beside;
use felix_journal::{backup, durable};
use felix_meta::ResourceId;
use felix_meta::backup::{HISTORY_LIST, HistoryList, HistoryObject, LogEnd, ShardEnd};
use felix_model::{CacheId, Offset, ShardIndex, StreamId};

use super::backup_ends::is_used;
use super::follow::{cache_spec, stream_spec};
use crate::logs::cache::CacheSpec;
use crate::logs::cluster::Role;
use crate::logs::log::{Log, Store};
use crate::logs::readers::position::cut_below;
use crate::logs::registry::spec::Spec;
use crate::logs::registry::{OpenShard, Registry};
use crate::logs::stream::StreamSpec;
use crate::logs::stream::marker;
use crate::logs::stream::retention::log_start::{copy_earlier_start, copy_start};
use crate::logs::transactions::upkeep::fence_in_copy;
use crate::operations::shared::BrokerContext;

/// Why a shard was not copied. Its leader may have changed, so look it up before trying again.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CopyFailed {
    message: String,
    must_start_over: bool,
    /// Whether the history store has lost a manifest or a section that the copy needs.
    pub(super) is_history_missing: bool,
}

impl CopyFailed {
    /// Whether the whole backup must start over. That is the case if a new copy of this shard could
    /// not be consistent with the shards already copied.
    #[must_use]
    pub fn must_start_over(&self) -> bool {
        self.must_start_over
    }
}

/// Copies shards of a running broker.
#[derive(Clone, Debug)]
pub struct ShardCopier(pub(super) Arc<BrokerContext>);

impl super::Running {
    /// Copies this broker's shards while it serves them.
    #[must_use]
    pub fn copier(&self) -> ShardCopier {
        ShardCopier(Arc::clone(&self.shared))
    }
}

/// Copies a shard into the directory `to`, up to the `noted` end if there is one, or else its
/// current end. Returns `None` for an in-memory shard, or if the stream or cache was recreated
/// after its end was recorded.
pub(super) async fn copy_shard(
    shared: &BrokerContext,
    resource: &ResourceId,
    shard: ShardIndex,
    noted: Option<ShardEnd>,
    to: PathBuf,
) -> Result<Option<Copied>, CopyFailed> {
    let job = Job {
        store: Arc::clone(&shared.shards.store),
        shard,
        noted,
        to,
    };
    let copying = match resource {
        ResourceId::Stream(id) => {
            let (served, groups) = open_stream(shared, id, shard).await?;
            let spec = served.handle.spec();
            let log = served.actor.log();
            let Some(log) = job.wanted(&*spec, log)? else {
                return Ok(None);
            };
            tokio::task::spawn_blocking(move || {
                let copied = job.copy_stream(&spec, &log, groups.as_ref())?;
                if served.actor.history_record().is_some() {
                    job.list_history(&served, &copied)?;
                }
                // The `_transactions` shards are copied last. If no transaction has used them by
                // then, the copies of the other shards cannot contain part of a transaction.
                if job.noted.is_none() && spec.id == StreamId::transactions() && is_used(&served) {
                    return Err(start_over(
                        "transactions are in use; back up with this release's felix-backup, which supports them",
                    ));
                }
                Ok(copied)
            })
        }
        ResourceId::Cache(id) => {
            let OpenShard { handle, actor, .. } = open_cache(shared, id, shard).await?;
            let spec = handle.spec();
            let Some(log) = job.wanted(&*spec, actor.log())? else {
                return Ok(None);
            };
            // Copy only the log. The cache's index is rebuilt when a broker first starts from the copy.
            tokio::task::spawn_blocking(move || job.copy_data(&*spec, &log))
        }
    };
    copying.await.map_err(failed)?.map(Some)
}

/// A job that copies one shard. Its methods block.
struct Job {
    store: Arc<Store>,
    shard: ShardIndex,
    noted: Option<ShardEnd>,
    to: PathBuf,
}

impl Job {
    /// The log to copy. `None` if the stream or cache was recreated after its end was recorded.
    fn wanted(&self, spec: &impl Spec, log: Option<Log>) -> Result<Option<Log>, CopyFailed> {
        let noted = self.noted.as_ref();
        match noted.map(|noted| spec.incarnation().cmp(&noted.incarnation)) {
            None | Some(Ordering::Equal) => Ok(log),
            Some(Ordering::Greater) => Ok(None),
            Some(Ordering::Less) => Err(failed("this broker's catalogue is out of date")),
        }
    }

    /// Copies a shard of a stream, with its groups.
    fn copy_stream(
        &self,
        spec: &StreamSpec,
        log: &Log,
        groups: Option<&Log>,
    ) -> Result<Copied, CopyFailed> {
        let store = &*self.store;
        let disk = self.store.disk.as_ref();
        let origin = spec.directory(&store.root, self.shard);
        let target = spec.directory(&self.to, self.shard);
        // Copy the groups' positions before the records, so that no position points past the copied records.
        durable::create_dirs(disk, &target).map_err(failed)?;
        match &self.noted {
            Some(noted) => copy_earlier_start(disk, &origin, &target, noted.start),
            None => copy_start(disk, &origin, &target),
        }
        .map_err(failed)?;
        if let Some(groups) = groups {
            let to = group_log_beside(&target);
            if let Some(noted) = &self.noted {
                let copy = |end| self.copy_noted(groups, noted, end, &to);
                noted.groups.map(copy).transpose()?;
            } else {
                self.copy_current(groups, &to)?;
            }
        }
        let copied = self.copy_data(spec, log)?;
        // Copy the marker of commits last. It is written before them, so the copy gets it if its records need it.
        if marker::exists(store, &origin) {
            durable::create(disk, &marker::path(&target)).map_err(failed)?;
        }
        Ok(copied)
    }

    /// Lists, beside a copied log, the objects of the manifest that the copy names.
    fn list_history(
        &self,
        served: &OpenShard<StreamSpec>,
        copied: &Copied,
    ) -> Result<(), CopyFailed> {
        // Only a backup that noted its ends keeps the leader from deleting those objects.
        let why = "history is in use; back up with this release's felix-backup, which supports it";
        let noted = self.noted.as_ref().ok_or_else(|| start_over(why))?;
        let listing = served.actor.history_objects(copied.start..copied.end);
        let found = tokio::runtime::Handle::current().block_on(listing);
        let found = found.map_err(|failure| match failure.reason() {
            // The hold has ended, and the record that names the manifest is gone.
            Some("history_damaged") => start_over(&failure.message),
            // If the hold has ended, a newer round may have replaced the object.
            Some("history_missing") => CopyFailed {
                is_history_missing: true,
                ..start_over(&failure.message)
            },
            _ => failed(failure.message),
        });
        let Some(found) = found? else {
            return Ok(());
        };
        let indexes = std::iter::once(found.manifest).chain(found.sections);
        let pieces = found.pieces.into_iter().map(|piece| {
            let remote_end = Some(piece.offsets.end).filter(|end| *end <= copied.start);
            (piece.name, remote_end)
        });
        let objects = indexes.map(|name| (name, None)).chain(pieces);
        let objects = objects.map(|(name, remote_end)| HistoryObject { name, remote_end });
        let list = HistoryList {
            start: noted.start,
            objects: objects.collect(),
        };
        let log = served.handle.spec().directory(&self.to, self.shard);
        let text = serde_json::to_vec(&list).map_err(failed)?;
        durable::replace(
            self.store.disk.as_ref(),
            &log.with_file_name(HISTORY_LIST),
            &text,
        )
        .map_err(failed)
    }

    fn copy_data<S: Spec>(&self, spec: &S, log: &Log) -> Result<Copied, CopyFailed> {
        let to = spec.directory(&self.to, self.shard);
        let copied = match &self.noted {
            None => self.copy_current(log, &to)?,
            Some(noted) if noted.resource == ResourceId::Stream(StreamId::transactions()) => {
                let copied = self.copy_noted(log, noted, noted.data, &to)?;
                fence_in_copy(&self.store.disk, &to, noted.generation, copied).map_err(failed)?
            }
            Some(noted) => self.copy_noted(log, noted, noted.data, &to)?,
        };
        if let Role::Leader(generation) = log.role() {
            // No batch shows an idle generation, and the restored log must continue above it.
            backup::raise_generation(self.store.disk.as_ref(), &to, generation).map_err(failed)?;
        }
        Ok(copied)
    }

    fn copy_current(&self, log: &Log, to: &Path) -> Result<Copied, CopyFailed> {
        let disk = self.store.disk.as_ref();
        backup::copy_current(&log.reader(), disk, to, || log.flush()).map_err(failed)
    }

    /// Copies a log up to its recorded end, and then checks that the log has not changed below that
    /// end.
    fn copy_noted(
        &self,
        log: &Log,
        noted: &ShardEnd,
        until: LogEnd,
        to: &Path,
    ) -> Result<Copied, CopyFailed> {
        let reader = log.reader();
        let flushed = log.flush().map_err(failed)?;
        let copied = backup::copy_current(&reader, self.store.disk.as_ref(), to, || Ok(until.end));
        // If another broker led the shard since its end was recorded, that broker may have
        // compacted the log despite the backup.
        let is_same_or_next = match log.role() {
            Role::Alone => !noted.is_replicated,
            Role::Leader(now) => {
                noted.is_replicated && now.0 <= noted.generation.0.saturating_add(1)
            }
        };
        // A log's first compaction always advances `cleaned_to` if it drops records. A later one
        // may not, if it is interrupted. So if compaction was not paused for the whole backup,
        // accept only a log that was never compacted.
        let was_held = is_same_or_next && self.store.holds.renew(noted.backup);
        let cleaned_to_max = if was_held {
            until.cleaned_to
        } else {
            Offset::ZERO
        };
        if reader.cleaned_to() > cleaned_to_max || reader.start() > until.needed_from {
            return Err(start_over(
                "compaction or retention removed records during the backup (after a restart, a leader change or a full disk); try again",
            ));
        }
        let cut = || cut_below(&reader, noted.generation, until.end).map_err(failed);
        if flushed < until.end || (noted.is_replicated && cut()?.is_some()) {
            return Err(start_over("the shard lost records during the backup"));
        }
        copied.map_err(failed)
    }
}

/// Opens a shard of a stream that this broker leads, and its group log if it may have one.
pub(super) async fn open_stream(
    shared: &BrokerContext,
    id: &StreamId,
    shard: ShardIndex,
) -> Result<(OpenShard<StreamSpec>, Option<Log>), CopyFailed> {
    let spec = stream_spec(&shared.names.catalogue(), id, &shared.config);
    let served = lead(&shared.shards, spec, shard).await?;
    let handle = &served.handle;
    let store = Arc::clone(&shared.shards.store);
    let Some(log) = served.actor.log().filter(|_| !id.is_internal()) else {
        return Ok((served, None));
    };
    // Open the group log if it is on disk or the shard is replicated. A log that is not open may still exist: it may be
    // damaged, or a new leader may still be fetching it.
    let directory = group_log_beside(&handle.spec().directory(&store.root, shard));
    let is_on_disk = store.disk.list(&directory).map_or_else(
        |error| error.kind() != std::io::ErrorKind::NotFound,
        |files| !files.is_empty(),
    );
    let mut groups = None;
    if is_on_disk || log.role() != Role::Alone {
        let opening = shared.shards.open_groups(handle, shard);
        groups = Some(opening.await.map_err(failed)?.own_log());
    }
    Ok((served, groups))
}

/// Opens a shard of a cache that this broker leads.
pub(super) async fn open_cache(
    shared: &BrokerContext,
    id: &CacheId,
    shard: ShardIndex,
) -> Result<OpenShard<CacheSpec>, CopyFailed> {
    let spec = cache_spec(&shared.names.catalogue(), id, &shared.config);
    lead(&shared.caches, spec, shard).await
}

/// Opens a shard, and checks that no other broker has taken it over.
async fn lead<S: Spec>(
    registry: &Arc<Registry<S>>,
    spec: Option<S>,
    shard: ShardIndex,
) -> Result<OpenShard<S>, CopyFailed> {
    let spec = spec.filter(|spec| shard.0 < spec.shards());
    let handle =
        registry.handle(spec.ok_or_else(|| failed("the shard is not in this broker's catalogue"))?);
    let actor = registry.open(&handle, shard).await.map_err(failed)?;
    let confirmed = actor.leadership().confirm().await;
    confirmed.map_err(|failure| failed(failure.message))?;
    Ok(OpenShard {
        handle,
        shard,
        actor,
    })
}

pub(super) fn failed(error: impl std::fmt::Display) -> CopyFailed {
    CopyFailed {
        message: error.to_string(),
        must_start_over: false,
        is_history_missing: false,
    }
}

fn start_over(why: &str) -> CopyFailed {
    CopyFailed {
        must_start_over: true,
        ..failed(why)
    }
}
