//! Encodes ledger records and snapshots, and rebuilds the state from them.

use std::sync::Arc;

use bytes::Bytes;
use felix_meta::backup::RestorePlan;
use felix_meta::{
    Catalogue, ClusterCommand, Command, Decision, Entry, EntryRefused, Position, Revision, changes,
};
use felix_model::Remedy;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::StartFailed;
use crate::history::History;
use crate::ledger::{Ledger, ReadFailed};
use crate::limits::{REPLAY_BYTES, SNAPSHOT_ENTRIES};
use crate::vault::{StoredKey, Vault};

/// A record of the ledger.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LedgerRecord {
    pub(super) entry: serde_json::Value,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) secrets: Vec<StoredKey>,
}

/// A snapshot in the ledger.
#[derive(Debug, Serialize, Deserialize)]
struct RecordState {
    version: u16,
    catalogue: Catalogue,
    secrets: Vec<StoredKey>,
    /// The hex SHA-256 of the last record that the snapshot includes. A mismatch shows that the snapshot belongs to
    /// another ledger, for example one left over after a backup was restored.
    record: String,
}

#[derive(Debug)]
pub(super) struct Replayed {
    pub(super) catalogue: Catalogue,
    pub(super) vault: Vault,
    pub(super) history: History,
}

/// Rebuilds the state from the ledger's snapshot and the records after it.
pub(super) fn replay(ledger: &dyn Ledger) -> Result<Replayed, StartFailed> {
    let (mut catalogue, mut vault) = read_snapshot(ledger);
    let mut history = History::after(&catalogue);
    let began_at = catalogue.revision();
    loop {
        let page = ledger.read_after(catalogue.revision(), REPLAY_BYTES)?;
        if page.is_empty() {
            break;
        }
        for record in page {
            let (entry, secrets) = read_next(&catalogue, &record)?;
            vault.apply(&entry.event, &secrets);
            let rows = changes(&catalogue, &entry.event);
            catalogue.apply_entry(&entry);
            history.remember(Arc::new(entry), rows, record.len());
        }
    }
    let replayed = catalogue.revision().0 - began_at.0;
    tracing::info!(
        revision = catalogue.revision().0,
        replayed,
        "read the ledger"
    );
    if replayed >= SNAPSHOT_ENTRIES {
        keep_snapshot(ledger, &catalogue, &vault);
    }
    Ok(Replayed {
        catalogue,
        vault,
        history,
    })
}

/// Loads the snapshot, or returns an empty state if there is no usable snapshot. A missing snapshot only slows startup,
/// because the state can be rebuilt from the records in the ledger and its archive.
fn read_snapshot(ledger: &dyn Ledger) -> (Catalogue, Vault) {
    let (revision, bytes) = match ledger.snapshot() {
        Ok(Some(found)) => found,
        Ok(None) => return Default::default(),
        Err(error) => {
            tracing::warn!(%error, "the ledger's snapshot cannot be read; reading all records");
            return Default::default();
        }
    };
    let state = serde_json::from_slice::<RecordState>(&bytes);
    let usable = |state: &RecordState| {
        state.version == state.catalogue.version()
            && state.catalogue.revision() == revision
            && revision <= ledger.revision()
            && digest_at(ledger, revision).is_ok_and(|digest| digest == state.record)
    };
    match state.ok().filter(usable) {
        Some(state) => {
            let mut vault = Vault::default();
            vault.keep(&state.secrets);
            (state.catalogue, vault)
        }
        None => {
            tracing::warn!(
                at = revision.0,
                "the snapshot does not match the ledger; reading all records"
            );
            Default::default()
        }
    }
}

