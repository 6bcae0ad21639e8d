//! Gives readers a shard's batches in the log's format.

use bytes::Bytes;
use felix_engine::Batch;
use felix_model::batch::BuildRefused;
use felix_model::{
    BatchRefused, InternalHeaders, Payloads, PayloadsRefused, patch, records_from_payloads,
};

/// Why a batch could not be given to a reader.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotDeliverable {
    #[error(transparent)]
    Batch(#[from] BatchRefused),
    #[error(transparent)]
    Payloads(#[from] PayloadsRefused),
    #[error(transparent)]
    Build(#[from] BuildRefused),
}

/// Returns the batch in its log format. For an in-memory stream, this is built on first use.
pub(crate) fn log(batch: &Batch) -> Result<Bytes, NotDeliverable> {
    if let Some(log) = batch.log() {
        return Ok(log.clone());
    }
    let none = Payloads::build([])?;
    let payloads = batch.native().unwrap_or(&none);
    let time = i64::try_from(batch.timestamp_ms.0).unwrap_or(i64::MAX);
    let mut made = records_from_payloads(
        payloads,
        batch.key.as_deref(),
        time,
        &InternalHeaders::default(),
    )?;
    patch(&mut made, batch.base, batch.generation);
    Ok(batch.log_or(|| made.freeze()).clone())
}

/// Converts a batch's timestamp in milliseconds to the microseconds that the protocol uses.
pub(crate) fn micros(timestamp_ms: i64) -> u64 {
    u64::try_from(timestamp_ms)
        .unwrap_or(0)
        .saturating_mul(1000)
}
