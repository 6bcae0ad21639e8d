//! Unpacks a tar archive, and finds its lists of history objects.

use std::fs::File;
use std::io::{self, Read, Seek as _};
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
    parse_list(File::open(file)?)
}

/// Finds that list in a shard's archive, without unpacking the rest. The archive's checksum must have been checked.
pub(crate) fn find_list(mut archive: &File) -> io::Result<Option<HistoryList>> {
    archive.rewind()?;
    for entry in tar::Archive::new(archive).entries_with_seek()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with(HISTORY_LIST) {
            return parse_list(entry).map(Some);
        }
    }
    Ok(None)
}

fn parse_list(text: impl Read) -> io::Result<HistoryList> {
    serde_json::from_reader(io::BufReader::new(text.take(LIST_BYTES_MAX))).map_err(|error| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{HISTORY_LIST}: {error}"),
        )
    })
}
