//! Keeps a second copy of a small file that cannot be derived from anything else.
//!
//! The spare, `<name>.spare`, holds the file's bytes and their CRC-32C. The spare is used only when the file exists and
//! is damaged. Otherwise the file takes priority, because an older release may have replaced or removed it without
//! updating the spare.

use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use felix_model::codec::Envelope;

use crate::disk::{Disk, DiskError, IoContext};
use crate::durable;

const SPARE: Envelope = Envelope::WITHOUT_MAGIC;

/// A file that differs from its spare copy in at most this many bytes counts as damaged, not as a newer version.
const DAMAGED_BYTES_MAX: usize = 4;

/// Like [`durable::replace`], but also writes a spare copy of the file.
///
/// # Errors
/// Any I/O error on the file itself. A failure to write the spare is only logged.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DiskError> {
    // Remove the old spare copy first, so that a crash cannot leave it beside the new file.
    durable::unlink(disk, &spare_path(path))?;
    durable::replace(disk, path, bytes)?;
    refresh(disk, path, bytes);
    Ok(())
}

/// Removes the file and its spare.
pub fn unlink(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    durable::unlink(disk, &spare_path(path))?;
    durable::unlink(disk, path)
}

/// Reads the file. Returns its spare copy instead if the two differ and `is_damaged(file, spare)` is true. Changes
/// nothing.
pub fn read(
    disk: &dyn Disk,
    path: &Path,
    is_damaged: impl FnOnce(&[u8], &[u8]) -> bool,
) -> Result<Option<Vec<u8>>, DiskError> {
    let Some(file) = durable::read(disk, path)? else {
        return Ok(None);
    };
    if let Some(spare) = read_spare(disk, path)?
        && spare != file
        && is_damaged(&file, &spare)
    {
        tracing::warn!(file = %path.display(), "a damaged file is read from its spare copy; check this disk");
        return Ok(Some(spare));
    }
    Ok(Some(file))
}

/// The bytes in a file's spare, if that is intact.
pub(crate) fn read_spare(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    let stored = durable::read(disk, &spare_path(path))?.unwrap_or_default();
    let intact = SPARE.open(&stored).ok().filter(|spare| !spare.is_empty());
    Ok(intact.map(<[u8]>::to_vec))
}

/// Whether a file differs from its spare in only a few bytes. Use it for files without a checksum of their own.
#[must_use]
pub fn is_near(file: &[u8], spare: &[u8]) -> bool {
    let differing = file.iter().zip(spare).filter(|(a, b)| a != b);
    file.len() == spare.len() && differing.count() <= DAMAGED_BYTES_MAX
}

/// Makes both the file and its spare copy hold `bytes`, and rewrites only a copy that differs. `bytes` must come from
/// [`read`], and the caller must have checked them. One copy is then known to be intact, so it is safe to overwrite the
/// other in place and to only log a failure.
pub fn refresh(disk: &dyn Disk, path: &Path, bytes: &[u8]) {
    let spare = SPARE.encode_with(|to| to.extend_from_slice(bytes));
    let written =
        overwrite(disk, path, bytes).and_then(|()| overwrite(disk, &spare_path(path), &spare));
    if let Err(error) = written {
        tracing::warn!(
            %error,
            "cannot write a file or its spare copy; only one copy is intact until the file is next opened"
        );
    }
}

fn overwrite(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DiskError> {
    if durable::read(disk, path)?.as_deref() == Some(bytes) {
        return Ok(());
    }
    let file = match disk.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => durable::create(disk, path)?,
        opened => opened.doing("open", path)?,
    };
    file.write_at(&[IoSlice::new(bytes)], 0)
        .and_then(|()| file.set_len(bytes.len() as u64))
        .and_then(|()| file.sync_data())
        .doing("write", path)
}

fn spare_path(path: &Path) -> PathBuf {
    path.with_added_extension("spare")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;
    use crate::golden;

    #[test]
    fn a_spare_keeps_its_bytes() {
        let disk = SimDisk::new(1);
        let path = Path::new("/data/file");
        durable::create_dirs(&disk, Path::new("/data")).unwrap();
        replace(&disk, path, b"content").unwrap();
        let spare = disk.contents(&spare_path(path)).unwrap();
        golden::check("spare", &b"content".to_vec(), &spare, |spare| {
            durable::replace(&disk, &spare_path(path), spare).unwrap();
            read_spare(&disk, path).unwrap()
        });
    }
}