pub(super) fn keep_snapshot(ledger: &dyn Ledger, catalogue: &Catalogue, vault: &Vault) {
    let at = catalogue.revision();
    let kept = digest_at(ledger, at).and_then(|record| {
        let state = RecordState {
            version: catalogue.version(),
            catalogue: catalogue.clone(),
            secrets: vault.secrets(),
            record,
        };
        let state = serde_json::to_vec(&state).map_err(|error| ReadFailed(error.to_string()))?;
        ledger.keep_snapshot(at, &state)?;
        ledger.trim()?;
        let through = catalogue.audit_retention().expired_through;
        ledger.rewrite_archive(through, &|records| {
            super::expired::strip(catalogue, records)
        })
    });
    if let Err(error) = kept {
        tracing::warn!(%error, "cannot snapshot and trim the ledger; the next start will take longer");
    }
}

/// Builds the records that mark a ledger as restored from a backup. The control plane then fetches newer shard
/// assignments from the brokers, if it has any. It also gives up the history store, which the original may still use.
pub(crate) fn mark_restored(ledger: &dyn Ledger) -> Result<Vec<Bytes>, StartFailed> {
    let mut catalogue = replay(ledger)?.catalogue;
    let now = crate::clock::now();
    let seen = Position {
        revision: catalogue.revision().next(),
        ..catalogue.position()
    };
    let mut commands = Vec::new();
    if !catalogue.cluster().is_empty() {
        commands.push(Command::Cluster(ClusterCommand::Restored { seen, now }));
    }
    let plan = RestorePlan {
        is_cluster: false,
        shares: None,
        history: None,
        pauses_schedules: false,
    };
    commands.extend(plan.commands(&catalogue));
    let mut records = Vec::new();
    for command in commands {
        if let Ok(Decision::Change(event)) = catalogue.decide(&command) {
            let entry = catalogue.entry(now, event, None);
            let record = write(&entry, Vec::new());
            records.push(record.map_err(|error| ReadFailed(error.to_string()))?);
            catalogue.apply_entry(&entry);
        }
    }
    if let Some(store) = catalogue.history_store() {
        let url = &store.url;
        tracing::warn!(
            "brokers upload and delete no history until you {}; run it only if no other cluster uses that store",
            Remedy::AdoptStore { url }
        );
    }
    Ok(records)
}

pub(super) fn write(entry: &Entry, secrets: Vec<StoredKey>) -> serde_json::Result<Bytes> {
    let entry = serde_json::to_value(entry)?;
    serde_json::to_vec(&LedgerRecord { entry, secrets }).map(Bytes::from)
}

/// Digest of the record at a revision.
fn digest_at(ledger: &dyn Ledger, at: Revision) -> Result<String, ReadFailed> {
    let missing = || ReadFailed(format!("there is no record {at}"));
    let before = at.0.checked_sub(1).ok_or_else(missing)?;
    let page = ledger.read_after(Revision(before), 1)?;
    let record = page.first().ok_or_else(missing)?;
    let digest = Sha256::digest(record);
    Ok(digest.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Decodes a record and checks that it has the catalogue's next revision.
pub(super) fn read_next(
    catalogue: &Catalogue,
    record: &Bytes,
) -> Result<(Entry, Vec<StoredKey>), StartFailed> {
    let expected = catalogue.revision().next();
    let (entry, secrets) = read(record).map_err(|why| StartFailed::Entry {
        revision: expected,
        why,
    })?;
    if entry.revision != expected {
        return Err(StartFailed::Order {
            expected,
            found: entry.revision,
        });
    }
    Ok((entry, secrets))
}

/// Checks that a record can be decoded and has the next revision, then applies it to the catalogue.
pub(crate) fn check_next(catalogue: &mut Catalogue, record: &Bytes) -> Result<(), StartFailed> {
    let (entry, _) = read_next(catalogue, record)?;
    catalogue.apply_entry(&entry);
    Ok(())
}

pub(super) fn read(record: &[u8]) -> Result<(Entry, Vec<StoredKey>), EntryRefused> {
    let written: LedgerRecord = serde_json::from_slice(record)
        .map_err(|error| EntryRefused::Malformed(error.to_string()))?;
    Ok((Entry::from_json(&written.entry)?, written.secrets))
}
