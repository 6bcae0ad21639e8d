//! Rebuilds the catalogue that a backup holds, by replaying the copy of its ledger.

use std::path::Path;
use std::sync::Arc;

use felix_journal::backup::open_copy;
use felix_journal::{Disk, RealDisk};
use felix_meta::{Catalogue, Entry};
use felix_model::Records;
use serde::Deserialize;

use crate::read::unpack_part;
use crate::restore::{CONTROL_PLANE, shard_of};
use crate::{Backup, Failure, Phase, Scratch};

const PAGE_BYTES: usize = 4 << 20;

/// A record of the ledger, without its private keys.
#[derive(Deserialize)]
struct LedgerRecord {
    entry: serde_json::Value,
}

impl Backup {
    /// Reads the catalogue of a cluster's backup.
    pub(crate) async fn catalogue(&self) -> Result<Catalogue, Failure> {
        let mut parts = self.manifest.parts.iter();
        let part = parts.find(|part| shard_of(part).is_none());
        let part = part.ok_or_else(|| Failure::Damaged("the backup has no ledger".into()))?;
        let scratch = Scratch::in_temp_dir()?;
        self.parts.begin(Phase::Reading { bytes: part.bytes });
        let unpacked = unpack_part(&self.parts, part, self.manifest.format, scratch.path()).await;
        self.parts.end();
        replay(unpacked?.directory.path()).map_err(|why| part.damaged(&why))
    }
}

/// Replays the ledger below `root`, which is laid out as a node's data directory. Blocking.
pub(crate) fn replay(root: &Path) -> Result<Catalogue, Box<dyn std::error::Error>> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let log = open_copy(&disk, &root.join(CONTROL_PLANE).join("ledger"))?;
    let mut catalogue = Catalogue::default();
    let mut from = log.start();
    while from < log.durable_end() {
        let page = log.read(from, PAGE_BYTES, log.durable_end())?;
        for batch in &page.batches {
            for record in Records::new(batch)? {
                let record: LedgerRecord =
                    serde_json::from_slice(&record?.value.unwrap_or_default())?;
                let entry = Entry::from_json(&record.entry)?;
                if entry.revision != catalogue.revision().next() {
                    return Err(format!(
                        "the ledger lacks revision {}",
                        catalogue.revision().next()
                    )
                    .into());
                }
                catalogue.apply_entry(&entry);
            }
        }
        if page.next <= from {
            return Err(format!("the ledger cannot be read past offset {from}").into());
        }
        from = page.next;
    }
    Ok(catalogue)
}
