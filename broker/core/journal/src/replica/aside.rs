//! Saves a copy of the records that are about to be truncated from a replica's log.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::Offset;
use felix_model::batch::BatchHeader;

use super::CutFailed;
use crate::backup::CopyRefused;
use crate::disk::{Disk, IoContext};
use crate::durable;
use crate::log::{Log, LogOptions};
use crate::reader::{LogReader, ReadRefused};

const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Copies the batches of the closed log in `dir`, from `from` to its end, into a segment file in the directory `to`.
/// Returns `false`, and creates nothing, if they hold no data.
///
/// # Errors
/// See [`CutFailed`]. The log is not changed.
pub fn set_aside(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    from: Offset,
    to: &Path,
) -> Result<bool, CutFailed> {
    let (log, _) = Log::open(Arc::clone(disk), dir, LogOptions::default())?;
    let disk = disk.as_ref();
    let log = log.reader();
    let from = from.max(log.start());
    let path = to.join(format!("{:020}.log", from.0));
    // Keep the copy from an earlier attempt. If that attempt crashed while truncating the log, a new copy would lack
    // the records that were already truncated.
    if disk.open_read_only(&path).is_ok() {
        return Ok(true);
    }
    if !has_data(&log, from) {
        return Ok(false);
    }
    let unfinished = path.with_added_extension("tmp");
    durable::create_dirs(disk, to)?;
    durable::unlink(disk, &unfinished)?;
    if let Err(error) = copy(&log, from, disk, &unfinished) {
        // Remove the partial copy. On a full disk it would take space that the broker needs.
        durable::unlink(disk, &unfinished)?;
        return Err(error);
    }
    durable::rename(disk, &unfinished, &path)?;
    Ok(true)
}

/// Whether the log has any data records from `from` on. Unreadable batches count as data.
fn has_data(log: &LogReader, from: Offset) -> bool {
    let is_control = |batch: &Bytes| BatchHeader::parse(batch).is_ok_and(|it| it.is_control());
    from < log.end()
        && !log
            .read(from, PAGE_BYTES, log.end())
            .is_ok_and(|page| page.next >= log.end() && page.batches.iter().all(is_control))
}

fn copy(log: &LogReader, mut next: Offset, disk: &dyn Disk, to: &Path) -> Result<(), CutFailed> {
    let file = durable::create(disk, to)?;
    let mut length = 0;
    while next < log.end() {
        let page = match log.read(next, PAGE_BYTES, log.end()) {
            Ok(page) => page,
            Err(ReadRefused::Damaged(damage)) => return Err(CopyRefused::from(damage).into()),
            Err(ReadRefused::Io(error)) => return Err(error.into()),
            Err(ReadRefused::BelowStart { .. } | ReadRefused::PastEnd { .. }) => break,
        };
        let bytes = page.batches.concat();
        file.write_at(&[IoSlice::new(&bytes)], length)
            .doing("write", to)?;
        length += bytes.len() as u64;
        next = page.next;
    }
    Ok(file.sync_data().doing("sync", to)?)
}
