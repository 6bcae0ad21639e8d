//! Changes that only a replica makes to its log: truncating it, replacing it by a peer's copy, and repeating a peer's
//! compaction.
//!
//! A replacement is built in `<dir>.staged`. Renaming that directory to `<dir>.ready` commits the replacement.
//! [`finish_replacement`] then moves it into place, and completes the move after a crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_model::Offset;

use crate::backup::{self, CopyRefused};
use crate::disk::{Disk, DiskError};
use crate::durable;
use crate::log::{Log, LogOptions, OpenRefused, TruncateRefused};

mod aside;
mod generations;
mod mend;
mod moved;
mod prefix;
mod salvage;
mod survivors;

pub use crate::log::{accept_lost_tail, check_tail, missing_start};
pub use aside::set_aside;
pub use generations::Generations;
pub use mend::{NotMended, Source, mend};
pub use prefix::{Prefix, stage};
pub use salvage::{Salvaged, salvage};
pub use survivors::Survivors;

/// Why a replica's log was not truncated.
#[derive(Debug, thiserror::Error)]
pub enum CutFailed {
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenRefused),
    /// The log cannot be truncated at that offset.
    #[error(transparent)]
    Truncate(#[from] TruncateRefused),
    /// The part that stays cannot be copied.
    #[error(transparent)]
    Copy(#[from] CopyRefused),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
}

/// Truncates the closed log in `dir` so that it ends at `end`. If `end` is zero, replaces the log with an empty one,
/// even if it is damaged.
pub fn truncate(disk: &Arc<dyn Disk>, dir: &Path, end: Offset) -> Result<(), CutFailed> {
    if end == Offset::ZERO {
        let staged = begin_replacement(disk.as_ref(), dir)?;
        Log::open(Arc::clone(disk), &staged, LogOptions::default())?;
        return Ok(replace(disk.as_ref(), dir)?);
    }
    let (mut log, _) = Log::open(Arc::clone(disk), dir, LogOptions::default())?;
    match log.truncate_to(end) {
        // A compacted segment may end with uncommitted records, but cannot be truncated in place. Copy the part to keep
        // instead.
        Err(TruncateRefused::Compacted { .. }) if end >= log.reader().cleaned_to() => {
            let staged = begin_replacement(disk.as_ref(), dir)?;
            backup::copy(&log.reader(), disk.as_ref(), &staged, end)?;
            drop(log);
            Ok(replace(disk.as_ref(), dir)?)
        }
        cut => Ok(cut?),
    }
}

/// Replaces the closed log in `dir` by the complete copy that [`stage`] built.
///
/// # Errors
/// Any I/O error. [`finish_replacement`] then leaves either the old log or the new one.
pub fn replace(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    durable::rename(disk, &staged(dir), &dir.with_added_extension("ready"))?;
    finish_replacement(disk, dir)
}

/// Completes a committed replacement and removes an incomplete one. Call it before opening a replica's log.
///
/// # Errors
/// Any I/O error. A second call finishes the work.
pub fn finish_replacement(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let ready = dir.with_added_extension("ready");
    match disk.list(&ready) {
        Ok(_) => {
            // Sync the rename that committed the replacement, because a killed process may not have done so.
            durable::create_dirs(disk, &ready)?;
            durable::remove_log(disk, dir)?;
            durable::rename(disk, &ready, dir)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            durable::remove_tree(disk, &staged(dir))
        }
        Err(error) => Err(DiskError::new("list", &ready, &error)),
    }
}

/// The path at which a damaged log is kept until its replacement has caught up with the leader.
#[must_use]
pub fn damaged_copy(dir: &Path) -> PathBuf {
    dir.with_added_extension("damaged")
}

/// Moves the closed log in `dir` to [`damaged_copy`]. Does nothing if an earlier damaged log is already there. In that
/// case the log in `dir` is a replacement that never caught up, so the earlier log is the one worth keeping.
pub fn keep_damaged_copy(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let kept = damaged_copy(dir);
    if disk.list(&kept).is_ok() || disk.list(dir).is_err() {
        return Ok(());
    }
    match durable::rename(disk, dir, &kept) {
        // An overlay file system cannot rename a directory of a container image. The image keeps its own copy of the
        // log anyway.
        Err(error) if error.kind == std::io::ErrorKind::CrossesDevices => Ok(()),
        renamed => renamed,
    }
}

/// Whether the closed log in `dir` exists and has everything that was flushed. Changes nothing.
pub fn is_intact(disk: &dyn Disk, dir: &Path, options: LogOptions) -> Result<bool, OpenRefused> {
    let plan = crate::log::plan(disk, dir, options.verify_bytes)?;
    plan.tail.check_replayed(dir)?;
    Ok(!plan.segments.is_empty() && !plan.tail.is_lost && plan.lost_durable_bytes() == 0)
}

fn staged(dir: &Path) -> PathBuf {
    dir.with_added_extension("staged")
}

fn begin_replacement(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, DiskError> {
    let staged = staged(dir);
    durable::remove_tree(disk, &staged)?;
    durable::create_dirs(disk, &staged)?;
    Ok(staged)
}
