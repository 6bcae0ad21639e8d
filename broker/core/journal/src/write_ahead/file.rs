//! Appends rounds to one write-ahead file.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{self, Entry, HEADER_BYTES};
use super::random;
use crate::disk::{Disk, DiskError, DiskFile, IoContext};
use crate::{durable, limits};

/// A write-ahead file that is open for rounds. Its methods block.
#[derive(Debug)]
pub(crate) struct WriteAheadFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    salt: u64,
    /// The position of the next round.
    end: u64,
    /// The length of the file.
    length: u64,
}

impl WriteAheadFile {
    /// Replaces the file at `path` with an empty one.
    pub(crate) fn create(disk: &dyn Disk, path: &Path) -> Result<Self, DiskError> {
        let salt = random();
        durable::replace(disk, path, &format::header(salt))?;
        Ok(Self {
            path: path.to_path_buf(),
            file: disk.open(path).doing("open", path)?,
            salt,
            end: HEADER_BYTES as u64,
            length: HEADER_BYTES as u64,
        })
    }

    /// Empties the file but keeps its space, so that later rounds only overwrite.
    pub(crate) fn reuse(self) -> Result<Self, DiskError> {
        let salt = random();
        self.write(&format::header(salt), 0)?;
        Ok(Self {
            salt,
            end: HEADER_BYTES as u64,
            ..self
        })
    }

    /// Writes and flushes one round. After a failure the file must take no more rounds, because a good round after a
    /// bad one would look like damage.
    pub(crate) fn append(&mut self, entries: &[Entry]) -> Result<(), DiskError> {
        let mut round = format::round(self.salt, entries);
        let end = self.end + round.len() as u64;
        if end > self.length {
            // A flush that changes the file's length must also flush the file system's own records. The zeros spare
            // the next rounds that.
            self.length = end + self.length.min(limits::WRITE_AHEAD_STEP_BYTES);
            round.resize((self.length - self.end) as usize, 0);
        }
        self.write(&round, self.end)?;
        self.end = end;
        Ok(())
    }

    fn write(&self, bytes: &[u8], position: u64) -> Result<(), DiskError> {
        let written = self.file.write_at(&[IoSlice::new(bytes)], position);
        written.doing("write", &self.path)?;
        self.file.sync_data().doing("sync", &self.path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The bytes in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.end
    }

    /// Whether the file holds no round, not even one from an earlier use.
    pub(crate) fn is_blank(&self) -> bool {
        self.length == HEADER_BYTES as u64
    }
}
