//! Backs up, restores and migrates the ledger.
//!
//! All three operations copy every record since the first, private keys included, and the sessions' refreshes.
//! The records are read back and checked, so success means that they are identical byte for byte.

use std::path::Path;

use bytes::Bytes;
use felix_backup::{LedgerHead, LedgerReader, LedgerWriter};
use felix_journal::{RealDisk, durable};
use felix_meta::Revision;
use felix_meta::backup::{RESTORE_PLAN, RestorePlan};
use felix_model::ClusterId;
use sha2::{Digest, Sha256};

use crate::authority::{Authority, StartFailed};
use crate::config::{Config, StorageBackend};
use crate::ledger::{
    AppendRefused, ConfirmFailed, Ledger, ReadFailed, RefreshChange, store_refreshes,
};
use crate::limits::REPLAY_BYTES;
use crate::server::RunFailed;
use crate::storage;

/// Why a backup, restore or migration failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferFailed {
    /// A ledger cannot be opened.
    #[error(transparent)]
    Open(#[from] Box<RunFailed>),
    /// A ledger cannot be read.
    #[error("the ledger cannot be read: {0}")]
    Read(#[from] ReadFailed),
    /// A ledger's newest revision cannot be confirmed.
    #[error(transparent)]
    Confirm(#[from] ConfirmFailed),
    /// The target ledger refused the records.
    #[error(transparent)]
    Append(#[from] AppendRefused),
    /// This build cannot decode a record.
    #[error(transparent)]
    Record(#[from] StartFailed),
    /// The backup cannot be read or written.
    #[error(transparent)]
    Backup(#[from] felix_backup::Failure),
    /// The backup belongs to another cluster.
    #[error("the backup belongs to cluster `{found}`, but the configured cluster is `{expected}`")]
    OtherCluster {
        /// The backup's cluster.
        found: String,
        /// The configured cluster.
        expected: ClusterId,
    },
    /// The target ledger already holds other records.
    #[error(
        "the target ledger already holds {found} records that do not match the source; only an empty one can \
         be filled"
    )]
    NotEmpty {
        /// The number of records in the target.
        found: Revision,
    },
    /// There are no records to copy.
    #[error(
        "the ledger of kind `{0}` is empty; nothing was moved. Check that the configuration names the right one"
    )]
    Nothing(StorageBackend),
    /// The source and the target are the same.
    #[error("the source and the target are both `{0}`; they must differ")]
    Same(StorageBackend),
    /// The source changed during the copy.
    #[error(
        "the ledger changed from revision {before} to {after} during the copy; stop the control planes that \
         write to it, and start again with an empty target"
    )]
    Moved {
        /// The revision at the start.
        before: Revision,
        /// The current revision.
        after: Revision,
    },
    /// The copy differs from the source.
    #[error("the copied records differ when read back; do not use the target ledger")]
    Differs,
}

impl From<RunFailed> for TransferFailed {
    fn from(failed: RunFailed) -> Self {
        Self::Open(Box::new(failed))
    }
}

/// The size of a finished copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transferred {
    /// The last revision, which is also the number of records.
    pub revision: Revision,
    /// Bytes of records.
    pub bytes: u64,
}

/// Writes the configured ledger into a new file that only this user can read, and checks the file. Blocking.
///
/// # Errors
/// [`TransferFailed`]. No file is created, and an existing file is unchanged.
pub fn backup(config: &Config, file: &Path) -> Result<Transferred, TransferFailed> {
    let ledger = storage::open(config, config.backend())?;
    let revision = ledger.confirm()?;
    if revision == Revision(0) {
        return Err(TransferFailed::Nothing(config.backend()));
    }
    let refreshes = Vec::from_iter(RefreshChange::storing(&ledger.refreshes(None)?));
    let head = LedgerHead {
        cluster_id: config.cluster_id.to_string(),
        revision,
        taken_at_ms: crate::clock::now().0,
        refresh_pages: refreshes.len(),
    };
    let mut writer = LedgerWriter::create(file, &head)?;
    let mut check = record_checker();
    let done = for_all(&*ledger, revision, |record| {
        check(record)?;
        Ok(writer.add(record)?)
    })?;
    for change in refreshes {
        writer.add(&Bytes::from(change.to_json()))?;
    }
    writer.finish()?;
    ledger.close();
    Ok(done)
}

