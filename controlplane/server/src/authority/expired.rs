//! Removes expired audit rows from ledger records.
//!
//! The records themselves stay, because backups and new members replay all of them. Such a replay arrives at the same
//! catalogue as before, apart from the nonces of past logins.

use std::collections::BTreeSet;

use bytes::Bytes;
use felix_meta::{AuditRow, Catalogue, Entry};
use serde_json::Value;

use super::record::{self, LedgerRecord};
use crate::ledger::ReadFailed;

/// Removes the row and the caller from each record. Returns `false` if that was done before.
pub(super) fn strip(catalogue: &Catalogue, records: &mut [Bytes]) -> Result<bool, ReadFailed> {
    let mut chains = BTreeSet::new();
    for record in records.iter_mut().rev() {
        let (mut entry, _) = record::read(record).map_err(|why| ReadFailed(why.to_string()))?;
        let is_last = chains.is_empty();
        if is_last && !entry.has_row() {
            return Ok(false);
        }
        // The last links of each chain stay, because the next row builds on them.
        let ends_chain = chains.insert(entry.event.tenant_id().cloned());
        entry.audit = entry.audit.filter(|_| ends_chain);
        *record =
            without_row(catalogue, record, entry).map_err(|why| ReadFailed(why.to_string()))?;
    }
    Ok(!records.is_empty())
}

/// Edits the record's JSON, so that an event that stays keeps the form in which its release wrote it.
fn without_row(catalogue: &Catalogue, record: &[u8], entry: Entry) -> serde_json::Result<Bytes> {
    let mut record: LedgerRecord = serde_json::from_slice(record)?;
    if let Value::Object(fields) = &mut record.entry {
        fields.remove("by");
        fields.remove("audit");
        if let Some(mut audit) = entry.audit {
            audit.row = AuditRow::default();
            fields.insert("audit".into(), serde_json::to_value(audit)?);
        }
        if let Some(event) = catalogue.reduce(&entry.event) {
            fields.insert("event".into(), serde_json::to_value(event)?);
        }
    }
    serde_json::to_vec(&record).map(Bytes::from)
}
