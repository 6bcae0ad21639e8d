//! Picks one stream or cache out of a cluster's backup.

use std::fs::File;

use bytes::Bytes;
use felix_meta::backup::{HistoryList, HistoryObject};
use felix_meta::{Catalogue, ResourceId, ResourceRecord};
use felix_model::{Offset, ShardIndex, StreamId};
use felix_store::stream_prefix;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::expiry::Expiries;
use crate::history::OBJECTS_AT_ONCE;
use crate::read::check_part;
use crate::restore::shard_of;
use crate::{Backup, Expiry, Failure, Kind, Part, Phase, Scratch, archive};

/// One stream or cache of a backup.
#[derive(Debug)]
pub struct Selection<'a> {
    backup: &'a Backup,
    catalogue: Catalogue,
    /// Its name and settings when the backup was taken.
    pub record: ResourceRecord,
    /// Its shards. One that was added during the backup is missing, and is restored empty.
    pub shards: Vec<ShardArchive<'a>>,
    /// For a stream, the shards of `_groups`, which hold the positions of its Kafka groups among all others.
    pub groups: Vec<ShardArchive<'a>>,
}

/// The archive of one shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardArchive<'a> {
    /// The shard.
    pub index: ShardIndex,
    part: &'a Part,
}

impl Backup {
    /// Finds a stream or cache, and its shards.
    ///
    /// # Errors
    /// The backup is not a cluster's, is damaged, or lacks the stream or cache.
    pub async fn select(&self, resource: &ResourceId) -> Result<Selection<'_>, Failure> {
        self.must_be(Kind::Cluster)?;
        let catalogue = self.catalogue().await?;
        let record = catalogue.record(resource).filter(|it| !it.is_restoring());
        let record = record.ok_or_else(|| missing(&catalogue, resource))?;
        let shards = self.shards_of(resource);
        if shards.is_empty() && catalogue.is_durable(resource) {
            return Err(Failure::NotFound(format!(
                "the backup has no data of {resource}, which was created while it ran; use a later backup"
            )));
        }
        Ok(Selection {
            backup: self,
            catalogue,
            record,
            shards,
            groups: match resource {
                ResourceId::Stream(_) => {
                    self.shards_of(&ResourceId::Stream(StreamId::kafka_groups()))
                }
                ResourceId::Cache(_) => Vec::new(),
            },
        })
    }

    fn shards_of(&self, resource: &ResourceId) -> Vec<ShardArchive<'_>> {
        let shards = self.manifest.parts.iter().filter_map(|part| {
            let (_, index) = shard_of(part).filter(|(holder, _)| holder == resource)?;
            let index = ShardIndex(index.try_into().ok()?);
            Some(ShardArchive { index, part })
        });
        shards.collect()
    }
}

