//! The ballast: preallocated emergency space that lets the broker write when another program has filled the disk.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, DiskError, IoContext};
use crate::durable;

/// The subdirectory of the data directory that holds the ballast files.
const DIRECTORY: &str = "reserve";

/// The number of ballast files. They are released one at a time, so that another program that is filling the disk
/// cannot take all of the emergency space at once.
const PIECES: u64 = 16;

/// Empty files with space preallocated past their end. They cost nothing to copy, and may be deleted at any time.
#[derive(Debug, Default)]
pub(super) struct Ballast {
    piece_bytes: u64,
    held: Vec<PathBuf>,
    released: Vec<PathBuf>,
}

impl Ballast {
    /// Adopts the ballast files that an earlier run left. This works even on a full disk.
    pub(super) fn open(disk: &dyn Disk, root: &Path, bytes: u64) -> Self {
        let piece_bytes = (bytes / PIECES).max(1);
        let paths = (0..PIECES).map(|piece| root.join(DIRECTORY).join(piece.to_string()));
        let (held, released) = paths.partition(|path| {
            // A file that was copied from another disk has no space allocated yet, so allocate it. Ignore a failure,
            // because a full XFS refuses even to reserve space that is already allocated.
            let opened = disk.open(path);
            opened.map(|file| drop(file.reserve(piece_bytes))).is_ok()
        });
        Self {
            piece_bytes,
            held,
            released,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.piece_bytes * self.held.len() as u64
    }

    /// Whether all ballast files are allocated.
    pub(super) fn is_whole(&self) -> bool {
        self.released.is_empty()
    }

    /// Deletes one ballast file to free its space. Returns `false` if none was left.
    pub(super) fn release(&mut self, disk: &dyn Disk) -> bool {
        let Some(path) = self.held.pop() else {
            return false;
        };
        if let Err(error) = durable::unlink_derived(disk, &path) {
            tracing::warn!(%error, "cannot release reserved disk space");
        }
        self.released.push(path);
        true
    }

    /// Recreates as many missing ballast files as fit into `available` bytes, while leaving one file's size free.
    pub(super) fn refill(&mut self, disk: &dyn Disk, available: u64) {
        for _ in 1..available.checked_div(self.piece_bytes).unwrap_or(0) {
            let Some(path) = self.released.pop() else {
                return;
            };
            let Err(error) = allocate(disk, &path, self.piece_bytes) else {
                self.held.push(path);
                continue;
            };
            // Remove the file, or after a restart it would be counted as allocated although it holds no space.
            let _ = durable::unlink_derived(disk, &path);
            if error.is_full() {
                return self.released.push(path);
            }
            tracing::warn!(%error, "no disk space is reserved; if another program fills this disk, the broker cannot write at all");
            return self.released.clear();
        }
    }
}

fn allocate(disk: &dyn Disk, path: &Path, bytes: u64) -> Result<(), DiskError> {
    let created = match (durable::create_unsynced(disk, path), path.parent()) {
        (Err(error), Some(dir)) if error.is_missing() => {
            durable::create_dirs(disk, dir)?;
            durable::create_unsynced(disk, path)
        }
        (created, _) => created,
    };
    let (file, durable::Unsynced) = created?;
    file.reserve(bytes).doing("reserve", path)
}
