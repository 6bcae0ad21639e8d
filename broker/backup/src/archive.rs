//! Unpacks a tar archive, and finds its lists of history objects.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use felix_meta::backup::{HISTORY_LIST, HistoryList};
pub(crate) use felix_process::archive::is_damage;

const LIST_BYTES_MAX: u64 = 256 << 20;

/// Unpacks an archive of `bytes` bytes into a directory, and returns the relative path of each list of history.
/// Blocking.
pub(crate) fn unpack(archive: impl Read, bytes: u64, into: &Path) -> io::Result<Vec<PathBuf>> {
    felix_process::archive::unpack(archive, bytes, into, HISTORY_LIST)
}

/// A list of history that an archive holds.
pub(crate) struct ListFile {
    /// Its path in the archive.
    pub(crate) path: PathBuf,
    pub(crate) list: HistoryList,
}

/// Reads the list of a shard's objects in the history store.
pub(crate) fn read_list(file: &Path) -> io::Result<HistoryList> {
    let text = std::fs::File::open(file)?.take(LIST_BYTES_MAX);
    serde_json::from_reader(io::BufReader::new(text)).map_err(|error| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{HISTORY_LIST}: {error}"),
        )
    })
}