/// Fills the configured ledger, which must be empty, from a file that [`backup`] wrote. Blocking.
///
/// # Errors
/// [`TransferFailed`]. The whole file is checked before anything is written. If writing fails halfway, another call
/// resumes it.
pub fn restore(config: &Config, file: &Path) -> Result<Transferred, TransferFailed> {
    let head = check_file(file)?;
    if head.cluster_id != config.cluster_id.as_ref() {
        return Err(TransferFailed::OtherCluster {
            found: head.cluster_id,
            expected: config.cluster_id.clone(),
        });
    }
    let ledger = storage::open(config, config.backend())?;
    let mut reader = LedgerReader::open(file)?;
    let mut left = head.revision.0;
    let done = fill(&*ledger, head.revision, &mut || {
        let mut page = Vec::new();
        let mut bytes = 0;
        while left > 0 && bytes < REPLAY_BYTES {
            let record = reader.item()?;
            left -= 1;
            bytes += record.len();
            page.push(record);
        }
        Ok(page)
    })?;
    for _ in 0..head.refresh_pages {
        ledger.change_refreshes(&read_refreshes(&mut reader)?)?;
    }
    let marks = crate::authority::mark_restored(&*ledger)?;
    if !marks.is_empty() {
        ledger.append(done.revision, &marks)?;
    }
    ledger.close();
    Ok(done)
}

/// Reads a whole backup, to check that it is intact and that this build can decode every record.
fn check_file(file: &Path) -> Result<LedgerHead, TransferFailed> {
    let mut reader = LedgerReader::open(file)?;
    let head = reader.head.clone();
    let mut check = record_checker();
    for _ in 0..head.revision.0 {
        check(&reader.item()?)?;
    }
    for _ in 0..head.refresh_pages {
        read_refreshes(&mut reader)?;
    }
    reader.finish()?;
    Ok(head)
}

fn read_refreshes(reader: &mut LedgerReader) -> Result<RefreshChange, felix_backup::Failure> {
    serde_json::from_slice(&reader.item()?).map_err(|error| {
        felix_backup::Failure::Damaged(format!("a page of refreshes is damaged: {error}"))
    })
}

/// Copies the configured ledger of kind `from` into that of kind `to`, which must be empty. Blocking.
///
/// # Errors
/// [`TransferFailed`]. The source keeps its records.
pub fn migrate(
    config: &Config,
    from: StorageBackend,
    to: StorageBackend,
) -> Result<Transferred, TransferFailed> {
    if from == to {
        return Err(TransferFailed::Same(from));
    }
    let source = storage::open(config, from)?;
    let before = source.confirm()?;
    if before == Revision(0) {
        return Err(TransferFailed::Nothing(from));
    }
    let target = storage::open(config, to)?;
    let mut checked = record_checker();
    for_all(&*source, before, |record| Ok(checked(record)?))?;
    let mut at = Revision(0);
    let done = fill(&*target, before, &mut || {
        let page = source.read_after(at, REPLAY_BYTES)?;
        at = Revision(at.0 + page.len() as u64);
        Ok(page)
    })?;
    let after = source.confirm()?;
    if after != before {
        return Err(TransferFailed::Moved { before, after });
    }
    store_refreshes(&*target, &source.refreshes(None)?)?;
    source.close();
    target.close();
    Ok(done)
}

/// Carries out the plan that a restore left in the data directory, if there is one, and then removes it. No broker may
/// follow the catalogue before that.
pub(crate) async fn finish_restore(
    authority: &Authority,
    data_dir: &Path,
) -> Result<(), RunFailed> {
    let file = data_dir.join(RESTORE_PLAN);
    if !file.exists() {
        return Ok(());
    }
    let failed = |error: &dyn std::fmt::Display| RunFailed::DataDir {
        dir: data_dir.display().to_string(),
        detail: format!("cannot carry out {RESTORE_PLAN}: {error}"),
    };
    let text = std::fs::read(&file).map_err(|error| failed(&error))?;
    let plan: RestorePlan = serde_json::from_slice(&text).map_err(|error| failed(&error))?;
    if authority.catalogue().revision() == Revision(0) {
        let why =
            "the configured ledger is empty; fill it with `felix-controlplane migrate --from disk`";
        return Err(failed(&why));
    }
    let mut commands = plan.commands(&authority.catalogue());
    commands.push(felix_meta::Command::hold_after_restore(crate::clock::now()));
    for command in commands {
        let submitted = authority.submit(command).await;
        submitted.map_err(|error| failed(&error))?;
    }
    durable::unlink(&RealDisk, &file).map_err(|error| failed(&error))
}

/// Copies a ledger that is in use into a new data directory. Records appended after the copy starts are left out.
///
/// # Errors
/// [`TransferFailed`]. The partial copy is then unusable.
pub(crate) async fn copy_live(
    authority: &Authority,
    cluster: &ClusterId,
    to: &Path,
) -> Result<Transferred, TransferFailed> {
    let revision = authority.confirmed().await?.revision();
    let refreshes = authority.refreshes(None).await?;
    let dir = to.to_owned();
    let cluster = cluster.clone();
    let mut target = blocking(move || {
        let target = storage::open_copy(&dir, &cluster)?;
        match target.revision() {
            Revision(0) => Ok(target),
            found => Err(TransferFailed::NotEmpty { found }),
        }
    })
    .await?;
    let mut at = Revision(0);
    let mut bytes = 0;
    let mut check = record_checker();
    while at < revision {
        let mut page = authority.records_after(at, REPLAY_BYTES).await?;
        trim(&mut page, at, revision);
        if page.is_empty() {
            return Err(missing(at));
        }
        bytes += size(&page);
        at = Revision(at.0 + page.len() as u64);
        // Check every record. A control plane that starts from the copy replays them all, including those that this
        // process never replayed because it started from a snapshot.
        (check, target) = blocking(move || {
            page.iter().try_for_each(&mut check)?;
            target.append(&page)?;
            Ok((check, target))
        })
        .await?;
    }
    blocking(move || Ok(target.finish(&refreshes)?)).await?;
    Ok(Transferred { revision, bytes })
}

