//! Decodes the record that begins or ends a transaction in a cache's log.
//!
//! This is an ordinary record rather than a control batch, for two reasons: compaction must be able to drop it, and a
//! commit marker shares its batch with the transaction's writes. The record has no key, so cache watches skip it.

use bytes::Bytes;

use super::{HEADER_CONTROL, malformed};
use crate::batch::{BatchRefused, Record, Records};
use crate::transaction::{Control, Outcome, Step};

/// A transaction's intent (its `Begin`, with the pending writes) or its commit or abort marker. It is always the first
/// record of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    /// The coordinator's `Begin` or marker.
    pub control: Control,
    /// For a `Begin`, the transaction's pending writes in encoded form. Empty for a commit or abort marker.
    pub writes: Bytes,
}

impl TransactionRecord {
    /// Decodes a keyless record from a cache's log.
    ///
    /// # Errors
    /// When its control header is missing or malformed.
    pub fn read(record: &Record) -> Result<Self, BatchRefused> {
        let header = record
            .internal
            .iter()
            .find(|(name, _)| *name == HEADER_CONTROL);
        let control = header.and_then(|(_, batch)| Control::parse(&batch?));
        Ok(Self {
            control: control.ok_or_else(|| malformed("t"))?,
            writes: record.value.clone().unwrap_or_default(),
        })
    }

    /// Whether this batch from a cache's log holds a commit or abort marker.
    #[must_use]
    pub fn is_marker_batch(batch: &Bytes) -> bool {
        Self::outcome_of(batch).is_some()
    }

    /// Returns the transaction's outcome if this batch from a cache's log holds a commit or abort marker.
    #[must_use]
    pub fn outcome_of(batch: &Bytes) -> Option<Outcome> {
        let first = Records::new(batch).ok()?.next()?.ok()?;
        match Self::read(&first).ok()?.control.step {
            Step::Marker(outcome) => Some(outcome),
            Step::Begin { .. } => None,
        }
    }
}
