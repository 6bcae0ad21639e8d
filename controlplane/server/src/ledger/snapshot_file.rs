//! Reads and writes `ledger.snapshot`: the revision in decimal, a line end, and the state.

use std::path::Path;

use felix_journal::{Disk, durable};
use felix_meta::Revision;

use super::ReadFailed;

pub(super) fn read(
    disk: &dyn Disk,
    file: &Path,
) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
    let parse = |bytes: Vec<u8>| {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let revision = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        Some((Revision(revision), parts.next()?.to_vec()))
    };
    let malformed = || ReadFailed(format!("{} is not a snapshot", file.display()));
    let found = durable::read(disk, file).map_err(|error| ReadFailed(error.to_string()))?;
    found
        .map(|bytes| parse(bytes).ok_or_else(malformed))
        .transpose()
}

/// Writes the snapshot, unless the file already holds a newer one. An existing snapshot that is unreadable, or beyond
/// the ledger's `end`, is always replaced.
pub(super) fn write(
    disk: &dyn Disk,
    file: &Path,
    at: Revision,
    state: &[u8],
    end: Revision,
) -> Result<(), ReadFailed> {
    if matches!(read(disk, file), Ok(Some((kept, _))) if kept > at && kept <= end) {
        return Ok(());
    }
    let bytes = [format!("{at}\n").as_bytes(), state].concat();
    durable::replace(disk, file, &bytes).map_err(|error| ReadFailed(error.to_string()))
}
