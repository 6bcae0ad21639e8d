//! Appends records to a log that only this process writes.

use bytes::Bytes;
use felix_journal::{AppendFailed, Log};
use felix_model::{BatchBuilder, BatchOptions, Generation, patch};

use super::AppendRefused;

/// Appends the records as one batch, so that they are written atomically. It does not sync them.
pub(super) fn append(log: &mut Log, records: &[Bytes]) -> Result<(), AppendRefused> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for record in records {
        builder.push(0, None, Some(record), &[]).map_err(failed)?;
    }
    let mut batch = builder.finish().map_err(failed)?;
    patch(&mut batch, log.end(), Generation(0));
    match log.append(&[batch.freeze()]) {
        Err(AppendFailed::Full) => Err(AppendRefused::Full),
        appended => appended.map_err(failed),
    }
}

pub(super) fn failed(error: impl std::error::Error) -> AppendRefused {
    AppendRefused::Failed(error.to_string())
}
