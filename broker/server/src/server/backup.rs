//! Copies every log of a running broker.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use felix_journal::{data_dir, durable};
use felix_meta::backup::{BackupId, NOTING, RENEW_MS, ShardEnd, Step, Turn, confirmed};
use felix_meta::http::{ShardCopied, ShardsCopied};
use felix_meta::{Catalogue, ResourceId};
use felix_model::{Incarnation, Remedy, ShardIndex};

use super::backup_ends::{settle, take};
use super::follow::{cache_spec, stream_spec};
use super::shard_copy::{CopyFailed, copy_shard, failed, load_history};
use crate::config::Config;
use crate::logs::log::Store;
use crate::logs::registry::spec::Spec;
use crate::operations::shared::BrokerContext;

/// The number of attempts at a backup, and the pause between them. The pause lets open transactions
/// finish.
const ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Why a backup failed. Any files that it wrote are unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupRefused {
    #[error(
        "this broker is part of a cluster and leads only some shards; {}",
        Remedy::BackUpCluster
    )]
    Clustered,
    #[error("this node keeps history in an object store; back it up with this release's felixctl")]
    HistoryInUse,
    #[error("shard {shard} of {resource} cannot be copied: {source}")]
    Copy {
        resource: ResourceId,
        shard: ShardIndex,
        source: CopyFailed,
    },
    #[error("cannot record where the logs end: {0}; try again")]
    NotNoted(#[from] CopyFailed),
    #[error("{0}")]
    Directory(String),
    #[error("the copy was interrupted")]
    Interrupted,
}

impl BackupRefused {
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Clustered => "clustered",
            Self::HistoryInUse => "history_in_use",
            Self::Copy { source, .. } if source.is_store_outage => "store_unavailable",
            Self::Copy { source, .. } if source.is_history_missing => "history_missing",
            Self::Copy { .. } | Self::NotNoted(_) => "copy_failed",
            Self::Directory(_) => "bad_directory",
            Self::Interrupted => "interrupted",
        }
    }

    fn may_pass(&self) -> bool {
        matches!(self, Self::NotNoted(_))
            || matches!(self, Self::Copy { source, .. } if source.must_start_over())
    }
}

