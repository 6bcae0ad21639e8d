//! Picks one stream or cache out of a cluster's backup.

use std::fs::File;

use felix_meta::{Catalogue, ResourceId, ResourceRecord};
use felix_model::ShardIndex;

use crate::expiry::Expiries;
use crate::read::check_part;
use crate::restore::shard_of;
use crate::{Backup, Expiry, Failure, Kind, Part, Phase, Scratch};

/// One stream or cache of a backup.
#[derive(Debug)]
pub struct Selection<'a> {
    backup: &'a Backup,
    catalogue: Catalogue,
    /// Its name and settings when the backup was taken.
    pub record: ResourceRecord,
    /// Its shards. One that was added during the backup is missing, and is restored empty.
    pub shards: Vec<ShardArchive<'a>>,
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
        let shards = self.manifest.parts.iter().filter_map(|part| {
            let (_, index) = shard_of(part).filter(|(holder, _)| holder == resource)?;
            let index = ShardIndex(index.try_into().ok()?);
            Some(ShardArchive { index, part })
        });
        let shards: Vec<_> = shards.collect();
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
        })
    }
}

impl Selection<'_> {
    /// The size of its archives.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let sizes = self.shards.iter().map(|shard| shard.part.bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// Checks every batch, and predicts what retention by age will remove.
    ///
    /// # Errors
    /// [`Failure::Damaged`], or the store fails.
    pub async fn check(&self) -> Result<Vec<Expiry>, Failure> {
        let Backup { parts, manifest } = self.backup;
        let scratch = Scratch::in_temp_dir()?;
        let mut expiries = Expiries::new(&self.catalogue);
        parts.begin(Phase::Reading {
            bytes: self.bytes(),
        });
        for ShardArchive { part, .. } in &self.shards {
            let unpacked =
                check_part(parts, part, manifest.format, Kind::Cluster, scratch.path()).await?;
            expiries.count(unpacked.directory.path())?;
        }
        parts.end();
        Ok(expiries.finish())
    }

    /// Reads each archive into a nameless temporary file, compares its checksum, and passes it to `each`.
    ///
    /// # Errors
    /// [`Failure::Damaged`], the store fails, or `each` does.
    pub async fn for_each_archive(
        &self,
        mut each: impl AsyncFnMut(ShardIndex, File) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Backup { parts, manifest } = self.backup;
        let advice = "a restore needs room there for its largest shard; TMPDIR chooses the temporary directory";
        parts.begin(Phase::Reading {
            bytes: self.bytes(),
        });
        for ShardArchive { index, part } in &self.shards {
            let mut file = tempfile::tempfile()?;
            let read = Box::pin(parts.read(part, manifest.format, &mut file)).await;
            read.map_err(|failure| failure.on_full_disk(&std::env::temp_dir(), advice))?;
            each(*index, file).await?;
        }
        parts.end();
        Ok(())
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
