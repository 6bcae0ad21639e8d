//! Deletes records below an offset.
//!
//! The journal removes only whole segments, so the exact start offset is stored in a small file beside the log. A second
//! file holds the headers of the last trim. Both are `offset u64 | payload | crc32c u32`, big-endian.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{Disk, DiskError, RetentionPolicy, durable};
use felix_model::Offset;
use felix_model::batch::checksum;

use super::shard::Cell;
use crate::clock::now;
use crate::logs::log::RecoveryError;
use crate::logs::registry::OpenShard;

const START: &str = "start";
const HEADERS: &str = "trim-headers";

/// The stored start of a log that was recovered up to `end`. Blocking.
pub(crate) fn recover_start(
    disk: &dyn Disk,
    log_directory: &Path,
    end: Offset,
) -> Result<Offset, DiskError> {
    let path = log_directory.with_file_name(START);
    let start = read(disk, &path)?.map_or(Offset::ZERO, |(start, _)| start);
    if start > end {
        // The log lost its tail. New records will get these offsets, and the next recovery must not hide them.
        write(disk, &path, end, &[])?;
    }
    Ok(start.min(end))
}

/// The headers of the trim that made `start` the start of the log, if it had any. Blocking.
pub(crate) fn trim_headers(disk: &dyn Disk, log_directory: &Path, start: Offset) -> Option<Bytes> {
    let (offset, headers) = read(disk, &log_directory.with_file_name(HEADERS)).ok()??;
    (offset == start).then_some(headers)
}

/// Copies both files beside a copy of the log.
pub(crate) fn copy_start(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    for name in [START, HEADERS] {
        if let Some(bytes) = durable::read(disk, &from.with_file_name(name))? {
            durable::replace(disk, &to.with_file_name(name), &bytes)?;
        }
    }
    Ok(())
}

/// Durably raises the start of a shard to `before`, and returns its start. Blocking.
pub(crate) fn raise_start(
    disk: &dyn Disk,
    log_directory: &Path,
    cell: &Arc<Cell>,
    before: Offset,
    headers: Option<&[u8]>,
) -> Result<Offset, RecoveryError> {
    let log = cell.log().ok_or("the shard has no log")?;
    // One at a time, or the file could end up below a start that was acknowledged.
    let _one = cell.trimming();
    let start = cell.marks().start;
    if before <= start {
        return Ok(start);
    }
    // A caller may delete because a later record replaces these. A power cut must not keep the deletion and lose that.
    log.flush()?;
    if let Some(headers) = headers {
        write(
            disk,
            &log_directory.with_file_name(HEADERS),
            before,
            headers,
        )?;
    }
    write(disk, &log_directory.with_file_name(START), before, &[])?;
    cell.trimmed(before);
    let everything = RetentionPolicy {
        max_bytes: Some(0),
        max_age_ms: None,
    };
    if let Err(error) = log.retain(everything, now(), before) {
        tracing::warn!(%error, "segments of deleted records stay until the next sweep");
    }
    Ok(cell.marks().start)
}

fn write(disk: &dyn Disk, path: &Path, offset: Offset, payload: &[u8]) -> Result<(), DiskError> {
    let mut content = [&offset.0.to_be_bytes()[..], payload].concat();
    content.extend(checksum(&content).to_be_bytes());
    durable::replace(disk, path, &content)
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Option<(Offset, Bytes)>, DiskError> {
    let Some(bytes) = durable::read(disk, path)? else {
        return Ok(None);
    };
    let whole = bytes
        .split_last_chunk::<4>()
        .filter(|(content, sum)| **sum == checksum(content).to_be_bytes());
    let Some((offset, payload)) = whole.and_then(|(content, _)| content.split_first_chunk()) else {
        tracing::error!(path = %path.display(), "a damaged file is ignored; deleted records may be back");
        return Ok(None);
    };
    Ok(Some((
        Offset(u64::from_be_bytes(*offset)),
        Bytes::copy_from_slice(payload),
    )))
}