/// Copies a consistent prefix of every log into the directory `to`, which must be empty or absent. A record that was
/// acknowledged before the call is in the copy. A shard that cannot be opened fails the backup. A node with a history
/// store is copied only if the caller `copies_history`.
pub(crate) async fn write(
    shared: &Arc<BrokerContext>,
    to: PathBuf,
    copies_history: bool,
) -> Result<ShardsCopied, BackupRefused> {
    if !shared.shards.cluster().has_one_broker() {
        return Err(BackupRefused::Clustered);
    }
    let mut attempts = 0;
    let (shards, history, needs_new_format) = loop {
        let history = shared.names.catalogue().history_store().cloned();
        if history.is_some() && !copies_history {
            return Err(BackupRefused::HistoryInUse);
        }
        let target = to.clone();
        on_disk(shared, move |store| prepare(store, &target)).await?;
        let backup = BackupId(getrandom::u64().map_err(|_| BackupRefused::Interrupted)?);
        let used = take(shared, backup, Step::FindTransactions).await?;
        let is_simple = used.is_empty() && history.is_none();
        let copied = if is_simple {
            copy_in_order(shared, &to).await
        } else {
            copy_at_one_moment(shared, backup, &to).await
        };
        attempts += 1;
        match copied {
            Err(refused) if refused.may_pass() && attempts < ATTEMPTS => {
                tracing::warn!(%refused, "restarting the backup");
                let target = to.clone();
                let clear =
                    move |store: &Store| durable::remove_contents(store.disk.as_ref(), &target);
                on_disk(shared, move |store| clear(store).map_err(directory)).await?;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            copied => break (copied?, history, !is_simple),
        }
    };
    Ok(ShardsCopied {
        version: 1,
        node_id: shared.config.node_id.clone(),
        directory: to,
        shards,
        needs_new_format,
        history: history.as_deref().cloned(),
    })
}

/// Creates the backup's directory, and writes the identity file that a broker needs to start from it.
fn prepare(store: &Store, to: &Path) -> Result<(), BackupRefused> {
    let disk = store.disk.as_ref();
    if disk.list(to).is_ok_and(|entries| !entries.is_empty()) {
        return Err(directory(format!("{} is not empty", to.display())));
    }
    durable::create_dirs(disk, to).map_err(directory)?;
    data_dir::copy_identity(disk, &store.root, to).map_err(directory)
}

/// Copies each shard up to its current end. Copying `_transactions` fails if the backup might hold
/// only part of a transaction.
async fn copy_in_order(
    shared: &BrokerContext,
    to: &Path,
) -> Result<Vec<ShardCopied>, BackupRefused> {
    let mut copies = Vec::new();
    // List the shards again before each stage. Otherwise a copied Kafka position could point into a
    // new log that the backup lacks.
    for turn in Turn::ALL {
        for shard in list(shared, to).await? {
            if Turn::of(&shard.resource) == turn {
                copies.extend(copy(shared, shard, None, to).await?);
            }
        }
    }
    Ok(copies)
}

/// Pauses the transaction coordinators and records the end offsets of all shards. Then copies each
/// shard up to its recorded end.
async fn copy_at_one_moment(
    shared: &Arc<BrokerContext>,
    backup: BackupId,
    to: &Path,
) -> Result<Vec<ShardCopied>, BackupRefused> {
    let copying = async {
        let mut copies = Vec::new();
        for (shard, end) in note_ends(shared, backup, to).await? {
            copies.extend(copy(shared, shard, Some(end), to).await?);
        }
        Ok::<_, BackupRefused>(copies)
    };
    let mut copying = Box::pin(copying);
    let copied = loop {
        match tokio::time::timeout(Duration::from_millis(RENEW_MS), &mut copying).await {
            Ok(copied) => break copied,
            // Ignore a failure to renew the hold on compaction and retention. Each shard's copy checks for itself
            // whether the hold has ended.
            Err(_) => drop(take(shared, backup, Step::Renew).await),
        }
    };
    take(shared, backup, Step::Release).await?;
    copied
}

async fn note_ends(
    shared: &Arc<BrokerContext>,
    backup: BackupId,
    to: &Path,
) -> Result<Vec<(ListedShard, ShardEnd)>, BackupRefused> {
    // Open every shard first, because only the ends of open shards are recorded.
    for listed in list(shared, to).await? {
        let opened = match Box::pin(load_history(shared, &listed.resource, listed.shard)).await {
            Ok(()) => settle(shared, backup, &listed.resource, listed.shard).await,
            Err(source) => Err(source),
        };
        match opened {
            Err(source) if listed.exists(shared) => return Err(listed.refused(source)),
            Ok(_) | Err(_) => {}
        }
    }
    take(shared, backup, Step::Hold).await?;
    let mut noted = Vec::new();
    for step in NOTING {
        noted.extend(take(shared, backup, step).await?);
    }
    let listed = list(shared, to).await?;
    let mut ends = confirmed(noted, &take(shared, backup, Step::Confirm).await?);
    let with_end = |it: ListedShard| {
        let end = ends.remove(&(it.resource.clone(), it.incarnation, it.shard));
        let missing = || {
            failed(format!(
                "shard {} of {} was not ready",
                it.shard, it.resource
            ))
        };
        let end = end.ok_or_else(missing)?;
        Ok((it, end))
    };
    listed.into_iter().map(with_end).collect()
}

/// A durable shard that is on disk and in the catalogue.
struct ListedShard {
    resource: ResourceId,
    incarnation: Incarnation,
    shard: ShardIndex,
    /// The directory of its data log in the backup.
    target: PathBuf,
}

impl ListedShard {
    fn exists(&self, shared: &BrokerContext) -> bool {
        let catalogue = shared.names.catalogue();
        let config = &shared.config;
        let current = match &self.resource {
            ResourceId::Stream(id) => {
                stream_spec(&catalogue, id, config).map(|it| it.incarnation())
            }
            ResourceId::Cache(id) => cache_spec(&catalogue, id, config).map(|it| it.incarnation()),
        };
        current == Some(self.incarnation)
    }

    fn refused(self, source: CopyFailed) -> BackupRefused {
        BackupRefused::Copy {
            resource: self.resource,
            shard: self.shard,
            source,
        }
    }
}

async fn list(shared: &BrokerContext, to: &Path) -> Result<Vec<ListedShard>, BackupRefused> {
    let mut listed = list_kind(shared, stream_spec, to).await?;
    listed.extend(list_kind(shared, cache_spec, to).await?);
    Ok(listed)
}

/// Lists the shards of one kind. `find` looks a name up.
async fn list_kind<S: Spec>(
    shared: &BrokerContext,
    find: fn(&Catalogue, &S::Id, &Config) -> Option<S>,
    to: &Path,
) -> Result<Vec<ListedShard>, BackupRefused> {
    let logs = on_disk(shared, |store| S::on_disk(store).map_err(directory)).await?;
    let catalogue = shared.names.catalogue();
    let listed = logs.into_iter().filter_map(|log| {
        let spec = find(&catalogue, &log.id, &shared.config)?;
        (spec.incarnation() == log.incarnation && spec.sync().is_some()).then(|| ListedShard {
            resource: spec.resource(),
            incarnation: log.incarnation,
            shard: log.shard,
            target: spec.directory(to, log.shard),
        })
    });
    Ok(listed.collect())
}

async fn copy(
    shared: &BrokerContext,
    listed: ListedShard,
    end: Option<ShardEnd>,
    to: &Path,
) -> Result<Option<ShardCopied>, BackupRefused> {
    if !listed.exists(shared) {
        return Ok(None);
    }
    match copy_shard(shared, &listed.resource, listed.shard, end, to.to_owned()).await {
        Ok(copied) => Ok(copied),
        Err(source) if listed.exists(shared) => Err(listed.refused(source)),
        // The stream or cache was deleted during the copy, so the backup's catalogue will not have it either.
        Err(_) => {
            on_disk(shared, move |store| {
                let shard = listed.target.parent().unwrap_or(&listed.target);
                durable::remove_tree(store.disk.as_ref(), shard).map_err(directory)
            })
            .await?;
            Ok(None)
        }
    }
}

/// Runs blocking work on the data directory.
async fn on_disk<T: Send + 'static>(
    shared: &BrokerContext,
    work: impl FnOnce(&Store) -> Result<T, BackupRefused> + Send + 'static,
) -> Result<T, BackupRefused> {
    let store = Arc::clone(&shared.shards.store);
    tokio::task::spawn_blocking(move || work(&store))
        .await
        .map_err(|_| BackupRefused::Interrupted)?
}

fn directory(error: impl Display) -> BackupRefused {
    BackupRefused::Directory(error.to_string())
}
