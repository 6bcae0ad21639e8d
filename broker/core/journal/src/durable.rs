//! Changes directory entries durably. Each helper also syncs the directory, so that a power cut cannot undo or reorder
//! the change. All code that changes directory entries must use these helpers.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskError, DiskFile, IoContext};

/// Creates an empty file whose name survives a power cut.
///
/// # Errors
/// Any I/O error, including `AlreadyExists`.
pub fn create(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, DiskError> {
    let file = disk.create(path).doing("create", path)?;
    sync_parent(disk, path)?;
    Ok(file)
}

/// Renames a file within one directory, and syncs the directory.
///
/// # Errors
/// Any I/O error. After a failed sync, either name may survive a power cut.
pub fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    disk.rename(from, to).doing("rename", from)?;
    sync_parent(disk, to)
}

/// Removes a file durably. Succeeds if the file does not exist.
pub fn unlink(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.unlink(path) {
        Ok(()) => sync_parent(disk, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::new("remove", path, &error)),
    }
}

/// Creates a directory and its missing ancestors, and syncs each parent. It also syncs the parents of existing
/// directories, because the process that created them may have crashed before syncing.
pub fn create_dirs(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    // Test whether the directory exists by trying to create it. Unlike listing it, that is cheap even if it has many
    // entries.
    let created = match (disk.create_dir(dir), parent) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            create_dirs(disk, parent)?;
            return match disk.create_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    Err(DiskError::new("create", dir, &error))
                }
                // If another thread created it first, that thread may not have synced the parent yet.
                Ok(()) | Err(_) => sync_parent(disk, dir),
            };
        }
        (created, _) => created,
    };
    match created {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        // The directory may exist despite this error. That happens if we may traverse its parent but not write to it.
        Err(error) => {
            return match disk.list(dir) {
                Err(listed) if listed.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                Ok(_) => Ok(()),
                Err(_) => Err(DiskError::new("create", dir, &error)),
            };
        }
    }
    let Some(parent) = parent else { return Ok(()) };
    create_dirs(disk, parent)?;
    match disk.sync_dir(parent) {
        // If we lack permission to open the directory, we created nothing in it, so it needs no sync.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced.doing("sync", parent),
    }
}

/// Replaces a file's content atomically: a power cut leaves either the old content or the new.
///
/// # Errors
/// Any I/O error. The old content then remains.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DiskError> {
    let mut temporary = path.as_os_str().to_os_string();
    temporary.push(TEMPORARY);
    let temporary = PathBuf::from(temporary);
    unlink(disk, &temporary)?;
    let file = disk.create(&temporary).doing("create", &temporary)?;
    file.write_at(&[IoSlice::new(bytes)], 0)
        .doing("write", &temporary)?;
    file.sync_data().doing("sync", &temporary)?;
    rename(disk, &temporary, path)
}

/// The suffix of a file that [`replace`] is writing. Such a file found after a restart is incomplete.
pub const TEMPORARY: &str = ".tmp";

/// Reads a whole small file. `None` if it does not exist.
pub fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    let file = match disk.open_read_only(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DiskError::new("open", path, &error)),
    };
    let length = file.byte_len().doing("measure", path)?;
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    let read = crate::disk::read_full(file.as_ref(), &mut bytes, 0).doing("read", path)?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

/// Removes a log's directory and its contents. It first renames the directory to `<dir>.dropped`, so that a crash
/// cannot leave a log with a hole. A later call removes any `<dir>.dropped` that a crash left behind.
///
/// # Errors
/// Any I/O error. A second call finishes the removal.
pub fn remove_log(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let mut dropped = dir.as_os_str().to_os_string();
    dropped.push(".dropped");
    let dropped = PathBuf::from(dropped);
    remove_tree(disk, &dropped)?;
    match disk.rename(dir, &dropped) {
        Ok(()) => sync_parent(disk, dir)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        // An overlay file system cannot rename a directory of a container image, so delete it in place. This is safe
        // because every caller repeats an interrupted removal.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            return remove_tree(disk, dir);
        }
        Err(error) => return Err(DiskError::new("rename", dir, &error)),
    }
    remove_tree(disk, &dropped)
}

/// Removes a directory recursively. Succeeds if it does not exist.
///
/// # Errors
/// Any I/O error. A second call finishes the removal.
pub fn remove_tree(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    match disk.list(dir) {
        Ok(_) => remove_contents(disk, dir)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(DiskError::new("list", dir, &error)),
    }
    disk.remove_dir(dir).doing("remove", dir)?;
    sync_parent(disk, dir)
}

/// Empties a directory.
///
/// # Errors
/// Any I/O error. A second call finishes the removal.
pub fn remove_contents(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    for entry in disk.list(dir).doing("list", dir)? {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            remove_tree(disk, &path)?;
        } else {
            unlink(disk, &path)?;
        }
    }
    Ok(())
}

/// Syncs the directory that holds `path`.
fn sync_parent(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    disk.sync_dir(parent).doing("sync", parent)
}

/// Marks a directory change that is not durable until [`sync_later`] syncs that directory. The writer makes such
/// changes when it starts a new segment, so that it does not wait for the disk.
#[derive(Debug)]
#[must_use = "the new name is not durable until the directory is synced"]
pub(crate) struct Unsynced;

/// Creates a file without waiting for its name to be durable.
pub(crate) fn create_unsynced(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(Arc<dyn DiskFile>, Unsynced), DiskError> {
    Ok((disk.create(path).doing("create", path)?, Unsynced))
}

/// Renames a file without waiting for the new name to be durable.
pub(crate) fn rename_unsynced(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
) -> Result<Unsynced, DiskError> {
    disk.rename(from, to).doing("rename", from)?;
    Ok(Unsynced)
}

/// Makes earlier unsynced changes of a directory durable.
pub(crate) fn sync_later(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    disk.sync_dir(dir).doing("sync", dir)
}

/// Removes a file that can be rebuilt, such as an index, without a sync. If a power cut brings the file back, it
/// belongs to no segment, and the next open removes it.
pub(crate) fn unlink_derived(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    match disk.unlink(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DiskError::new("remove", path, &error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Fault, SimDisk};

    #[test]
    fn a_log_is_removed_where_directories_cannot_be_renamed() {
        let (disk, dir) = (SimDisk::new(1), Path::new("/data/log"));
        create_dirs(&disk, &dir.join("below")).unwrap();
        disk.fail(disk.calls(), Fault::CrossesDevices);
        remove_log(&disk, dir).unwrap();
        assert!(disk.list(Path::new("/data")).unwrap().is_empty());
    }
}
