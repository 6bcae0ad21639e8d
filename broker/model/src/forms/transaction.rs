//! Decodes the record that begins or ends a transaction in a cache's log.
//!
//! It is not a control batch, because compaction must be able to drop it, and because a commit's writes share its
//! batch. It has no key, so watches pass over it.

use bytes::Bytes;

use super::{HEADER_CONTROL, malformed};
use crate::batch::{BatchRefused, Record, Records};
use crate::transaction::{Control, Outcome, Step};

/// A transaction's intent or marker. It is always the first record of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    /// The coordinator's `Begin` or marker.
    pub control: Control,
    /// The encoded writes of an intent. A marker has none.
    pub writes: Bytes,
}

impl TransactionRecord {
    /// Reads a record of a cache's log that has no key.
    ///
    /// # Errors
    /// When its control header is missing or malformed.
    pub fn read(record: &Record) -> Result<Self, BatchRefused> {
        let header = record.internal.iter().find(|it| it.0 == HEADER_CONTROL);
        let control = header.and_then(|(_, batch)| Control::parse(&batch?));
        Ok(Self {
            control: control.ok_or_else(|| malformed("t"))?,
            writes: record.value.clone().unwrap_or_default(),
        })
    }

    /// Whether a batch of a cache's log ends a transaction.
    #[must_use]
    pub fn is_marker_batch(batch: &Bytes) -> bool {
        Self::outcome_of(batch).is_some()
    }

    /// The outcome of the transaction that a batch of a cache's log ends.
    #[must_use]
    pub fn outcome_of(batch: &Bytes) -> Option<Outcome> {
        let first = Records::new(batch).ok()?.next()?.ok()?;
        match Self::read(&first).ok()?.control.step {
            Step::Marker(outcome) => Some(outcome),
            Step::Begin { .. } => None,
        }
    }
}
