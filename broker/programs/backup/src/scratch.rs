//! Makes private temporary directories, and removes those of killed processes, which may hold unencrypted data.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use tempfile::TempDir;

const PREFIX: &str = "felix-backup-scratch-";

/// A temporary directory that only this user can read. It is locked while it is in use, and removed on drop.
#[derive(Debug)]
pub struct Scratch {
    directory: TempDir,
    _lock: File,
}

impl Scratch {
    /// Makes one inside `TMPDIR`.
    pub(crate) fn in_temp_dir() -> io::Result<Self> {
        Self::new(&std::env::temp_dir()).map_err(|error| {
            let why = format!("{error}; set TMPDIR to a writable directory");
            io::Error::new(error.kind(), why)
        })
    }

    /// Makes one inside `room`, after removing the abandoned ones there.
    pub(crate) fn new(room: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(room).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // A directory that cannot be removed must not stop the backup.
                let _ = remove_if_abandoned(&entry.path());
            }
        }
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX);
        builder.permissions(Permissions::from_mode(0o700));
        // Another process may remove the new directory before it is locked.
        loop {
            let directory = builder.tempdir_in(room)?;
            let lock = match File::open(directory.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            // If the file system cannot lock it, no other process can lock and remove it either.
            let _ = lock.lock();
            if directory.path().exists() {
                return Ok(Self {
                    directory,
                    _lock: lock,
                });
            }
        }
    }

    /// Its path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() {
        let lock = File::open(path)?;
        lock.try_lock()?;
        fs::remove_dir_all(path)?;
    }
    Ok(())
}
