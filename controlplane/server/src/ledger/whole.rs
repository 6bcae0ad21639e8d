//! Detects logs that have lost synced data, and refuses to open them.
//!
//! The journal reports a lost tail only once: it truncates the log, and the next open finds nothing wrong. A supervisor
//! that restarts the process would therefore hide the loss. To prevent that, a marker file is written before the
//! truncation. It blocks every start until an operator removes it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::{Disk, DiskError, Log, LogOptions, OpenRefused, Recovered, durable};

/// Why a log cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotWhole {
    /// The disk lost synced data.
    #[error(
        "the disk lost {bytes} durable bytes of the ledger, including acknowledged changes. Restore a backup \
         into an empty directory, or remove {} to continue without them",
        note.display()
    )]
    Lost {
        /// The number of bytes lost.
        bytes: u64,
        /// The marker file.
        note: PathBuf,
    },
    /// The log is damaged, or cannot be read.
    #[error(transparent)]
    Open(#[from] OpenRefused),
    /// A disk operation outside the log failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Opens a log, unless this or an earlier open found that it lost synced data.
///
/// # Errors
/// [`NotWhole`]. A loss is recorded in the marker file `note`.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: LogOptions,
    note: &Path,
) -> Result<(Log, Recovered), NotWhole> {
    let lost = |bytes| NotWhole::Lost {
        bytes,
        note: note.to_owned(),
    };
    if let Some(noted) = durable::read(&**disk, note)? {
        let text = String::from_utf8_lossy(&noted);
        return Err(lost(text.trim().parse().unwrap_or_default()));
    }
    let missing = Log::lost_durable_bytes(&**disk, dir, options)?;
    if missing > 0 {
        durable::replace(&**disk, note, format!("{missing}\n").as_bytes())?;
    }
    // Repair the log even after a loss, so that it opens normally once the operator removes the marker.
    let opened = Log::open(Arc::clone(disk), dir, options)?;
    match missing {
        0 => Ok(opened),
        bytes => Err(lost(bytes)),
    }
}
