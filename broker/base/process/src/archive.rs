//! Unpacks a backup's tar archive within limits.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const ENTRIES_MAX: usize = 1_000_000;
/// The size limit of the headers before one file. They hold its long name, and are read into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// The most bytes of files for each byte of an archive. Only sparse files are larger than their archive.
const GROWTH_MAX: u64 = 1 << 16;
const DEPTH_MAX: usize = 16;

/// Unpacks an archive of `bytes` bytes into a directory, and returns the relative path of each file called `name`.
/// Blocking.
///
/// # Errors
/// A bad archive fails with the kind `InvalidData`, unless `tar` chooses another.
pub fn unpack(archive: impl Read, bytes: u64, into: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
    let budget = Cell::new(HEADER_BYTES_MAX);
    let mut archive = tar::Archive::new(Limited {
        reader: archive,
        budget: &budget,
    });
    // The headers' times say nothing about the age of the records.
    archive.set_preserve_mtime(false);
    let mut found = Vec::new();
    let mut room = bytes.saturating_mul(GROWTH_MAX);
    for (count, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        let path = entry.path()?.into_owned();
        if count >= ENTRIES_MAX || path.components().count() > DEPTH_MAX || entry.size() > room {
            return Err(invalid("it unpacks to more than a backup can hold"));
        }
        room -= entry.size();
        budget.set(u64::MAX);
        let is_plain = kind.is_file() || kind.is_dir() || kind.is_gnu_sparse();
        if !is_plain || path.has_root() || !entry.unpack_in(into)? {
            return Err(invalid("it holds a link, or a path outside the backup"));
        }
        budget.set(HEADER_BYTES_MAX);
        if !kind.is_dir() && path.ends_with(name) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Whether an error of [`unpack`] is the archive's fault, and not that of the disk.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    !matches!(
        error.kind(),
        StorageFull | QuotaExceeded | ReadOnlyFilesystem | PermissionDenied
    )
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A reader that fails once it has used up its budget of bytes.
struct Limited<'a, R> {
    reader: R,
    budget: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        let left = self.budget.get().checked_sub(read as u64);
        self.budget
            .set(left.ok_or_else(|| invalid("a header is too long"))?);
        Ok(read)
    }
}
