//! Deletes records below an offset.
//!
//! The journal removes only whole segments, so the exact start offset is stored in a small file beside the log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::{Disk, DiskError, RetentionPolicy, durable};
use felix_model::Offset;
use felix_wire::error::{Code, Failure, Retry};

use super::Streams;
use super::shard::Cell;
use crate::clock::now;
use crate::logs::registry::OpenShard;

/// The file that says where a shard begins: the offset in eight bytes, and their CRC-32C in four (big-endian).
fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("start")
}

/// Where the records of a log begin that were not deleted. A file that does not hold what was written stands for nothing.
///
/// # Errors
/// The disk's. A log is not opened then: what was deleted would be back.
pub(crate) fn kept_start(disk: &dyn Disk, log_directory: &Path) -> Result<Offset, DiskError> {
    let Some(bytes) = durable::read(disk, &path(log_directory))? else {
        return Ok(Offset::ZERO);
    };
    let whole = bytes.split_first_chunk::<8>();
    let whole =
        whole.filter(|(offset, sum)| *sum == felix_model::batch::checksum(*offset).to_be_bytes());
    let Some((offset, _)) = whole else {
        tracing::error!(directory = %log_directory.display(), "where a log begins cannot be read; deleted records may be back");
        return Ok(Offset::ZERO);
    };
    Ok(Offset(u64::from_be_bytes(*offset)))
}

/// Copies where a log begins beside a copy of the log.
pub(crate) fn copy_start(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    match durable::read(disk, &path(from))? {
        Some(bytes) => durable::replace(disk, &path(to), &bytes),
        None => Ok(()),
    }
}

/// Writes down where the shard begins from here on, and forgets what lies before. Blocking.
pub(crate) fn forget(
    shards: &Streams,
    directory: Option<&Path>,
    cell: &Arc<Cell>,
    before: Offset,
) -> Result<Offset, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::new(Code::Storage, error.to_string()).with_retry(Retry::Retry)
    };
    let (Some(store), Some(directory), Some(log)) = (&shards.store, directory, cell.log()) else {
        return Err(failed(&"the shard has no log"));
    };
    // One after the other, or the file could say less than was answered.
    let _one = cell.trimming();
    let start = cell.marks().start;
    if before <= start {
        return Ok(start);
    }
    let offset = before.0.to_be_bytes();
    let sum = felix_model::batch::checksum(&offset).to_be_bytes();
    let content = [&offset[..], &sum[..]].concat();
    durable::replace(store.disk.as_ref(), &path(directory), &content)
        .map_err(|error| failed(&error))?;
    cell.trimmed(before);
    let everything = RetentionPolicy {
        max_bytes: Some(0),
        max_age_ms: None,
    };
    // What is not removed now is removed by the next sweep; nobody sees it any more.
    if let Err(error) = log.retain(everything, now(), before) {
        tracing::warn!(%error, "segments of deleted records stay for now");
    }
    Ok(cell.marks().start)
}