impl Selection<'_> {
    /// The size of its archives.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let sizes = self.shards.iter().map(|shard| shard.part.bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// The size of its largest shard, with an equal part of its history.
    #[must_use]
    pub fn shard_bytes_max(&self) -> u64 {
        let largest = self.shards.iter().map(|shard| shard.part.bytes).max();
        let history = self.history_bytes().checked_div(self.shards.len() as u64);
        largest.unwrap_or(0).saturating_add(history.unwrap_or(0))
    }

    /// The size of the history that the backup has of it.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        let ResourceId::Stream(id) = self.record.id() else {
            return 0;
        };
        let prefix = stream_prefix(&id, self.record.incarnation()) + "/";
        let objects = self
            .backup
            .manifest
            .history
            .iter()
            .flat_map(|it| &it.objects);
        let own = objects.filter(|(name, _)| name.starts_with(&prefix));
        let sizes = own.filter_map(|(_, part)| Some(part.as_ref()?.bytes));
        sizes.fold(0, u64::saturating_add)
    }

    /// Checks every batch and that its history can be read, and predicts what retention by age will remove.
    ///
    /// # Errors
    /// [`Failure::Damaged`], [`Failure::HistoryLost`], or the store fails.
    pub async fn check(&self, accept_loss: bool) -> Result<Vec<Expiry>, Failure> {
        let Backup { parts, manifest } = self.backup;
        let scratch = Scratch::in_temp_dir()?;
        let mut expiries = Expiries::new(&self.catalogue);
        self.begin_reading();
        for ShardArchive { part, .. } in &self.shards {
            let unpacked =
                check_part(parts, part, manifest.format, Kind::Cluster, scratch.path()).await?;
            expiries.count(unpacked.directory.path())?;
            for file in &unpacked.lists {
                let name_key = async |name: &str, object: Bytes| {
                    parts.name_history_key(name, &object);
                    Ok(())
                };
                self.read_history(&file.list, accept_loss, name_key).await?;
            }
        }
        self.end_reading();
        Ok(expiries.finish())
    }

    /// Reads an archive into a nameless temporary file, and compares its checksum.
    ///
    /// # Errors
    /// [`Failure::Damaged`], or the store fails.
    pub async fn read(&self, archive: &ShardArchive<'_>) -> Result<File, Failure> {
        let Backup { parts, manifest } = self.backup;
        let advice = "a restore needs room there for its largest shard; TMPDIR chooses the temporary directory";
        let mut file = tempfile::tempfile()?;
        let read = Box::pin(parts.read(archive.part, manifest.format, &mut file)).await;
        read.map_err(|failure| failure.on_full_disk(&std::env::temp_dir(), advice))?;
        Ok(file)
    }

    /// Passes each object of history that a shard's archive needs to `each`, with its name. If pieces are lost and
    /// `accept_loss` is set, returns the offset at which the shard must start.
    ///
    /// # Errors
    /// [`Failure::HistoryLost`], [`Failure::Damaged`], the store fails, or `each` does.
    pub async fn for_each_history_object(
        &self,
        archive: &File,
        accept_loss: bool,
        each: impl AsyncFn(&str, Bytes) -> Result<(), Failure>,
    ) -> Result<Option<Offset>, Failure> {
        let Some(list) = archive::find_list(archive)? else {
            return Ok(None);
        };
        self.read_history(&list, accept_loss, each).await
    }

    async fn read_history(
        &self,
        list: &HistoryList,
        accept_loss: bool,
        each: impl AsyncFn(&str, Bytes) -> Result<(), Failure>,
    ) -> Result<Option<Offset>, Failure> {
        let backup = self.backup;
        let history = backup.manifest.history.as_ref();
        let history =
            history.ok_or_else(|| Failure::Damaged("the backup lacks its history".into()))?;
        let copy = async |object| -> Result<Option<&HistoryObject>, Failure> {
            match backup.read_history(history, object).await? {
                Some(bytes) => each(&object.name, bytes).await.map(|()| None),
                None => Ok(Some(object)),
            }
        };
        let copies = stream::iter(&list.objects).map(|object| Box::pin(copy(object)));
        let lost: Vec<_> = copies.buffered(OBJECTS_AT_ONCE).try_collect().await?;
        let lost = Vec::from_iter(lost.into_iter().flatten());
        backup.skip_lost(history, list, &lost, accept_loss).await
    }

    /// Starts to report the progress of reading the archives and their history.
    pub fn begin_reading(&self) {
        self.backup.parts.begin(Phase::Reading {
            bytes: self.bytes().saturating_add(self.history_bytes()),
        });
    }

    /// Ends that report.
    pub fn end_reading(&self) {
        self.backup.parts.end();
    }
}

fn missing(catalogue: &Catalogue, resource: &ResourceId) -> Failure {
    let [_, tenant, namespace, name] = resource.parts();
    let close = match resource {
        ResourceId::Stream(_) => catalogue.close_streams(tenant, namespace, name, |it| it != name),
        ResourceId::Cache(_) => catalogue.close_caches(tenant, namespace, name, |it| it != name),
    };
    Failure::NotFound(match close.first() {
        Some(close) => format!("the backup has no {resource}; did you mean `{close}`?"),
        None => format!(
            "the backup has no {resource}; check --tenant and --namespace, or use another backup"
        ),
    })
}