async fn blocking<T: Send + 'static>(
    what: impl FnOnce() -> Result<T, TransferFailed> + Send + 'static,
) -> Result<T, TransferFailed> {
    tokio::task::spawn_blocking(what)
        .await
        .map_err(|error| ReadFailed(error.to_string()))?
}

/// Calls `each` with every record up to a revision.
fn for_all(
    ledger: &dyn Ledger,
    revision: Revision,
    mut each: impl FnMut(&Bytes) -> Result<(), TransferFailed>,
) -> Result<Transferred, TransferFailed> {
    let mut at = Revision(0);
    let mut bytes = 0;
    while at < revision {
        let mut page = ledger.read_after(at, REPLAY_BYTES)?;
        trim(&mut page, at, revision);
        if page.is_empty() {
            return Err(missing(at));
        }
        page.iter().try_for_each(&mut each)?;
        bytes += size(&page);
        at = Revision(at.0 + page.len() as u64);
    }
    Ok(Transferred { revision, bytes })
}

/// Appends the source's records up to a revision, and reads them back. Any records that the target already holds must
/// be a prefix of the source's. This lets an interrupted copy resume.
fn fill(
    ledger: &dyn Ledger,
    revision: Revision,
    next: &mut dyn FnMut() -> Result<Vec<Bytes>, TransferFailed>,
) -> Result<Transferred, TransferFailed> {
    let found = ledger.confirm()?;
    let mut digest = Sha256::new();
    let mut at = Revision(0);
    let mut bytes = 0;
    while at < revision {
        let mut page = next()?;
        trim(&mut page, at, revision);
        if page.is_empty() {
            return Err(missing(at));
        }
        page.iter().for_each(|record| note(&mut digest, record));
        bytes += size(&page);
        let there = usize::try_from(found.0.saturating_sub(at.0)).unwrap_or(usize::MAX);
        let (old, new) = page.split_at(there.min(page.len()));
        if !holds(ledger, at, old)? {
            return Err(TransferFailed::NotEmpty { found });
        }
        let behind = Revision(at.0 + old.len() as u64);
        if !new.is_empty() {
            ledger.append(behind, new)?;
        }
        at = Revision(at.0 + page.len() as u64);
    }
    if found > revision {
        return Err(TransferFailed::NotEmpty { found });
    }
    let mut back = Sha256::new();
    for_all(ledger, ledger.confirm()?, |record| {
        note(&mut back, record);
        Ok(())
    })?;
    match back.finalize() == digest.finalize() {
        true => Ok(Transferred { revision, bytes }),
        false => Err(TransferFailed::Differs),
    }
}

/// Whether a ledger holds exactly these records after a revision.
fn holds(ledger: &dyn Ledger, mut after: Revision, records: &[Bytes]) -> Result<bool, ReadFailed> {
    let mut records = records.iter();
    while records.len() > 0 {
        let page = ledger.read_after(after, REPLAY_BYTES)?;
        if page.is_empty()
            || !page
                .iter()
                .zip(records.by_ref())
                .all(|(one, other)| one == other)
        {
            return Ok(false);
        }
        after = Revision(after.0 + page.len() as u64);
    }
    Ok(true)
}

/// Returns a function that checks that each record can be decoded and follows the previous one.
fn record_checker() -> impl FnMut(&Bytes) -> Result<(), StartFailed> {
    let mut catalogue = felix_meta::Catalogue::default();
    move |record| crate::authority::check_next(&mut catalogue, record)
}

/// Drops the records after `revision` from a page.
fn trim(page: &mut Vec<Bytes>, after: Revision, revision: Revision) {
    page.truncate(usize::try_from(revision.0.saturating_sub(after.0)).unwrap_or(usize::MAX));
}

fn note(digest: &mut Sha256, record: &[u8]) {
    digest.update((record.len() as u64).to_be_bytes());
    digest.update(record);
}

fn size(page: &[Bytes]) -> u64 {
    page.iter().map(|record| record.len() as u64).sum()
}

fn missing(after: Revision) -> TransferFailed {
    ReadFailed(format!("record {} is missing", after.next())).into()
}

#[cfg(test)]
mod tests;
