//! Migrates a disk ledger into a Raft ledger. A *disk ledger* is the copy that a restore leaves (`ledger/copy.rs`), or
//! the data of an earlier release's `disk` backend. The latter may have two more parts:
//!
//! ```text
//!   <data_dir>/ledger.archive/    the records that were trimmed from the log
//!   <data_dir>/ledger.lost        exists if the disk lost acknowledged records
//! ```
//!
//! Every record is appended, read back and compared, and then the old directory is renamed. If the migration is
//! interrupted, the next start resumes it.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{Disk, DiskError, LogOptions, durable};
use felix_meta::Revision;

use crate::ledger::archive::Archive;
use crate::ledger::copy::LEDGER;
use crate::ledger::refresh_log::{REFRESHES, RefreshLog};
use crate::ledger::{AppendRefused, Ledger, NotWhole, ReadFailed, store_refreshes, whole};

/// The disk ledger's directory after the migration.
const ADOPTED: &str = "ledger.adopted";
const LOST: &str = "ledger.lost";

/// Bytes of records copied at a time.
const PAGE_BYTES: usize = 1024 * 1024;

/// Why a disk ledger was not migrated. The disk ledger is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AdoptFailed {
    /// The disk ledger cannot be read.
    #[error("cannot read the disk ledger to migrate it to raft: {0}")]
    Old(ReadFailed),
    /// The disk ledger cannot be opened, or it lost acknowledged records.
    #[error("cannot migrate the disk ledger to raft: {0}")]
    NotWhole(#[from] NotWhole),
    /// The raft ledger cannot be read.
    #[error("the raft ledger cannot be read: {0}")]
    New(#[from] ReadFailed),
    /// The Raft ledger refused the records.
    #[error("the raft ledger refused the records: {0}")]
    Append(#[from] AppendRefused),
    /// The Raft ledger holds different records.
    #[error(
        "this data directory holds both a disk ledger and a raft ledger, and they differ at record \
         {revision}; keep the correct one and move the other away"
    )]
    Differs {
        /// The first revision that differs.
        revision: u64,
    },
    /// A disk ledger can be migrated only while the Raft cluster has a single member.
    #[error(
        "this data directory holds a disk ledger; start once without raft_peers to migrate it, then add the \
         other members"
    )]
    Several,
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Whether the data directory holds a disk ledger. An error must stop the start, or the control plane would begin an
/// empty ledger beside it.
pub(crate) fn is_there(disk: &dyn Disk, root: &Path) -> Result<bool, AdoptFailed> {
    let dir = root.join(LEDGER);
    match disk.list(&dir) {
        Ok(entries) => Ok(!entries.is_empty()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DiskError::new("list", &dir, &error).into()),
    }
}

/// Migrates a data directory's disk ledger into `ledger`. Blocking.
pub(crate) fn adopt(
    disk: &Arc<dyn Disk>,
    root: &Path,
    ledger: &dyn Ledger,
) -> Result<(), AdoptFailed> {
    let options = LogOptions {
        verify_bytes: u64::MAX,
        ..LogOptions::default()
    };
    let old = root.join(LEDGER);
    let (log, _) = whole::open(disk, &old, options, &root.join(LOST))?;
    let reader = Archive::open(Arc::clone(disk), &old, log.reader(), log.start());
    let reader = reader.map_err(AdoptFailed::Old)?;
    let end = log.end().0;
    tracing::info!(records = end, "migrating the disk ledger to raft");
    let mut at = 0;
    while at < end {
        let page = reader
            .records(at, PAGE_BYTES, end)
            .map_err(AdoptFailed::Old)?;
        let held = ledger.revision().0.saturating_sub(at);
        let held = usize::try_from(held).unwrap_or(usize::MAX).min(page.len());
        let (there, missing) = page.split_at(held);
        compare(ledger, at, there)?;
        let from = at + held as u64;
        if !missing.is_empty() {
            ledger.append(Revision(from), missing)?;
            compare(ledger, from, missing)?;
        }
        at += page.len() as u64;
    }
    drop(reader);
    drop(log);
    let refreshes = RefreshLog::open(Arc::clone(disk), root.join(REFRESHES));
    store_refreshes(ledger, &refreshes.map_err(AdoptFailed::Old)?.get(None))?;
    // Only rename the directory. The old copy stays until an operator removes it.
    let adopted = root.join(ADOPTED);
    durable::rename(&**disk, &old, &adopted)?;
    if disk.list(&Archive::dir(&old)).is_ok() {
        durable::rename(&**disk, &Archive::dir(&old), &adopted.join("archive"))?;
    }
    if disk.list(&root.join(REFRESHES)).is_ok() {
        durable::rename(&**disk, &root.join(REFRESHES), &adopted.join(REFRESHES))?;
    }
    Ok(())
}

/// Checks that the Raft ledger holds exactly these records after a revision.
fn compare(ledger: &dyn Ledger, after: u64, records: &[Bytes]) -> Result<(), AdoptFailed> {
    let mut compared = 0;
    while compared < records.len() {
        let at = after + compared as u64;
        let found = ledger.read_after(Revision(at), PAGE_BYTES)?;
        let expected = records.get(compared..).unwrap_or_default();
        if found.is_empty() {
            return Err(AdoptFailed::Differs { revision: at + 1 });
        }
        for (index, (found, expected)) in found.iter().zip(expected).enumerate() {
            if found != expected {
                let revision = at + index as u64 + 1;
                return Err(AdoptFailed::Differs { revision });
            }
        }
        compared += found.len();
    }
    Ok(())
}

#[cfg(test)]
mod tests;
