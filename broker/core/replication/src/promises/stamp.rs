//! Recognises a data directory that was copied file by file, even if no other broker remembers its later state.
//!
//! The promises file stores a stamp of two times. One is the file's own creation time, which a copy cannot preserve.
//! The other is the modification time of the broker's key file, so that an operator can announce a restore by touching
//! that file. Changing modes, owners or labels affects neither time.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use crate::tls;

/// The stamp of a promises file. A simulated disk has no times, and its stamp is zero.
pub(super) fn of(file: &Path) -> u128 {
    let nanoseconds = |time: SystemTime| {
        let since = time.duration_since(SystemTime::UNIX_EPOCH);
        since.map_or(0, |since| since.as_nanos() as u64)
    };
    let created = |file: Metadata| file.created().map_or_else(|_| file.ino(), nanoseconds);
    let modified = key(file).and_then(|key| key.modified().ok());
    u128::from(modified.map_or(0, nanoseconds)) << 64
        | u128::from(file.metadata().map_or(0, created))
}

/// The stamp that earlier releases expect: the key file's inode change time (`ctime`).
pub(super) fn legacy(file: &Path) -> u128 {
    key(file).map_or(0, |key| {
        (key.ctime() as u128) << 64 | key.ctime_nsec() as u128
    })
}

/// Whether `file` still has the stamp `stored`, which means that it is the original and not a copy.
pub(super) fn matches(file: &Path, stored: u128) -> bool {
    stored == of(file) || stored == legacy(file)
}

/// Detects a log whose files were restored from a copy, and returns the time of the copy. The sign is a file that was
/// created after the log's last write. Returns `None` for a copy that [`accept_copy`] has accepted.
///
/// The stamp alone is not enough. The promises file lags slightly behind the logs, so it may be unchanged since the
/// backup although a log has changed. `rsync` then restores the log but skips the promises file.
pub(crate) fn copied_at(dir: &Path) -> Option<SystemTime> {
    let entries = dir.read_dir().ok()?.flatten();
    let files = entries.filter_map(|entry| entry.metadata().ok().filter(Metadata::is_file));
    let mut created = None;
    let mut modified = None;
    for file in files {
        created = created.max(file.created().ok());
        modified = modified.max(file.modified().ok());
    }
    let accepted = dir.metadata().and_then(|dir| dir.modified()).ok();
    created.filter(|_| created > modified && created != accepted)
}

/// Marks a restored log as handled, so that it does not count as restored again. Call it once the log's promise records
/// the restore. It does this by setting the directory's modification time. The files' own times must not change,
/// because retention relies on them.
pub(crate) fn accept_copy(dir: &Path) {
    if let Some(at) = copied_at(dir)
        && let Err(error) = File::open(dir).and_then(|dir| dir.set_modified(at))
    {
        tracing::warn!(directory = %dir.display(), %error, "cannot mark a restored log as handled; it will have to catch up again after the next start");
    }
}

fn key(beside: &Path) -> Option<Metadata> {
    beside.with_file_name(tls::FILE).metadata().ok()
}
