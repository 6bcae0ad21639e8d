//! Recognises a data directory that was copied file by file, even if no other broker remembers its later state.
//!
//! The promises file stores its own creation time, which a copy cannot preserve. It also stores when the broker's key
//! was modified, so that an operator can announce a restore by touching the key file. Changing modes, owners or labels
//! affects neither time.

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

/// The stamp that earlier releases expect: the change time of the key.
pub(super) fn legacy(file: &Path) -> u128 {
    key(file).map_or(0, |key| {
        (key.ctime() as u128) << 64 | key.ctime_nsec() as u128
    })
}

/// Whether `file` is the one that `stored` was written to.
pub(super) fn matches(file: &Path, stored: u128) -> bool {
    stored == of(file) || stored == legacy(file)
}

/// When files were copied into a log's directory, if that was after its last write and has not been accepted.
///
/// The stamp alone is not enough: `rsync` skips the promises file if it has not changed since the backup, and that file
/// lags slightly behind the logs.
pub(crate) fn copied_at(dir: &Path) -> Option<SystemTime> {
    let entries = dir.read_dir().ok()?.flatten();
    let files = entries.filter_map(|entry| entry.metadata().ok().filter(Metadata::is_file));
    let (mut created, mut modified) = (None, None);
    for file in files {
        created = created.max(file.created().ok());
        modified = modified.max(file.modified().ok());
    }
    let accepted = dir.metadata().and_then(|dir| dir.modified()).ok();
    created.filter(|_| created > modified && created != accepted)
}

/// Keeps a copy from counting as a restore again, once the log's promise says so. It sets the directory's time, because
/// retention goes by the times of the files.
pub(crate) fn accept_copy(dir: &Path) {
    if let Some(at) = copied_at(dir)
        && let Err(error) = File::open(dir).and_then(|dir| dir.set_modified(at))
    {
        tracing::warn!(directory = %dir.display(), %error, "a restored log will have to catch up again after the next start");
    }
}

fn key(beside: &Path) -> Option<Metadata> {
    beside.with_file_name(tls::FILE).metadata().ok()
}
