//! The disk operations that the journal uses. The same code runs on a real file system and on a simulated one that
//! tears, loses and reorders unsynced writes.
//!
//! Every call blocks, and no change is durable until it is synced. `sync_data` makes a file's bytes durable, and
//! `sync_dir` makes a directory's entries durable. The helpers in `durable` combine the calls correctly.

use std::fmt::Debug;
use std::io;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_model::TimeMs;

mod real;
mod sim;

pub use real::RealDisk;
pub use sim::{Call, CallKind, Fault, Hook, SimDisk};

/// The file system operations that the journal uses.
pub trait Disk: Send + Sync + Debug + 'static {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if there is no such file, or any other I/O error.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading only; writing through it fails.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates an empty file. Its directory entry is durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken, or any other I/O error.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file or directory, replacing any file at `to`.
    ///
    /// # Errors
    /// Any I/O error. The old name then remains.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name.
    ///
    /// # Errors
    /// Any I/O error. Not every file system has hard links.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file's name. Open handles keep working.
    ///
    /// # Errors
    /// `NotFound` if there is no such file, or any other I/O error.
    fn unlink(&self, path: &Path) -> io::Result<()>;

    /// The entries of a directory, in no particular order.
    ///
    /// # Errors
    /// `NotFound` if there is no such directory, or any other I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;

    /// Creates one directory, whose parent exists.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken, or any other I/O error.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Removes one empty directory.
    ///
    /// # Errors
    /// If the directory is not empty, or on any other I/O error.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    /// Any I/O error. A power cut may then lose the entries.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The size and free space of the file system that holds `dir`.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Locks a file, creating it if necessary. The lock is released when the handle is dropped or the process dies.
    ///
    /// # Errors
    /// `WouldBlock` while another handle holds the lock, or any other I/O error.
    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// The machine's boot id, if it has one. While the id stays the same, unsynced writes have not been lost.
    fn boot(&self) -> Option<Boot>;

    /// A file's modification time, if it is known.
    fn modified(&self, _path: &Path) -> Option<TimeMs> {
        None
    }
}

/// Identifies one boot of the machine.
pub type Boot = [u8; 16];

/// An open file. All methods take `&self`: one writer and any number of readers share it.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads at a position, up to the length of `into`. A short read means that the end of the file was reached.
    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<usize>;

    /// Reads this many bytes into a new buffer, or fewer if the file ends. A real file does not zero the buffer first.
    fn read_new(&self, bytes: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes];
        let read = read_full(self, &mut buffer, position)?;
        buffer.truncate(read);
        Ok(buffer)
    }

    /// Writes all buffers back to back, starting at a position.
    ///
    /// # Errors
    /// Any I/O error. Some of the bytes may have been written.
    fn write_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()>;

    /// Like [`DiskFile::write_at`], for bytes that were written before. It keeps the file's modification time, which
    /// dates its records, and shows whether the file was restored from a copy.
    fn write_again(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.write_at(buffers, position)
    }

    /// Makes the file's bytes and length durable.
    ///
    /// # Errors
    /// Any I/O error. Never retry a failed sync: the kernel may have dropped the unwritten bytes, so a second sync
    /// would succeed without them.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates or extends the file, and frees any space reserved past the new length.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// The file's length in bytes.
    fn byte_len(&self) -> io::Result<u64>;

    /// Reserves space up to `bytes` from the start of the file without changing its length.
    ///
    /// # Errors
    /// `Unsupported` if the file system cannot preallocate, or `StorageFull`.
    fn reserve(&self, bytes: u64) -> io::Result<()>;

    /// Whether the file is shorter than `bytes`, or is no longer the file at `path`. Without a path, this checks the
    /// file's link count instead, which is faster but unreliable on some file systems. Returns `false` if the check
    /// itself fails.
    fn was_changed(&self, _bytes: u64, _path: Option<&Path>) -> bool {
        false
    }
}

/// One name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The name without its directory.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Length in bytes; zero for a directory.
    pub bytes: u64,
}

/// The size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Size of the file system.
    pub total: u64,
    /// The space available to an unprivileged process.
    pub available: u64,
}

/// A failed disk operation, with its file and the operating system's error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {doing} {}: {message}", path.display())]
pub struct DiskError {
    /// The operation that failed, such as `open` or `sync`.
    pub doing: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The kind of error that the operating system reported.
    pub kind: io::ErrorKind,
    /// The operating system's message.
    pub message: String,
}

impl DiskError {
    /// Wraps an error of the operating system.
    #[must_use]
    pub fn new(doing: &'static str, path: &Path, error: &io::Error) -> Self {
        Self {
            doing,
            path: path.to_path_buf(),
            kind: error.kind(),
            message: error.to_string(),
        }
    }

    /// Whether the operation failed for lack of space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        is_full(self.kind)
    }

    /// Whether the file was not there.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.kind == io::ErrorKind::NotFound
    }
}

/// Whether an error means that the disk is full or the user's disk quota is used up.
pub(crate) fn is_full(kind: io::ErrorKind) -> bool {
    matches!(
        kind,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Adds the operation and the path to an I/O error.
pub(crate) trait IoContext<T> {
    /// Converts the error to a [`DiskError`] that names the operation and the file.
    fn doing(self, verb: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn doing(self, verb: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|error| DiskError::new(verb, path, &error))
    }
}

/// Reads until `into` is full or the file ends, and returns the number of bytes read.
pub(crate) fn read_full(
    file: &(impl DiskFile + ?Sized),
    into: &mut [u8],
    position: u64,
) -> io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        let Some(rest) = into.get_mut(filled..) else {
            break;
        };
        match file.read_at(rest, position + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
